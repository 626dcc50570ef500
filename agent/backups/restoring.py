"""The steps of a restore that `tallyring restore` and an empty agent share."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial, reduce
from pathlib import Path

import msgspec

from agent.backups.bucket import Bucket
from agent.backups.catalog import Scheduled, choose, select
from agent.backups.erasure_list import ErasureList
from agent.backups.lineage import History
from agent.backups.timelines import Decision, Restore, write_restore
from agent.config import Config
from agent.entry import rfc3339
from agent.errors import StoreError
from agent.limits import TIME_MS_MAX
from agent.replica.exchange import VersionVector, vv_join
from agent.shards import ShardId, ring_name
from agent.store.backup import RESTORE_NOTE, Adopted, adopt
from agent.store.backup_format import Progress
from agent.store.identity import identity_of
from agent.store.lock import DATABASE, sync_file, sync_folder

GAP_WARNING_MS = 60_000


class RestoreNote(msgspec.Struct, frozen=True):
    """What a restored agent applies at its next start (agent/startup/restored.py).

    restored_ms: 0 if the data comes from a peer instead of a backup.
    merge_until_ms: merge each agent's newest backup up to this time (merging.py); 0 merges none.
    """

    restored_ms: int
    erasures: ErasureList
    merge_until_ms: int = 0


def source_region(config: Config, backups: Sequence[Scheduled]) -> str:
    """The agent's own region, unless it has no backup, or only another has one since a split."""
    shards = {each.region: len(each.parts) for each in backups}
    region, count = config.agent.region, config.ring.shards
    if shards.get(region, 0) >= count:
        return region
    fitting = [each.region for each in backups if shards[each.region] == count]
    return (fitting or [*shards] or [region])[-1]


def choose_backup(
    bucket: Bucket,
    keys: Collection[str],
    ring: str,
    region: str,
    at_ms: int | None,
    warn: Callable[[str], object],
) -> Scheduled:
    """The backup of a region for a time, or its latest one that is not abandoned.

    Raises:
        StoreError: there is none, or only another region's restore has abandoned the latest. That
            restore may have been meant for one agent, so the operator must choose.
    """
    history = History(bucket, keys)
    backups = select(bucket.url, history.around(at_ms), ring, region)
    newest = choose(bucket.url, backups, at_ms)[region]
    for warning in history.chains.check_access(TIME_MS_MAX if at_ms is None else at_ms):
        warn(warning)
    if at_ms is not None and history.chains.all and newest.scheduled_ms < at_ms - GAP_WARNING_MS:
        warn(f"not every shard has an upload between {rfc3339(newest.scheduled_ms)} and that time")
    if at_ms is not None:
        return choose_for_time(history, backups, newest, at_ms, warn)
    if (restore := history.abandoned_by(newest)) is None:
        return newest
    problem = f"the backup of {rfc3339(newest.taken_ms)} is abandoned: {restore}"
    kept = history.newest_kept(backups)
    if kept is None or restore.region != region:
        earlier = f"{rfc3339(kept.taken_ms)} or " if kept else ""
        raise StoreError(
            f"{bucket.url}: {problem}; to discard its writes, restore {earlier}with --region"
            f" {restore.region}; to keep them, give its time"
        )
    warn(f"{problem}; using the backup of {rfc3339(kept.taken_ms)}")
    return kept


def choose_for_time(
    history: History,
    backups: Sequence[Scheduled],
    newest: Scheduled,
    at_ms: int,
    warn: Callable[[str], object],
) -> Scheduled:
    """The newest backup up to a time, unless its region's own restore had abandoned it by then."""
    earlier_restore = history.abandoned_before(newest, at_ms)
    if (restore := earlier_restore or history.abandoned_by(newest)) is None:
        return newest
    problem = f"the backup of {rfc3339(newest.taken_ms)} is abandoned: {restore}"
    if earlier_restore and restore.region == newest.region:
        kept = history.at(at_ms).newest_kept(it for it in backups if it.taken_ms <= at_ms)
        if kept is not None:
            warn(f"{problem}; using the backup of {rfc3339(kept.taken_ms)}")
            return kept
    warn(f"{problem}; restoring it brings the discarded writes back")
    return newest


def restore_shard(config: Config, file: Path, note: RestoreNote, progress: Progress) -> Adopted:
    """Make a shard's database from a backup file. The caller holds the folder's lock."""
    folder = config.agent.data_dir
    is_new = not (folder / RESTORE_NOTE).exists()
    try:
        write_note(folder, note)  # first, so that the database never starts without it
        identity_above = partial(identity_of, config, note.restored_ms)
        return adopt(file, folder / DATABASE, identity_above, progress)
    except StoreError:
        if is_new:
            with suppress(OSError):
                (folder / RESTORE_NOTE).unlink()
        raise


def write_note(folder: Path, note: RestoreNote) -> None:
    """Durably replace the note in a data directory. Raises StoreError."""
    path = folder / RESTORE_NOTE
    draft = path.with_suffix(".new")
    try:
        with draft.open("wb") as output:
            output.write(msgspec.msgpack.encode(note))
            output.flush()
            sync_file(output.fileno())
        draft.replace(path)
        sync_folder(folder)
    except OSError as error:
        with suppress(OSError):
            draft.unlink()
        raise StoreError(f"{path}: cannot be written: {error.strerror}") from error


def record_restore(
    config: Config, restored_ms: int, base_ms: int, until_ms: int, vectors: Sequence[VersionVector]
) -> None:
    """Record at `backup.to` that this agent's shards went back to `until_ms`. Raises StoreError.

    Args:
        base_ms: the scheduled time of the restored backup.
        vectors: the version vectors of its parts; empty if an older version did not store them.
    """
    bucket, ring = Bucket(config.backup.to), ring_name(config.ring.name)
    history, shards = History(bucket, bucket.objects(ring)), config.ring.shards
    until_ms = min(until_ms, restored_ms - 1)
    others = map(history.lineage, history.at(until_ms).newest_parts())
    kept = reduce(vv_join, [{}, *vectors, *(each.writes for each in others if each)])
    served = [ShardId(shard, shards) for shard in config.served]
    started_ms = history.started_ms(config.name, served)
    decision = Decision(shards, tuple(config.served), until_ms, dict(kept), started_ms)
    restore = Restore(ring, config.agent.region, restored_ms, min(base_ms, until_ms), config.name)
    write_restore(bucket, restore, decision if vectors else None)
