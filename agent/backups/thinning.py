"""Decides which of a region's backups to delete. Agents that do so concurrently agree."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from agent.backups.bucket import Bucket
from agent.backups.catalog import (
    LIST_KEY,
    complete_backups,
    finished_parts,
    part_of,
    read_manifest,
)
from agent.backups.kept_times import ALL_MS, kept_times
from agent.backups.object_store import Stored
from agent.backups.timelines import restores_in


def expired_keys(keys: Collection[str], now_ms: int, keep_ms: int) -> list[str]:
    """The databases and manifests to delete, manifests first.

    A partial backup may still be completed if it is recent or the newest, and no complete one is
    newer.
    """
    scheduled_ms = {key: part.scheduled_ms for key in keys if (part := part_of(key))}
    times_ms = {each.scheduled_ms for each in complete_backups(keys) if each.scheduled_ms <= now_ms}
    kept = kept_times(times_ms, now_ms, keep_ms) if times_ms else set()
    pending_ms = max([min(now_ms - ALL_MS, max(scheduled_ms.values(), default=0)), *times_ms])
    expired = (key for key, ms in scheduled_ms.items() if ms < pending_ms and ms not in kept)
    return sorted(expired, key=lambda key: (not key.endswith(".json"), key))


def thin(bucket: Bucket, prefix: str, now_ms: int, keep_ms: int) -> None:
    """Delete a region's expired backups, the lists that only they used, and older restores."""
    objects = bucket.objects(prefix)
    # An agent whose clock is far ahead must not expire everything.
    now_ms = min(now_ms, max((each.written_ms for each in objects.values()), default=0))
    bucket.delete(expired_keys(objects, now_ms, keep_ms))
    bucket.delete(_unused_lists(bucket, bucket.objects(prefix), now_ms - keep_ms))
    if backups := complete_backups(objects):
        before_ms = min(now_ms - keep_ms, backups[0].taken_ms)
        for restore in restores_in(objects):
            if restore.restored_ms < before_ms:
                bucket.delete([restore.key, *restore.decision_keys(objects)])
    bucket.delete_unfinished(prefix, now_ms - keep_ms)


def _unused_lists(bucket: Bucket, objects: Mapping[str, Stored], before_ms: int) -> list[str]:
    """A newer list may belong to a manifest that another agent has yet to write."""
    unused = {
        key
        for key, stored in objects.items()
        if LIST_KEY.fullmatch(key) and stored.written_ms < before_ms
    }
    for part in reversed(finished_parts(objects)):
        if unused and part.shard == 0:
            unused -= {part.list_key(each) for each in read_manifest(bucket, part).lists}
    return sorted(unused)
