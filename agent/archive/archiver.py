"""Spools the entries that a shard accepts, and schedules their upload and expiry."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial

import structlog
from msgspec.structs import replace

from agent.archive.coverage import Run
from agent.archive.objects import HOUR_MS
from agent.archive.spool import Accepted, Spool
from agent.archive.upload import UploadTask, expire_results, upload
from agent.config import Config
from agent.errors import StoreError, words_of
from agent.replica.entries import CountedWrite, Write
from agent.replica.membership import Ring
from agent.replica.operation import Answer, Operation, Written
from agent.scheduling.background_loop import BackgroundLoop
from agent.shards import ring_name
from agent.workers.runner import run_task

log = structlog.get_logger("tallyring.archive")

UPLOADER = "agent.archive.upload"
RETRY_S = 60.0
LAST_UPLOAD_S = 10.0
IDLE_TURNS, IDLE_MS_MAX = 10, 600_000  # between an idle shard's uploads, whichever is reached first
GAP_REPORTED_MS = 24 * HOUR_MS


class Archiver:
    """One shard's part of the archive.

    Args:
        confirmed_ms: the time, or None while the clock is in doubt and nothing may expire.
        members: the ring's agents.
    """

    def __init__(
        self,
        config: Config,
        local_shards: int,
        now_ms: Callable[[], int],
        confirmed_ms: Callable[[], int | None],
        members: Callable[[], Ring],
    ) -> None:
        self._config, self._local_shards = config, local_shards
        self._now_ms, self._confirmed_ms, self._members = now_ms, confirmed_ms, members
        self._ring, self._every_s = ring_name(config.ring.name), config.archive.every_ms / 1_000
        self._gaps: list[tuple[int, int]] = []
        self._uploaded: tuple[Run | None, int] | None = None  # by the last upload: run and time
        self._idle_turns, self._has_started = 0, False
        self._expired: tuple[int, list[str]] | None = None  # by the last expiry: hour and removals
        self._expiry_due_s: float | None = None
        self._is_leaving, self._has_left = False, asyncio.Event()
        retry_s, errors = min(RETRY_S, self._every_s), (StoreError, OSError)
        self._uploads = BackgroundLoop("archive", self._upload, retry_s=retry_s, survives=errors)
        self._expiry = BackgroundLoop(
            "archive_expiry", self._expire, retry_s=retry_s, survives=errors
        )
        self.spool = Spool(config, local_shards, now_ms)

    @property
    def error(self) -> str:
        """Why the last upload or expiry failed; empty if neither did."""
        return self._uploads.error or self._expiry.error

    def is_expiry_late(self) -> bool:
        """Whether an expiry has been pending so long that the next one is due."""
        due_s = self._expiry_due_s
        return due_s is not None and time.monotonic() - due_s > HOUR_MS / 1_000

    def recent_gap(self) -> tuple[int, int] | None:
        """The last gap, for a day after its end."""
        is_recent = self._gaps and self._now_ms() - self._gaps[-1][1] < GAP_REPORTED_MS
        return self._gaps[-1] if is_recent else None

    def record(self, operations: Sequence[Operation], answers: Sequence[Answer]) -> None:
        """Spool a commit's entries. The writer thread calls this before they are acknowledged."""
        requests: list[Accepted] = []
        for operation, answer in zip(operations, answers, strict=True):
            write = operation.write if isinstance(operation, CountedWrite) else operation
            if isinstance(write, Write) and isinstance(answer, Written):
                requests += _accepted(write, answer)
        if requests:
            self.spool.append(requests)

    async def run(self) -> None:
        """Upload and expire until cancelled. A disabled archive still uploads what it spooled."""
        self._has_started = True
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._uploads.run())
            if self._config.archive.enabled and self._config.served[0] == 0:
                tasks.create_task(self._expiry.run())

    async def finish(self) -> None:
        """Wait until everything is uploaded. The agent must no longer accept entries."""
        self._is_leaving = True
        self._uploads.wake()
        await self._has_left.wait()

    async def close(self) -> None:
        """Upload once more, within a time limit. `run` and all writes must have ended."""
        try:
            if self._has_started and not self._has_left.is_set():
                self._uploaded = None
                await asyncio.wait_for(self._upload(), LAST_UPLOAD_S)
        except (StoreError, OSError) as error:
            hint = "keep the data directory; the next start uploads its spool"
            log.warning("last_archive_upload_failed", error=words_of(error), hint=hint)
        finally:
            self.spool.seal()

    def _is_idle(self) -> bool:
        """Whether an upload would only advance the time of the coverage, and can wait."""
        if self._uploaded is None or self._is_leaving or self.spool.size_bytes:
            return False
        run, uploaded_ms = self._uploaded
        idle_ms = min(IDLE_TURNS * self._config.archive.every_ms, IDLE_MS_MAX)
        is_recent = self._idle_turns < IDLE_TURNS and 0 <= self._now_ms() - uploaded_ms < idle_ms
        return is_recent and run is not None and run == self.spool.run

    async def _upload(self) -> float:
        config, is_last = self._config, self._is_leaving
        self._idle_turns += 1
        has_work = config.backup.to and (config.archive.enabled or self.spool.size_bytes)
        if has_work and not self._is_idle():
            self._uploaded, self._idle_turns = None, 0
            sealed_s = time.monotonic()
            sealed = await asyncio.to_thread(self.spool.seal)
            task = UploadTask(
                url=config.backup.to,
                ring=self._ring,
                region=config.agent.region,
                agent=config.name,
                shard=config.served[0],
                sealed=sealed,
                has_left=is_last,
                free_min_bytes=config.agent.disk_free_min_bytes,
                local_shards=self._local_shards,
                sealed_s=sealed_s if config.agent.clock == "system" else None,
            )
            self._gaps = (await run_task(UPLOADER, partial(upload, task))).gaps
            self._uploaded = sealed.run, sealed.at_ms
            was_interrupted = bool(self.spool.problem)
            await asyncio.to_thread(self.spool.resume)
            if was_interrupted and not self.spool.problem:
                return 0.0  # to record the end of the gap
        if is_last:
            self._has_left.set()
        return self._every_s

    async def _expire(self) -> float:
        config, ring, confirmed_ms = self._config, self._members(), self._confirmed_ms()
        now_ms = self._now_ms() if confirmed_ms is None else confirmed_ms
        keep_ms, active = config.archive.keep_ms, ring.names()
        removed = sorted(ring.agents.keys() - active)
        if (work := ((now_ms - keep_ms) // HOUR_MS, removed)) != self._expired:
            self._expiry_due_s = self._expiry_due_s or time.monotonic()
            if confirmed_ms is not None:
                arguments = config.backup.to, self._ring, now_ms, keep_ms, removed, active
                await run_task(UPLOADER, partial(expire_results, *arguments))
                self._expired = work
        if work == self._expired:
            self._expiry_due_s = None
        return min(RETRY_S, self._every_s)


def _accepted(write: Write, written: Written) -> Iterator[Accepted]:
    """Retries are included, because a crash may have kept the first attempt out of the spool."""
    rejected = {error.index for error in written.refused}
    for board_entries, notes in zip(write.by_board, written.notes, strict=True):
        entries: list[object] = []
        counted_ms: dict[int, int] = {}
        for position, entry in enumerate(board_entries.entries):
            note = notes.get(position)
            if (rejected and board_entries.indexes[position] in rejected) or (
                note and note.skipped
            ):
                continue
            if note and note.counted_ms is not None:
                counted_ms[len(entries)] = note.counted_ms
            data = entry.data
            entries.append(entry if data is None else replace(entry, data=data.value("data")))
        if entries:
            yield Accepted(board_entries.board, write.token, entries, counted_ms)
