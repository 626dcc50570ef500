"""The loops that start a shard's uploads, and know how old the last good backup is."""

from __future__ import annotations

import asyncio
import math
import shutil
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import count

import structlog
from msgspec.structs import replace

from agent.backups.catalog import Lineage, ShardBackup
from agent.backups.erasure_list import upload_erasures
from agent.backups.folder_watch import FolderWatch
from agent.backups.merging import NOT_MERGED, BackupMerge, own_lineage, own_part
from agent.backups.position import Position
from agent.backups.region_wait import wait_for_regions
from agent.backups.shipper import OpenChain, Shipper
from agent.backups.upload import Report, Task, check_position, list_regions, upload_copy
from agent.boards.erasures import Erasures
from agent.config import S3, Config
from agent.errors import StoreError
from agent.replica.checkpoints import Checkpoint
from agent.scheduling.background_loop import BackgroundLoop
from agent.scheduling.job import Job
from agent.shards import ring_name
from agent.store.async_store import AsyncStore
from agent.store.backup import SCHEDULED_FOLDER
from agent.store.backup_format import AsOf
from agent.store.commit_queue import CommitQueue
from agent.store.lock import DATABASE
from agent.workers.channel import Callback
from agent.workers.runner import run_task

log = structlog.get_logger("tallyring.backups")

UPLOADER = "agent.backups.upload"
RETRY_S = 60.0
FOLDER_WAIT_S = 20.0  # after which an agent serves without its merge
CLOCK_CHECK_S = 60.0  # the clock may be set during a pause
OVERDUE_INTERVALS = 3  # as TallyringBackupOld in deploy/alerts.yml
CHECK_S = 3_600.0  # between the rare full copies of continuous backups, for thinning and the age
STAGGER_MS_MAX = 3_600_000  # the shards' full copies are spread over this, or a quarter interval
RETRY_UPLOADS = 3  # a continuous backup repeats a failed full copy after this many intervals
PENDING_S_MAX = 300.0
POSITION_UPLOADS = 25  # intervals between checks that the store still has the position
POSITION_OBJECTS = 10_000  # more pieces or lists than this are checked less often, in proportion
ERASURES_POLL_S = 1.0
ERASURES_PAUSE_MIN_S = 5.0
ERASURES_PER_S = 1_000  # every upload has all hashes, so a longer list is uploaded less often


