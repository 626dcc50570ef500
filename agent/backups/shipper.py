"""Uploads a shard's commits as pieces, for continuous backups. chains.py describes the result.

Pieces wait in memory, so a slow store neither blocks writes nor keeps erased names on this disk.
Whatever interrupts the sequence of commits ends all chains, and the schedule then starts another.

Keeping the journal's files instead would need a limit on disk use, and would delay erasures. An
idle shard uploads empty pieces, because its backup would otherwise look as if it had stopped.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

import msgspec
import structlog
from msgspec.structs import replace

from agent.backups.catalog import Chain, ShardBackup
from agent.backups.kept_times import REPLAY_BYTES_MAX
from agent.backups.merging import own_lineage
from agent.backups.piece_format import compress
from agent.backups.piece_upload import PieceTask, upload_piece
from agent.backups.position import Position
from agent.backups.region_wait import wait_for_regions
from agent.config import Config
from agent.entry import rfc3339
from agent.errors import StoreError, words_of
from agent.limits import CLOCK_OFF_MS
from agent.replica.state import State
from agent.scheduling.background_loop import BackgroundLoop
from agent.shards import ring_name
from agent.store.backup_format import AsOf
from agent.store.commit_queue import CommitQueue
from agent.store.lock import DATABASE
from agent.store.sqlite import SqliteStore
from agent.workers.runner import Worker

log = structlog.get_logger("tallyring.backups")

PIECE_BYTES_MAX = 16 * 2**20  # before compression; a burst is cut before the interval ends
SIZE_CHECK_S = 1.0
REGIONS_WAIT_SHARE = 0.3  # of the interval
LAST_UPLOAD_S = 5.0
TASK_BYTES = 2_000  # the memory of a waiting piece, besides its commits


@dataclass(slots=True, eq=False)
class OpenChain:
    """A chain that receives pieces.

    last: its last piece so far, at first with the number 0.
    copy: its full copy, once that is stored.
    size_bytes: of its commits before compression.
    list_keys: of the lists that its pieces have stored.
    """

    last: ShardBackup
    copy: ShardBackup | None = None
    has_point: bool = False
    size_bytes: int = 0
    list_keys: tuple[str, ...] = ()


class _Upload(NamedTuple):
    """A piece, which completes the writes that were synced by `sealed_s`."""

    chain: OpenChain
    task: PieceTask
    sealed_s: float


class Shipper:
    """Cuts the commits into pieces at every multiple of `backup.upload_every`, and uploads them.

    An idle shard uploads empty pieces, so that the store alone tells it from a stopped one.

    Args:
        on_need: called when `needs_copy` becomes true.
        on_loss: called when the store seems to have lost an object of a chain.

    Attributes:
        position: the last point that was stored.
    """

    def __init__(
        self,
        config: Config,
        queue: CommitQueue,
        store: SqliteStore,
        now_ms: Callable[[], int],
        local_shards: int,
        on_need: Callable[[], None],
        on_loss: Callable[[], None],
    ) -> None:
        self._config, self._queue, self._now_ms = config, queue, now_ms
        self._tap = store.tap
        self._local_shards, self._on_need, self._on_loss = local_shards, on_need, on_loss
        self._chains: list[OpenChain] = []  # oldest first
        self._uploads = deque[_Upload]()
        self.position: Position | None = None
        self._attempted: ShardBackup | None = None
        self._scheduled_ms = 0
        self._new_lists = deque[str]()
        store.lists.on_added = self._new_lists.append
        # For each piece whose writes are not restorable yet, when its first commit was synced.
        self._pending_s = deque([time.monotonic()])
        self._overflow = ""
        self._worker = Worker("agent.backups.piece_upload")
        retry_s = config.backup.upload_every_ms / 1_000
        self._cutting = BackgroundLoop("backup_pieces", self._cut_if_due, retry_s=retry_s)
        self._uploading = BackgroundLoop(
            "backup_uploads", self._upload_all, retry_s=retry_s, survives=(StoreError, OSError)
        )

    @property
    def error(self) -> str:
        """Why writes are not being uploaded; empty if they are."""
        return self._uploading.error or self._overflow

    @property
    def needs_copy(self) -> bool:
        """Whether there is no chain, or its replay would take too long."""
        return not self._chains or self._chains[-1].size_bytes > REPLAY_BYTES_MAX

    def pending_s(self) -> float:
        """The age of the oldest write that a restore would lack, but at most the process's."""
        first_s = self._pending_s[0] if self._pending_s else self._tap.waiting.first_s
        return 0.0 if first_s is None else time.monotonic() - first_s

    @contextmanager
    def new_chain(self, started_ms: int) -> Iterator[OpenChain]:
        """Start a chain. The caller makes its full copy, and sets `copy` if that succeeds."""
        config, self._tap.is_open = self._config, True
        ring, shard = ring_name(config.ring.name), config.served[0]
        chain = Chain(ring, config.agent.region, config.ring.shards, shard, config.name, started_ms)
        self._chains.append(opened := OpenChain(chain.piece(0, 0, 0, 0)))
        try:
            yield opened
        finally:
            if not opened.copy:
                self._abandon([opened])

    def start_over(self, since_s: float) -> None:
        """Give up all chains. The writes since a monotonic time wait for the next one."""
        self._chains, self._uploads, self.position = [], deque(), None
        self._pending_s = deque([since_s])

    async def run(self) -> None:
        """Cut and upload pieces until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._cutting.run())
            tasks.create_task(self._uploading.run())

    async def close(self) -> None:
        """Upload the last commits, within a time limit. `run` and all writes must have ended."""
        reason = "no full copy is stored for them yet"
        try:
            async with asyncio.timeout(LAST_UPLOAD_S):
                await self._cut(now_ms := self._now_ms(), self._queue.state.as_of(now_ms))
                await self._upload_all()
        except (StoreError, OSError) as error:
            reason = words_of(error)
        finally:
            await self._worker.aclose()
        if pending_s := self.pending_s():
            since = rfc3339(self._now_ms() - round(1_000 * pending_s))
            earlier = "" if self.position else ", and any earlier ones that the store lacks"
            log.warning(
                "last_backup_upload_failed",
                at_risk=f"the writes since {since}{earlier}",
                error=reason,
                hint="keep the data directory; the next start makes a full copy",
            )

    async def _cut_if_due(self) -> float:
        every_ms, now_ms = self._config.backup.upload_every_ms, self._now_ms()
        scheduled_ms = now_ms - now_ms % every_ms
        times_ms = self._scheduled_ms, *(each.last.chain_ms for each in self._chains)
        if now_ms < max(times_ms) - CLOCK_OFF_MS:  # a chain's pieces are looked up by their times
            self._end(self._chains)
        if scheduled_ms != self._scheduled_ms:
            self._scheduled_ms = scheduled_ms
            wait_s = min(self._config.gossip.replicated_s, REGIONS_WAIT_SHARE * every_ms / 1_000)
            as_of = await wait_for_regions(self._queue, self._now_ms, scheduled_ms, wait_s)
            await self._cut(scheduled_ms, as_of)
        elif self._tap.waiting.size_bytes > PIECE_BYTES_MAX:
            await self._cut(scheduled_ms, None)
        return min(SIZE_CHECK_S, (scheduled_ms + every_ms - self._now_ms()) / 1_000)

    async def _cut(self, scheduled_ms: int, as_of: AsOf | None) -> None:
        """Queue the commits so far as the next piece of every chain: with `as_of`, as a point."""
        # The lists are read after the commits, because a list exists before its certificate.
        tapped, sealed_s = self._tap.take(), time.monotonic()
        new_lists = sorted({self._new_lists.popleft() for _ in range(len(self._new_lists))})
        now_ms, bytes_max = self._now_ms(), self._config.backup.pending_bytes_max
        if tapped.first_s is not None and (self._chains or not self._pending_s):
            self._pending_s.append(tapped.first_s)
        if tapped.has_gap:
            self._end(self._chains)
        elif tapped.had_failure:
            self._abandon([each for each in self._chains if not each.has_point])
        if sum(len(it.task.commits) + TASK_BYTES for it in self._uploads) > bytes_max:
            self._overflow = (
                "the commits that awaited their upload exceeded backup.pending_bytes_max and were"
                " dropped; writes since then are not backed up until a full copy succeeds"
            )
            log.warning("backup_pieces_dropped", pieces=len(self._uploads))
            self._chains, self._uploads = [], deque()
        copies = {each: None if as_of is None else each.copy for each in self._chains}
        new = [each for each, copy in copies.items() if copy and not each.has_point]
        is_idle = not (tapped.commits or new_lists or new)

        def finish(commits: bytes) -> None:
            for each in filter(copies.__contains__, self._chains):
                last, copy_ms = each.last, copy.taken_ms if (copy := copies[each]) else 0
                # An empty piece keeps the time of the last one, and so stands for the whole pause.
                taken_ms = last.taken_ms if is_idle and last.number else now_ms
                each.last = last.chain.piece(last.number + 1, scheduled_ms, taken_ms, copy_ms)
                task = self._task(each.last, tapped.state, as_of or {}, new_lists, commits)
                previous = [last.data_key] if last.number else []
                follows = (*previous, copy.manifest_key) if copy else ()
                self._uploads.append(_Upload(each, replace(task, follows=follows), sealed_s))
                each.size_bytes += tapped.size_bytes
                each.has_point |= bool(copy_ms)
            self._uploading.wake()
            if new:
                self._end([each for each in self._chains if each.has_point and each is not new[-1]])
            if self.needs_copy:
                self._on_need()

        try:
            commits = await asyncio.to_thread(compress, tapped.commits)
        except asyncio.CancelledError:  # the last piece, from `close`, must follow these commits
            finish(compress(tapped.commits))
            raise
        finish(commits)

    def _task(
        self, part: ShardBackup, state: State, as_of: AsOf, lists: list[str], commits: bytes
    ) -> PieceTask:
        return PieceTask(
            url=self._config.backup.to,
            part=part,
            database=str(self._config.agent.data_dir / DATABASE),
            free_min_bytes=self._config.agent.disk_free_min_bytes,
            local_shards=self._local_shards,
            lineage=replace(own_lineage(state), writes={state.inc: state.seq, **state.vv}),
            as_of=as_of,
            lists=lists,
            commits=commits,
        )

    def _end(self, chains: list[OpenChain]) -> None:
        """Add no more pieces to some chains."""
        self._chains = [each for each in self._chains if each not in chains]

    def _abandon(self, chains: list[OpenChain]) -> None:
        """End some chains, and drop their waiting pieces."""
        self._end(chains)
        self._uploads = deque(each for each in self._uploads if each.chain not in chains)

    async def _upload_all(self) -> None:
        while self._uploads:
            chain, task, sealed_s = upload = self._uploads[0]
            attempt = msgspec.structs.replace(task, is_retry=task.part == self._attempted)
            self._attempted = task.part
            stored = await self._worker.run_async(partial(upload_piece, attempt))
            if not (self._uploads and self._uploads[0] is upload):  # abandoned meanwhile
                continue
            self._uploads.popleft()
            chain.list_keys += tuple(map(task.part.list_key, stored.lists))
            if chain.copy and task.part.copy_ms:
                self.position, self._overflow = Position(chain.copy, task.part, chain.list_keys), ""
                if stored.is_cut_off:
                    self._on_loss()
                    continue
                while self._pending_s and self._pending_s[0] <= sealed_s:
                    self._pending_s.popleft()
