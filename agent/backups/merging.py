"""Merges every agent's newest backup into an agent that was restored or started empty.

Its first data, from one backup or one peer, can lack writes that exist only in another backup. That
backup is a snapshot of an agent's log, so it is read like the log of a peer, and the result does
not depend on which agent starts first. The agent makes no backup until the merge has succeeded,
because that could replace the only one with those writes.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from functools import partial
from sqlite3 import Connection
from sqlite3 import Error as SqliteError

import structlog

from agent.backups.bucket import Bucket
from agent.backups.catalog import Lineage, ShardBackup
from agent.backups.download import download_part
from agent.backups.lineage import History
from agent.backups.merge_plan import plan_merges
from agent.backups.region_wait import wait_for_regions
from agent.config import Config
from agent.crdt.incarnation import began_ms
from agent.entry import rfc3339
from agent.errors import DamagedCell, Indefinite, Refused, StoreError
from agent.replica.checkpoints import Checkpoint, SetCheckpoints
from agent.replica.exchange import ChunkLimits, Cursor, build_chunk
from agent.replica.received import Merge
from agent.replica.state import State
from agent.scheduling.job import Job, run_job
from agent.shards import ring_name
from agent.store.backup import SCHEDULED_FOLDER
from agent.store.backup_format import Backup, unpack, verify
from agent.store.commit_queue import CommitQueue
from agent.store.lists.folder import UNFINISHED, ListFolder, RestoredLists
from agent.store.lists.marks import certified_spaces
from agent.store.schema import open_writer
from agent.store.snapshot import SqliteSnapshot
from agent.store.split import keep_shard

logger = structlog.get_logger()

NOT_MERGED = "writes may be missing, because the regions' backups are not merged yet"
REST_TIMES_MAX = 1.0  # writes are missing until the merge ends, so it yields little to requests
STEPS_PER_REST = 10_000  # of SQLite's virtual machine


def own_part(config: Config, scheduled_ms: int, now_ms: int) -> ShardBackup:
    """The part that this shard's backup would be."""
    ring, shard, shards = ring_name(config.ring.name), config.served[0], config.ring.shards
    return ShardBackup(ring, config.agent.region, scheduled_ms, shard, shards, now_ms, config.name)


def own_lineage(state: State) -> Lineage:
    """The lineage of a running shard. Its own commits count once they are in its vector."""
    started_ms = {name: began_ms(state.ring.newest_inc(name)) for name in state.ring.agents}
    received = {inc: seq for inc, seq in state.seen.items() if seq > state.vv.get(inc, 0)}
    return Lineage(dict(state.vv), started_ms | {state.agent: began_ms(state.inc)}, received)