class BackupSchedule:
    """Backs up one shard at every multiple of `backup.every`, and at startup if one is due.

    With `backup.continuous`, it instead makes a full copy whenever a chain must start, and at every
    multiple of `backup.full_every`. The shipper uploads the commits in between.

    Shard 0 also uploads the hashes of erased names whenever there are new ones.

    Args:
        joined: set once the agent has the ring's data. An empty database must not become `latest`.

    Attributes:
        every_s: the interval of full copies; None without `backup.to`.
        taken_ms: the time of the region's newest complete backup; None while none is known.
    """

    def __init__(
        self,
        config: Config,
        queue: CommitQueue,
        async_store: AsyncStore,
        now_ms: Callable[[], int],
        joined: asyncio.Event,
        local_shards: int,
    ) -> None:
        self._queue, self._async_store = queue, async_store
        self._config, self._now_ms, self._joined = config, now_ms, joined
        self._local_shards = local_shards
        self._merge = BackupMerge(config, queue, async_store.store.lists, now_ms)
        self._began_s = time.monotonic()
        self._done_ms: int | None = None
        self._copy: ShardBackup | None = None
        self._newest: tuple[ShardBackup, Lineage | None] | None = None  # as `latest` selects it
        self._missing: list[str] = []
        self._checks = count()
        self._stored_erasures = Erasures()
        self._checked_s = -math.inf
        backup, survives = config.backup, (StoreError, OSError)
        self._upload_every_s = backup.upload_every_ms / 1_000
        pause_s = (
            RETRY_UPLOADS * self._upload_every_s if backup.continuous else backup.every_ms / 1e3
        )
        self._retry_s = retry_s = min(RETRY_S, pause_s)
        self._loop = BackgroundLoop("backups", self._turn, retry_s=retry_s, survives=survives)
        self._erasure_loop = BackgroundLoop(
            "erasure_backups", self._upload_erasures, retry_s=retry_s, survives=survives
        )
        self._position_loop = BackgroundLoop(
            "backup_checks", self._check_position, retry_s=retry_s, survives=survives
        )
        self._folder_watch = FolderWatch(backup.to)
        self._shipper = None
        if backup.continuous:
            on_need, on_loss = self._loop.wake, self._position_loop.wake
            self._shipper = Shipper(
                config, queue, async_store.store, now_ms, local_shards, on_need, on_loss
            )
        self.every_s = backup.copy_every_ms / 1_000 if backup.to else None
        self.taken_ms: int | None = None

    @property
    def error(self) -> str:
        """Why `latest` would not restore the uploaded writes, or the last attempt failed."""
        errors = [
            "" if self._shipper is None else self._shipper.error,
            self._loop.error or self._erasure_loop.error or self._position_loop.error,
        ]
        if self._missing and self._position() is None:
            errors.append(
                f"the store has lost objects such as {self._missing[0]}, so a new full copy is"
                " needed; check its mount, its lifecycle rules and who can delete there"
            )
        if rival := self._rival():
            errors.append(
                f"'latest' selects {rival.folder}, which has writes that this agent lacks, instead"
                " of newer backups; fix this agent's clock, or move that folder away"
            )
        return "; ".join(dict.fromkeys(filter(None, errors)))  # the loops often fail alike

    @property
    def skipped(self) -> list[str]:
        """The backups that have writes which this shard lacks and cannot merge."""
        return self._merge.skipped

    def age_s(self) -> float | None:
        """The age of the last good backup: infinite if none is known, None without `backup.to`."""
        if self.every_s is None:
            return None
        return math.inf if self.taken_ms is None else max(0, self._now_ms() - self.taken_ms) / 1_000

    def pending_s(self) -> float | None:
        """The age of the oldest write that is not uploaded; None without `backup.continuous`."""
        return None if self._shipper is None else self._shipper.pending_s()

    def is_overdue(self) -> bool:
        """Whether the folder does not respond, or several uploads in a row are missing.

        Without any upload, time counts from startup.
        """
        if (age_s := self.age_s()) is None or self.every_s is None:
            return False
        waited_s = time.monotonic() - self._began_s if self.taken_ms is None else age_s
        pending_s_max = max(PENDING_S_MAX, OVERDUE_INTERVALS * self._upload_every_s)
        is_behind = self._joined.is_set() and (self.pending_s() or 0) > pending_s_max
        return (
            self._folder_watch.is_silent or is_behind or waited_s > OVERDUE_INTERVALS * self.every_s
        )

    def has_stored_erasure(self, name: bytes) -> bool | None:
        """Whether this process has found or put a name's hash at `backup.to`; None without one."""
        return None if self.every_s is None else self._stored_erasures.closed(name)

    async def merge_before_serving(self, set_status: Callable[[str], None]) -> None:
        """Try a pending merge now, unless the agent has yet to receive its data from a peer."""
        if self._joined.is_set() and self._merge.is_pending:
            set_status("merging the regions' backups")
            with suppress(StoreError, TimeoutError):  # `run` tries again, and reports the error
                await asyncio.wait_for(self._wait_for_folder(), FOLDER_WAIT_S)
                await self._merge.finish()

    async def run(self) -> None:
        """Make backups until cancelled."""
        await self._remove_copy()
        if self.every_s is not None:
            await self._joined.wait()
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._loop.run())
                tasks.create_task(self._position_loop.run())
                if self._config.served[0] == 0:
                    tasks.create_task(self._erasure_loop.run())
                if not self._config.backup.to.startswith(S3):
                    tasks.create_task(self._folder_watch.run())
                if self._shipper is not None:
                    tasks.create_task(self._shipper.run())

    async def close(self) -> None:
        """Upload the last commits of a continuous backup. `run` and all writes must have ended."""
        if self._shipper is not None:
            await self._shipper.close()

    async def _wait_for_folder(self) -> None:
        """A merge runs in this process, where a silent mount would block even a stop.

        So a worker, which can be abandoned, reads the folder first. Raises StoreError.
        """
        url, ring = self._config.backup.to, ring_name(self._config.ring.name)
        if self._merge.needs_store and not url.startswith(S3):
            try:
                await run_task(UPLOADER, partial(list_regions, url, ring))
            except StoreError as error:
                raise StoreError(f"{NOT_MERGED}: {error}") from error

    async def _turn(self) -> float:
        await self._wait_for_folder()
        await self._merge.finish(self._config.gossip.replicated_s)
        every_ms, now_ms = self._config.backup.copy_every_ms, self._now_ms()
        scheduled_ms = now_ms - now_ms % every_ms
        if self._shipper is not None:
            return await self._keep_chain(self._shipper, scheduled_ms)
        if scheduled_ms != self._done_ms or self._copy is None:
            await self._run_upload(self._task(scheduled_ms, await self._as_of(scheduled_ms)))
            self._done_ms = scheduled_ms
        return min(CLOCK_CHECK_S, (scheduled_ms + every_ms - self._now_ms()) / 1_000)

    async def _keep_chain(self, shipper: Shipper, scheduled_ms: int) -> float:
        """Start a chain if one is due. Its task does not wait for the other shards."""
        config, every_ms = self._config, self._config.backup.copy_every_ms
        spread_ms = min(every_ms // 4, STAGGER_MS_MAX)
        due_ms = scheduled_ms + spread_ms * config.served[0] // config.ring.shards
        check_s = self._retry_s if self.taken_ms is None or self._rival() else CHECK_S
        is_due = scheduled_ms != self._done_ms and self._now_ms() >= due_ms
        if shipper.needs_copy or is_due:
            task = self._task(scheduled_ms, await self._as_of(scheduled_ms))
            self._checked_s = -math.inf
            with shipper.new_chain(task.part.taken_ms) as chain:
                await self._run_upload(replace(task, every_ms=0, copies="always"), chain)
        elif time.monotonic() >= self._checked_s + check_s:
            await self._run_upload(
                replace(self._task(scheduled_ms, {}), every_ms=0, copies="never")
            )
        next_ms = due_ms + every_ms if scheduled_ms == self._done_ms else due_ms
        return min(self._retry_s, (next_ms - self._now_ms()) / 1_000)

    async def _as_of(self, scheduled_ms: int) -> AsOf:
        wait_s = min(self._config.gossip.replicated_s, self._config.backup.copy_every_ms / 2_000)
        return await wait_for_regions(self._queue, self._now_ms, scheduled_ms, wait_s)

    async def _run_upload(self, task: Task, chain: OpenChain | None = None) -> None:
        async def note(report: Report) -> None:
            self.taken_ms = report.taken_ms or self.taken_ms
            self._copy, self._newest = report.copy or self._copy, report.newest or self._newest
            if report.copy and chain is not None:
                chain.copy, self._done_ms = report.copy, task.part.scheduled_ms

        try:
            with Job() as job:
                await run_task(UPLOADER, partial(upload_copy, task, Callback(job, note)))
        finally:
            await self._remove_copy()
        self._checked_s = time.monotonic()

    def _position(self) -> Position | None:
        return self._shipper.position if self._shipper else self._copy and Position(self._copy)

    def _rival(self) -> ShardBackup | None:
        """The backup that `latest` selects, if this database does not descend from it."""
        part, lineage = self._newest or (None, None)
        state = self._queue.state
        is_own = lineage is not None and lineage.is_within({**state.vv, state.inc: state.seq})
        return None if is_own or part == self._copy else part

    async def _check_position(self) -> float:
        """Make a new full copy if the store has lost anything that the last upload needs."""
        pause_s = POSITION_UPLOADS * self._upload_every_s
        if (position := self._position()) is None:
            return pause_s
        lists, url = self._async_store.store.lists.count(), self._config.backup.to
        is_thorough = next(self._checks) % max(1, math.ceil(lists / POSITION_OBJECTS)) == 0
        with_lists, with_ring = is_thorough and lists > 0, is_thorough and position.copy.shard == 0
        task = partial(check_position, url, position, with_lists=with_lists, with_ring=with_ring)
        missing = await run_task(UPLOADER, task)
        if missing and (current := self._position()) and current.copy == position.copy:
            log.warning("backup_objects_lost", url=url, examples=missing)
            self._missing, self._copy, self.taken_ms = missing, None, None
            self._stored_erasures = Erasures()
            if self._shipper is not None:
                self._shipper.start_over(self._began_s)
            self._loop.wake()
            return pause_s
        return pause_s * max(1, (position.point or position.copy).number / POSITION_OBJECTS)

    async def _upload_erasures(self) -> float:
        config, erasures = self._config, self._queue.state.erased
        if len(erasures) == len(self._stored_erasures):
            return ERASURES_POLL_S
        await self._async_store.flush()  # the process reads only the tables
        place = config.backup.to, ring_name(config.ring.name), config.agent.region, config.name
        # At the agent's priority: a restore would undo an erasure whose hash is not stored yet.
        await run_task(UPLOADER, partial(upload_erasures, *place, config.agent.data_dir / DATABASE))
        self._stored_erasures = erasures
        pause_s = max(ERASURES_PAUSE_MIN_S, len(erasures) / ERASURES_PER_S)
        return min(pause_s, config.backup.every_ms / 1_000)

    def _task(self, scheduled_ms: int, as_of: AsOf) -> Task:
        config, agent = self._config, self._config.agent
        state, now_ms = self._queue.state, self._now_ms()
        return Task(
            url=config.backup.to,
            part=own_part(config, scheduled_ms, now_ms),
            started_s=time.time(),
            database=str(agent.data_dir / DATABASE),
            every_ms=config.backup.every_ms,
            keep_ms=config.backup.keep_ms,
            free_min_bytes=agent.disk_free_min_bytes,
            local_shards=self._local_shards,
            lineage=replace(own_lineage(state), writes={**state.vv, state.inc: state.seq}),
            as_of=as_of,
            restored_ms=Checkpoint.RESTORED.of(state),
            outdated_ms=self._newest[0].taken_ms if self._newest and not self._rival() else 0,
        )

    async def _remove_copy(self) -> None:
        """A process that was killed leaves its copy of the database."""
        folder = self._config.agent.data_dir / SCHEDULED_FOLDER
        await asyncio.to_thread(shutil.rmtree, folder, ignore_errors=True)
