"""Decides which backups a restored agent merges, and which it must report as skipped."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import NamedTuple

from agent.backups.bucket import Bucket
from agent.backups.catalog import Lineage, Scheduled, ShardBackup
from agent.backups.lineage import History, is_related, related_parts
from agent.replica.exchange import vv_join
from agent.shards import ShardId

IMPORT = "'tallyring import --quarantine' can add its writes"


class Step(NamedTuple):
    """A part with writes that a shard lacks.

    reason: why it cannot be merged; empty if it can.
    is_abandoned: its writes were discarded on purpose, so they are not missing.
    """

    part: ShardBackup
    reason: str
    is_abandoned: bool


def lacking_parts(history: History, backup: Scheduled) -> list[ShardBackup]:
    """The agents' newest parts that may have writes which a backup lacks, newest first."""
    others = (part for part in history.newest_parts() if part not in backup.parts)
    return [part for part in others if not history.includes(backup, Scheduled((part,)))]


def lacks_own_region(history: History, backup: Scheduled) -> bool:
    """Whether another agent of its region has further writes, which only a merge can restore."""
    parts = (it for it in lacking_parts(history, backup) if it.region == backup.region)
    return any(own.agent != it.agent for it in parts for own in related_parts(backup, it))


def age_problem(history: History, part: ShardBackup, keep_ms: int) -> str:
    """Why a backup is too old to merge, if so: the record of a restore may have expired.

    A region that still backs up deletes its old backups, so there an old date means a wrong clock.
    """
    date_ms = max(
        [part.latest_ms, *(it.taken_ms for it in history.backups if it.region == part.region)]
    )
    if any(date_ms < newest.taken_ms - keep_ms for newest in history.backups[-1:]):
        return f"it is more than backup.keep older than the newest backup; {IMPORT}"
    return ""


def plan_merges(
    bucket: Bucket,
    history: History,
    own: ShardBackup,
    *,
    lineage: Callable[[], Lineage],
    was_removed: Callable[[str], bool],
    keep_ms: int,
) -> Iterator[Step]:
    """The steps for a shard that would back up as `own`. Finish each before taking the next.

    A backup with fewer shards is merged, because a split of it gives this shard.

    Args:
        lineage: returns that of the shard, which each merge extends.
    """
    left_behind = history.database_abandoned_by(own, lineage())
    for part in history.newest_parts(with_abandoned=True):
        if part.shard not in ShardId(own.shard, own.shards).relatives(part.shards):
            continue
        current, restore = lineage(), history.abandoned_by(Scheduled((part,)))
        if left_behind:
            reason = f"this agent has writes that a restore discarded: {left_behind}"
        elif restore:
            reason = f"it is abandoned: {restore}"
        elif part.shards > own.shards:
            reason = f"it was taken with ring.shards = {part.shards}; split this region to merge it"
        elif was_removed(part.agent):
            reason = f"agent {part.agent} was removed from the ring; {IMPORT}"
        elif not is_related(bucket, part, current):
            reason = "it belongs to an earlier ring of this name"
        else:
            reason = age_problem(history, part, keep_ms)
        # Rows that were only received are worth a merge. They need no alarm, which could never end.
        if not _is_covered(history.lineage(part), current, rows=not reason):
            yield Step(part, reason, is_abandoned=bool(restore) and not left_behind)


def _is_covered(stored: Lineage | None, own: Lineage, *, rows: bool) -> bool:
    """Whether a shard has a part's writes and, with `rows`, those that the part only received."""
    return (
        stored is not None
        and stored.is_within(own.writes)
        and not (rows and vv_join(own.writes, stored.received) != own.writes)
    )