class BackupMerge:
    """Performs the merge that `Checkpoint.MERGE_UNTIL` requests. An interrupted one is repeated.

    A merge that skipped writes leaves `Checkpoint.SKIPPED_UNTIL`, and is repeated with the backups
    up to that time until it skips none.

    Attributes:
        skipped: the backups whose writes are missing, each with the reason.
    """

    def __init__(
        self, config: Config, queue: CommitQueue, lists: ListFolder, now_ms: Callable[[], int]
    ) -> None:
        self._config, self._queue, self._lists, self._now_ms = config, queue, lists, now_ms
        self._scratch = config.agent.data_dir / SCHEDULED_FOLDER
        self._done: set[tuple[ShardBackup, str]] = set()
        self.skipped: list[str] = []

    @property
    def is_pending(self) -> bool:
        """Whether there is a merge to finish."""
        return bool(self._config.backup.to and Checkpoint.MERGE_UNTIL.of(self._queue.state))

    @property
    def needs_store(self) -> bool:
        """Whether `finish` reads the store: also to try the skipped backups again."""
        return bool(self._config.backup.to and self._until_ms())

    async def finish(self, peers_wait_s: float = 0.0) -> None:
        """Merge what can be merged, or raise StoreError.

        Args:
            peers_wait_s: how long to wait for the writes of running peers, whose continuous
                backups are only seconds old, and costly to merge.
        """
        if not self.needs_store:
            return
        try:
            merge_all = partial(self._merge_all, peers_wait_s)
            self.skipped, until_ms = await run_job(merge_all, REST_TIMES_MAX)
            skipped_ms = until_ms if self.skipped else 0
            await self._queue.submit(
                SetCheckpoints({Checkpoint.MERGE_UNTIL: 0, Checkpoint.SKIPPED_UNTIL: skipped_ms})
            )
        except (StoreError, OSError, SqliteError, DamagedCell, Refused, Indefinite) as error:
            raise StoreError(f"{NOT_MERGED}: {error}") from error

    def _until_ms(self) -> int:
        state = self._queue.state
        return Checkpoint.MERGE_UNTIL.of(state) or Checkpoint.SKIPPED_UNTIL.of(state)

    def _was_removed(self, agent: str) -> bool:
        return self._queue.state.ring.was_removed(agent)

    def _merge_all(self, peers_wait_s: float, job: Job) -> tuple[list[str], int]:
        """Returns what it skipped, and the time up to which it considered backups."""
        config, queue, now_ms = self._config, self._queue, self._now_ms()
        bucket, own, skipped = Bucket(config.backup.to), own_part(config, now_ms, now_ms), []
        history = History(bucket, bucket.objects(own.ring)).at(self._until_ms())
        if any(part.number for backup in history.backups for part in backup.parts):
            job.wait(partial(wait_for_regions, queue, self._now_ms, self._now_ms(), peers_wait_s))
        for part, reason, is_abandoned in plan_merges(
            bucket,
            history,
            own,
            lineage=lambda: own_lineage(queue.state),
            was_removed=self._was_removed,
            keep_ms=config.backup.keep_ms,
        ):
            log = logger.bind(region=part.region, of=part.agent, taken_at=rfc3339(part.taken_ms))
            if reason and not is_abandoned:
                skipped.append(f"{part.folder} ({reason})")
            if (part, reason) in self._done:
                continue
            if reason:
                log.warning("backup_not_merged", reason=reason)
            else:
                try:
                    log.warning("backup_merged", cells=self._merge(bucket, part, job))
                finally:
                    shutil.rmtree(self._scratch, ignore_errors=True)
            self._done.add((part, reason))
        newest_ms = max([now_ms, *(each.taken_ms for each in history.backups)])
        return sorted({*skipped}), min(self._until_ms(), newest_ms)

    def _merge(self, bucket: Bucket, part: ShardBackup, job: Job) -> int:
        """Merge one shard's backup; returns the number of changed cells."""

        def progress(_stage: str, _done: int, _total: int) -> None:
            job.rest()

        file, database = self._scratch / "download", self._scratch / "copy.db"
        shutil.rmtree(self._scratch, ignore_errors=True)
        has_lists = self._config.served[0] == 0
        download_part(bucket, part, file, with_lists=has_lists, progress=progress)
        header = verify(file, progress)[0]
        unpack(file, header, database, progress, RestoredLists(self._scratch).path_for)
        file.unlink()
        for path in self._scratch.glob(UNFINISHED):  # a list exists before its certificate
            self._lists.add_file(path, path.stem, lambda: self._queue.state.erased, job.rest)
        with closing(open_writer(database)) as connection:  # migrates an older version's backup
            if part.shards < (shards := self._config.ring.shards):
                connection.set_progress_handler(job.rest, STEPS_PER_REST)
                parent = Cursor(header.log, header.lsn)
                keep_shard(
                    connection, parent, self._config.served[0], shards, shards // part.shards
                )
            return self._read_log(header, connection, job)

    def _read_log(self, header: Backup, connection: Connection, job: Job) -> int:
        gossip, changed, lsn = self._config.gossip, 0, 0
        limits = ChunkLimits(gossip.chunk_rows_max, gossip.chunk_bytes_max)
        connection.execute("BEGIN")
        snapshot = SqliteSnapshot(connection)
        for space in filter(self._queue.state.deletes_lists, certified_spaces(snapshot)):
            self._lists.keep_only(space, ())  # the backup has added its lists again
        while True:
            covered = self._queue.state.vv
            chunk = build_chunk(snapshot, header.log, lsn, covered, {}, limits)
            # A cursor on this log may come from a later state of it, in which other entries
            # were superseded. The chunks therefore neither use nor move that cursor.
            merge = Merge(header.agent, replace(chunk, start=0, to=0), snapshot.state.vv)
            changed += job.wait(partial(self._queue.submit, merge)).changed
            if chunk.head:
                return changed
            lsn = chunk.to
            job.rest()
