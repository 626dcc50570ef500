"""Spools the entries that a shard accepts, and schedules their upload and expiry."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence

from msgspec.structs import replace

from agent.archive.coverage import Coverage
from agent.archive.objects import HOUR_MS
from agent.archive.spool import Accepted, Spool
from agent.archive.upload import ExpiryTask, UploadTask
from agent.background_loop import BackgroundLoop
from agent.backups.task_process import run_task
from agent.config import Config
from agent.errors import StoreError
from agent.replica.entries import CountedWrite, Write
from agent.replica.operation import Answer, Operation, Written
from agent.shards import ring_name

RETRY_S = 60.0
GAP_REPORTED_MS = 24 * HOUR_MS


class Archiver:
    """One shard's part of the archive.

    Args:
        confirmed_ms: the time, or None while the clock is in doubt and nothing may expire.
    """

    def __init__(
        self,
        config: Config,
        local_shards: int,
        now_ms: Callable[[], int],
        confirmed_ms: Callable[[], int | None],
    ) -> None:
        self._config, self._local_shards = config, local_shards
        self._now_ms, self._confirmed_ms = now_ms, confirmed_ms
        self._ring, self._every_s = ring_name(config.ring.name), config.archive.every_ms / 1_000
        self._gaps: list[tuple[int, int]] = []
        self._expired_hour: int | None = None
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
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._uploads.run())
            if self._config.archive.enabled and self._config.served[0] == 0:
                tasks.create_task(self._expiry.run())

    async def finish(self) -> None:
        """Wait until everything is uploaded. The agent must no longer accept entries."""
        self._is_leaving = True
        self._uploads.wake()
        await self._has_left.wait()

    async def _upload(self) -> float:
        config, is_last = self._config, self._is_leaving
        if config.backup.to and (config.archive.enabled or self.spool.size_bytes):
            await self._run_process(
                UploadTask(
                    url=config.backup.to,
                    ring=self._ring,
                    region=config.agent.region,
                    agent=config.name,
                    shard=config.served[0],
                    sealed=await asyncio.to_thread(self.spool.seal),
                    has_left=is_last,
                    free_min_bytes=config.agent.disk_free_min_bytes,
                    local_shards=self._local_shards,
                )
            )
            was_interrupted = bool(self.spool.problem)
            await asyncio.to_thread(self.spool.resume)
            if was_interrupted and not self.spool.problem:
                return 0.0  # to record the end of the gap
        if is_last:
            self._has_left.set()
        return self._every_s

    async def _expire(self) -> float:
        if (now_ms := self._confirmed_ms()) is not None:
            before_ms = now_ms - self._config.archive.keep_ms
            if before_ms // HOUR_MS != self._expired_hour:
                await self._run_process(ExpiryTask(self._config.backup.to, self._ring, before_ms))
                self._expired_hour = before_ms // HOUR_MS
        return min(RETRY_S, self._every_s)

    async def _run_process(self, task: UploadTask | ExpiryTask) -> None:
        await run_task("agent.archive.upload", task, Coverage, self._note_gaps)

    def _note_gaps(self, coverage: Coverage) -> None:
        self._gaps = coverage.gaps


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
