"""Restores an empty agent from its backups, and completes any restore before serving."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Callable
from itertools import islice
from threading import Event

import msgspec
import structlog

from agent.backups.bucket import Bucket
from agent.backups.catalog import lineage_of
from agent.backups.download import download_part, parse_when
from agent.backups.erasure_list import ErasureList, download_erasures
from agent.backups.lineage import History
from agent.backups.restoring import (
    RestoreNote,
    choose_backup,
    record_restore,
    restore_shard,
    source_region,
    write_note,
)
from agent.config import LATEST, Config
from agent.entry import rfc3339
from agent.errors import Indefinite, Refused, StoreError
from agent.limits import TIME_MS_MAX
from agent.replica.checkpoints import Checkpoint, SetCheckpoints
from agent.replica.received import Import
from agent.shards import ring_name
from agent.store.backup import RESTORE_NOTE, SCHEDULED_FOLDER
from agent.store.backup_format import Progress
from agent.store.commit_queue import CommitQueue
from agent.store.lock import DATABASE

logger = structlog.get_logger()

BATCH_ROWS = 2_000


def plan_merge(config: Config) -> None:
    """With `latest`, make an empty agent merge the backups even if a peer supplies its data.

    Call before the database is created. Raises StoreError.
    """
    folder = config.agent.data_dir
    if config.backup.to and config.backup.restore == LATEST and not (folder / DATABASE).exists():
        write_note(folder, RestoreNote(0, ErasureList(), TIME_MS_MAX))


async def restore_empty(config: Config, now_ms: int, set_status: Callable[[str], None]) -> None:
    """Restore the backup that `backup.restore` selects, unless the ring has none yet.

    Raises:
        StoreError: the store or the backup cannot be used. The agent must not start empty then.
    """
    is_cancelled = Event()

    def progress(stage: str, done: int, total: int) -> None:
        if is_cancelled.is_set():
            raise StoreError("the agent is stopping")
        set_status(f"restoring a backup: {stage}, {done:,} of {total:,}")

    set_status("looking for a backup")
    try:
        await asyncio.to_thread(_restore, config, now_ms, progress)
    finally:
        is_cancelled.set()


def _restore(config: Config, now_ms: int, progress: Progress) -> None:
    ring, at_ms = ring_name(config.ring.name), parse_when(config.backup.restore)
    try:
        bucket = Bucket(config.backup.to)
        keys = bucket.objects(ring)
    except StoreError as error:
        raise StoreError(
            f"{error}. This agent has no data and reaches no seed, so it must look for a backup."
            " Make backup.to available; for a new ring, create that folder or bucket"
        ) from error
    backups = History(bucket, keys).around(at_ms)
    if not backups and at_ms is None:
        logger.warning("no_backup_to_restore", url=bucket.url)
        return
    region = source_region(config, [it for it in backups if at_ms is None or it.taken_ms <= at_ms])
    backup = choose_backup(
        bucket, keys, ring, region, at_ms, lambda text: logger.warning("abandoned", detail=text)
    )
    if len(backup.parts) != config.ring.shards:
        raise StoreError(
            f"{bucket.url}: the backup was taken with ring.shards = {len(backup.parts)}, not"
            f" {config.ring.shards}"
        )
    # Before `now_ms`, so that the record of this restore does not abandon the backups to merge.
    until_ms = TIME_MS_MAX if at_ms is None else min(at_ms, now_ms - 1)
    note = RestoreNote(now_ms, download_erasures(bucket, keys, ring), until_ms)
    folder = config.agent.data_dir / SCHEDULED_FOLDER
    try:
        download_part(
            bucket, backup.parts[config.served[0]], folder / "download", progress=progress
        )
        if at_ms is not None:
            vectors = [it.writes for part in backup.parts if (it := lineage_of(bucket, part))]
            record_restore(config, now_ms, backup.scheduled_ms, until_ms, vectors)
        restore_shard(config, folder / "download", note, progress)
    finally:
        shutil.rmtree(folder, ignore_errors=True)
    logger.warning("started_from_backup", region=region, taken_at=rfc3339(backup.taken_ms))


async def complete_restore(config: Config, queue: CommitQueue) -> None:
    """Repeat the erasures that a restored database lacks, and store the note's checkpoints.

    Raises:
        StoreError: that failed, so the agent could serve erased names.
    """
    path = config.agent.data_dir / RESTORE_NOTE
    if not path.exists():
        return
    try:
        note = msgspec.msgpack.decode(await asyncio.to_thread(path.read_bytes), type=RestoreNote)
        known = queue.state.erased
        rows = note.erasures.missing_rows(known)
        while batch := tuple(islice(rows, BATCH_ROWS)):
            await queue.submit(Import(batch))
        checkpoints = {
            Checkpoint.RESTORED: note.restored_ms,
            Checkpoint.MERGE_UNTIL: note.merge_until_ms,
        }
        await queue.submit(SetCheckpoints(checkpoints))
        path.unlink()
    except (OSError, ValueError, Refused, Indefinite) as error:
        raise StoreError(f"{path}: cannot complete the restore: {error}") from error
    if note.restored_ms:
        logger.info("restore_completed", erasures_repeated=len(queue.state.erased) - len(known))
