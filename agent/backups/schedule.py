"""The loops that start a shard's uploads, and know how old the last good backup is."""

from __future__ import annotations

import asyncio
import math
import shutil
import time
from collections.abc import Callable
from contextlib import suppress

from msgspec.structs import replace

from agent.background_loop import BackgroundLoop
from agent.backups.erasure_list import ErasureTask
from agent.backups.merging import BackupMerge, own_lineage, own_part
from agent.backups.task_process import run_task
from agent.backups.upload import Report, Task
from agent.boards.erasures import Erasures
from agent.config import Config
from agent.errors import StoreError
from agent.replica.checkpoints import Checkpoint
from agent.shards import ring_name
from agent.store.async_store import AsyncStore
from agent.store.backup import SCHEDULED_FOLDER
from agent.store.backup_format import AsOf
from agent.store.commit_queue import CommitQueue
from agent.store.lock import DATABASE

RETRY_S = 60.0
CLOCK_CHECK_S = 60.0  # the clock may be set during a pause
OVERDUE_INTERVALS = 3  # as TallyringBackupOld in deploy/alerts.yml
REGIONS_POLL_S = 0.05
ERASURES_POLL_S = 1.0
ERASURES_PAUSE_MIN_S = 5.0
ERASURES_PER_S = 1_000  # every upload has all hashes, so a longer list is uploaded less often


async def wait_for_regions(
    queue: CommitQueue, now_ms: Callable[[], int], until_ms: int, wait_s: float
) -> AsOf:
    """Wait up to `wait_s` for every region's writes up to `until_ms`; returns what is there."""
    deadline_s = time.monotonic() + wait_s
    while True:
        as_of = queue.state.as_of(now_ms())
        if all((ms or 0) >= until_ms for ms in as_of.values()) or time.monotonic() >= deadline_s:
            return as_of
        await asyncio.sleep(REGIONS_POLL_S)


class BackupSchedule:
    """Backs up one shard at every multiple of `backup.every`, and at startup if one is due.

    Shard 0 also uploads the hashes of erased names whenever there are new ones.

    Args:
        joined: set once the agent has the ring's data. An empty database must not become `latest`.

    Attributes:
        every_s: None without `backup.to`.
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
        self._stored_erasures = Erasures()
        retry_s, survives = min(RETRY_S, config.backup.every_ms / 1_000), (StoreError, OSError)
        self._loop = BackgroundLoop("backups", self._turn, retry_s=retry_s, survives=survives)
        self._erasure_loop = BackgroundLoop(
            "erasure_backups", self._upload_erasures, retry_s=retry_s, survives=survives
        )
        self.every_s = config.backup.every_ms / 1_000 if config.backup.to else None
        self.taken_ms: int | None = None

    @property
    def error(self) -> str:
        """Why the last attempt failed; empty if it did not."""
        return self._loop.error or self._erasure_loop.error

    @property
    def skipped(self) -> list[str]:
        """The backups that have writes which this shard lacks and cannot merge."""
        return self._merge.skipped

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

    def has_stored_erasure(self, name: bytes) -> bool | None:
        """Whether this process has found or put a name's hash at `backup.to`; None without one."""
        return None if self.every_s is None else self._stored_erasures.closed(name)

    async def merge_before_serving(self, set_status: Callable[[str], None]) -> None:
        """Try a pending merge now, unless the agent has yet to receive its data from a peer."""
        if self._joined.is_set() and self._merge.is_pending:
            set_status("merging the regions' backups")
            with suppress(StoreError):  # `run` tries again, and reports the error
                await self._merge.finish()

    async def run(self) -> None:
        """Make backups until cancelled."""
        await self._remove_copy()
        if self.every_s is not None:
            await self._joined.wait()
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._loop.run())
                if self._config.served[0] == 0:
                    tasks.create_task(self._erasure_loop.run())

    async def _turn(self) -> float:
        await self._merge.finish()
        every_ms, now_ms = self._config.backup.every_ms, self._now_ms()
        scheduled_ms = now_ms - now_ms % every_ms
        if scheduled_ms != self._done_ms:
            wait_s = min(self._config.gossip.replicated_s, every_ms / 2_000)
            as_of = await wait_for_regions(self._queue, self._now_ms, scheduled_ms, wait_s)
            try:
                await self._run_process(self._task(scheduled_ms, as_of))
            finally:
                await self._remove_copy()
            self._done_ms = scheduled_ms
        return min(CLOCK_CHECK_S, (scheduled_ms + every_ms - self._now_ms()) / 1_000)

    async def _upload_erasures(self) -> float:
        config, erasures = self._config, self._queue.state.erased
        if len(erasures) == len(self._stored_erasures):
            return ERASURES_POLL_S
        await self._async_store.flush()  # the process reads only the tables
        ring, database = ring_name(config.ring.name), str(config.agent.data_dir / DATABASE)
        await self._run_process(
            ErasureTask(config.backup.to, ring, config.agent.region, config.name, database)
        )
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
        )

    async def _run_process(self, task: Task | ErasureTask) -> None:
        await run_task("agent.backups.upload", task, Report, self._note_backup)

    def _note_backup(self, report: Report) -> None:
        self.taken_ms = report.taken_ms

    async def _remove_copy(self) -> None:
        """A process that was killed leaves its copy of the database."""
        folder = self._config.agent.data_dir / SCHEDULED_FOLDER
        await asyncio.to_thread(shutil.rmtree, folder, ignore_errors=True)
