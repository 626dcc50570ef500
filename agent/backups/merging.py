"""Merges every region's newest backup into an agent that was restored or started empty.

Its first data, from one backup or one peer, can lack writes that exist only in another backup. That
backup is a snapshot of an agent's log, so it is read like the log of a peer, and the result does
not depend on which agent starts first. The agent makes no backup until the merge has succeeded,
because that could replace the only one with those writes.
"""

from __future__ import annotations

import shutil
from collections.abc import Collection, Iterator
from contextlib import closing
from dataclasses import replace
from functools import partial
from pathlib import Path
from sqlite3 import Error as SqliteError

import structlog

from agent.backups.bucket import Bucket
from agent.backups.catalog import Lineage, Part, Scheduled, complete_backups, part_of
from agent.backups.download import download_part
from agent.backups.lineage import History, is_related, lineage_of, restores_in
from agent.config import Config
from agent.entry import rfc3339
from agent.errors import DamagedCell, Indefinite, Refused, StoreError
from agent.job import Job, run_job
from agent.replica.checkpoints import Checkpoint, SetCheckpoints
from agent.replica.exchange import ChunkLimits, build_chunk
from agent.replica.received import Merge
from agent.shards import ring_name
from agent.store.backup import SCHEDULED_FOLDER
from agent.store.backup_format import Backup, unpack, verify
from agent.store.commit_queue import CommitQueue
from agent.store.lists.folder import UNFINISHED, ListFolder, RestoredLists
from agent.store.schema import open_writer
from agent.store.snapshot import SqliteSnapshot

logger = structlog.get_logger()

REST_TIMES_MAX = 1.0  # writes are missing until the merge ends, so it yields little to requests


def newest_backups(
    bucket: Bucket, keys: Collection[str], until_ms: int, keep_ms: int
) -> Iterator[tuple[Scheduled, str]]:
    """Each region's newest backup at `until_ms`, newest first, and why it is ineligible, if so."""
    later = {each.key for each in restores_in(keys) if each.restored_ms > until_ms}
    later |= {key for key in keys if (part := part_of(key)) and part.taken_ms > until_ms}
    keys = {*keys} - later
    history, backups = History(bucket, keys), complete_backups(keys)
    newest = {each.region: each for each in backups}
    for backup in (each for each in reversed(backups) if newest[each.region] is each):
        if restore := history.abandoned_by(backup):
            yield backup, f"it is abandoned: {restore}"
        elif backup.taken_ms < backups[-1].taken_ms - keep_ms:
            # The record of a restore that abandoned it may have expired.
            yield backup, "it is more than backup.keep older than the newest backup"
        else:
            yield backup, ""


class BackupMerge:
    """Performs the merge that `Checkpoint.MERGE_UNTIL` requests. An interrupted one is repeated."""

    def __init__(self, config: Config, queue: CommitQueue, lists: ListFolder) -> None:
        self._config, self._queue, self._lists = config, queue, lists
        self._scratch = config.agent.data_dir / SCHEDULED_FOLDER

    @property
    def is_pending(self) -> bool:
        """Whether there is a merge to finish."""
        return bool(self._config.backup.to and Checkpoint.MERGE_UNTIL.of(self._queue.state))

    async def finish(self) -> None:
        """Return once no merge is pending, or raise StoreError."""
        if not self.is_pending:
            return
        until_ms = Checkpoint.MERGE_UNTIL.of(self._queue.state)
        try:
            await run_job(partial(self._merge_all, until_ms), REST_TIMES_MAX)
            await self._queue.submit(SetCheckpoints({Checkpoint.MERGE_UNTIL: 0}))
        except (StoreError, OSError, SqliteError, DamagedCell, Refused, Indefinite) as error:
            raise StoreError(
                f"writes may be missing, because the regions' backups are not merged yet: {error}"
            ) from error

    def _merge_all(self, until_ms: int, job: Job) -> None:
        config = self._config
        bucket = Bucket(config.backup.to)
        keys = bucket.objects(ring_name(config.ring.name))
        for backup, problem in newest_backups(bucket, keys, until_ms, config.backup.keep_ms):
            part, vv = backup.parts[config.served[0] % len(backup.parts)], self._queue.state.vv
            if (lineage := lineage_of(bucket, part)) and lineage.is_within(vv):
                continue
            log = logger.bind(region=backup.region, taken_at=rfc3339(backup.taken_ms))
            if reason := problem or self._mismatch(bucket, part):
                log.warning("backup_not_merged", reason=reason)
                continue
            try:
                log.warning("backup_merged", cells=self._merge(bucket, part, job))
            finally:
                shutil.rmtree(self._scratch, ignore_errors=True)

    def _mismatch(self, bucket: Bucket, part: Part) -> str:
        """Why a backup does not fit this database; empty if it does."""
        state = self._queue.state
        if part.shards != self._config.ring.shards:
            return f"it was taken with ring.shards = {part.shards}"
        if state.ring.was_removed(part.agent):
            return f"agent {part.agent} was removed from the ring"
        if not is_related(bucket, part, Lineage(dict(state.vv), {})):
            return "it belongs to an earlier ring of this name"
        return ""

    def _merge(self, bucket: Bucket, part: Part, job: Job) -> int:
        """Merge one shard's backup; returns the number of changed cells."""

        def progress(_stage: str, _done: int, _total: int) -> None:
            job.rest()

        file, database = self._scratch / "download", self._scratch / "copy.db"
        shutil.rmtree(self._scratch, ignore_errors=True)
        download_part(bucket, part, file, progress=progress)
        header = verify(file, progress)[0]
        unpack(file, header, database, progress, RestoredLists(self._scratch).path_for)
        file.unlink()
        for path in self._scratch.glob(UNFINISHED):  # a list exists before its certificate
            self._lists.add_file(path, path.stem, lambda: self._queue.state.erased, job.rest)
        return self._read_log(header, database, job)

    def _read_log(self, header: Backup, database: Path, job: Job) -> int:
        changed = lsn = 0
        with closing(open_writer(database)) as connection:  # migrates an older version's backup
            connection.execute("BEGIN")
            snapshot = SqliteSnapshot(connection)
            while True:
                covered = self._queue.state.vv
                chunk = build_chunk(snapshot, header.log, lsn, covered, {}, ChunkLimits())
                # A cursor on this log may come from a later state of it, in which other entries
                # were superseded. The chunks therefore neither use nor move that cursor.
                merge = Merge(header.agent, replace(chunk, start=0, to=0), snapshot.state.vv)
                changed += job.wait(partial(self._queue.submit, merge)).changed
                if chunk.head:
                    return changed
                lsn = chunk.to
                job.rest()
