"""The loop that starts a shard's scheduled backups, and knows how old the last good one is."""

from __future__ import annotations

import asyncio
import math
import os
import shutil
import sys
import time
from asyncio.subprocess import PIPE
from collections.abc import Callable
from contextlib import suppress

import msgspec

from agent.background_loop import BackgroundLoop
from agent.backups.catalog import Part
from agent.backups.upload import Report, Task
from agent.child_process import import_environment
from agent.config import Config
from agent.errors import StoreError
from agent.shards import ring_name
from agent.store.backup import SCHEDULED_FOLDER
from agent.store.lock import DATABASE

RETRY_S = 60.0
CLOCK_CHECK_S = 60.0  # the clock may be set during a pause
OVERDUE_INTERVALS = 3  # as TallyringBackupOld in deploy/alerts.yml


class BackupSchedule:
    """Backs up one shard at every multiple of `backup.every`, and at startup if one is due.

    Args:
        joined: set once the agent has the ring's data. An empty database must not become `latest`.

    Attributes:
        every_s: None without `backup.to`.
        taken_ms: the time of the region's newest complete backup; None while none is known.
    """

    def __init__(
        self, config: Config, now_ms: Callable[[], int], joined: asyncio.Event, local_shards: int
    ) -> None:
        self._config, self._now_ms, self._joined = config, now_ms, joined
        self._local_shards = local_shards
        self._began_s = time.monotonic()
        self._done_ms: int | None = None
        self._loop = BackgroundLoop(
            "backups",
            self._turn,
            retry_s=min(RETRY_S, config.backup.every_ms / 1_000),
            survives=(StoreError, OSError),
        )
        self.every_s = config.backup.every_ms / 1_000 if config.backup.to else None
        self.taken_ms: int | None = None

    @property
    def error(self) -> str:
        """Why the last attempt failed; empty if it did not."""
        return self._loop.error

    def age_s(self) -> float | None:
        """The age of the last good backup: infinite if none is known, None without `backup.to`."""
        if self.every_s is None:
            return None
        return math.inf if self.taken_ms is None else max(0, self._now_ms() - self.taken_ms) / 1_000

    def is_overdue(self) -> bool:
        """Whether several backups in a row are missing. Without any, time counts from startup."""
        if (age_s := self.age_s()) is None or self.every_s is None:
            return False
        waited_s = time.monotonic() - self._began_s if self.taken_ms is None else age_s
        return waited_s > OVERDUE_INTERVALS * self.every_s

    async def run(self) -> None:
        """Make backups until cancelled."""
        await self._remove_copy()
        if self.every_s is not None:
            await self._joined.wait()
            await self._loop.run()

    async def _turn(self) -> float:
        every_ms, now_ms = self._config.backup.every_ms, self._now_ms()
        scheduled_ms = now_ms - now_ms % every_ms
        if scheduled_ms != self._done_ms:
            await self._run_process(self._task(scheduled_ms, now_ms))
            self._done_ms = scheduled_ms
        return min(CLOCK_CHECK_S, (scheduled_ms + every_ms - self._now_ms()) / 1_000)

    def _task(self, scheduled_ms: int, now_ms: int) -> Task:
        config, agent = self._config, self._config.agent
        ring, shard, shards = ring_name(config.ring.name), config.served[0], config.ring.shards
        return Task(
            url=config.backup.to,
            part=Part(ring, agent.region, scheduled_ms, shard, shards, now_ms, config.name),
            started_s=time.time(),
            database=str(agent.data_dir / DATABASE),
            every_ms=config.backup.every_ms,
            keep_ms=config.backup.keep_ms,
            free_min_bytes=agent.disk_free_min_bytes,
            local_shards=self._local_shards,
        )

    async def _run_process(self, task: Task) -> None:
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "agent.backups.upload"),
            stdin=PIPE,
            stdout=PIPE,
            env=os.environ | import_environment(),
        )
        assert process.stdin is not None
        assert process.stdout is not None
        error = ""
        try:
            process.stdin.write(msgspec.json.encode(task) + b"\n")
            async for line in process.stdout:
                report = msgspec.json.decode(line, type=Report)
                self.taken_ms, error = report.taken_ms or self.taken_ms, report.error
            if code := await process.wait():
                raise StoreError(error or f"the backup process exited with code {code}")
        finally:
            with suppress(ProcessLookupError):
                process.kill()
            process.stdin.close()
            await process.wait()
            await self._remove_copy()

    async def _remove_copy(self) -> None:
        """A process that was killed leaves its copy of the database."""
        folder = self._config.agent.data_dir / SCHEDULED_FOLDER
        await asyncio.to_thread(shutil.rmtree, folder, ignore_errors=True)
