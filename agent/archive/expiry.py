"""Deletes old results, and records in the store what no single agent's coverage can say.

    _archive/RING/_ring/expired.HOUR    all hours up to this one may have been deleted
    _archive/RING/_ring/removed.AGENT   a `Removal`
    _archive/RING/_ring/clock           rewritten to learn the store's time

Each fact is an object of its own, because shard 0 of every region writes them concurrently.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from contextlib import suppress

import msgspec

from agent.archive.objects import (
    HOUR_MS,
    archived_boards,
    board_folder,
    hour_folders,
    hour_name,
    hour_of,
    is_object,
    ring_folder,
)
from agent.backups.bucket import Bucket
from agent.limits import CLOCK_OFF_MS


class Removal(msgspec.Struct):
    """An agent was no longer in the ring at `seen_ms`."""

    seen_ms: int


def expire(bucket: Bucket, ring: str, now_ms: int, keep_ms: int) -> None:
    """Delete the hours that are older than `keep_ms`, also those of agents that no longer exist."""
    folder, clock_key = _folder(ring), f"{_folder(ring)}/clock"
    bucket.write(clock_key, b"\n")
    facts = bucket.objects(folder)
    # An agent whose clock is far ahead must not expire everything.
    store_ms = max((each.written_ms for each in facts.values()), default=0)
    before_ms = min(now_ms, store_ms + CLOCK_OFF_MS) - keep_ms
    boards = archived_boards(bucket, ring)
    hours = sorted(
        (hour_ms, prefix)
        for board in boards
        for hour_ms, prefix in hour_folders(bucket, ring, board)
        if hour_ms + HOUR_MS <= before_ms
    )
    recorded = _expired_hours(facts)
    if hours and (last_ms := hours[-1][0]) > max(recorded, default=-1):
        bucket.write(f"{folder}/expired.{hour_name(last_ms)}", b"\n")
        bucket.delete([*recorded.values()])
    for _, prefix in hours:
        bucket.delete_concurrently([*filter(is_object, bucket.objects(prefix))])
    for board in boards:
        bucket.delete_unfinished(board_folder(ring, board), before_ms)


def expired_until_ms(bucket: Bucket, ring: str) -> int:
    """The end of the newest hour that any agent has deleted; 0 if none has."""
    return max(_expired_hours(bucket.objects(_folder(ring))), default=-HOUR_MS) + HOUR_MS


def record_removals(
    bucket: Bucket, ring: str, removed: Collection[str], active: Collection[str], now_ms: int
) -> None:
    """Record when removed agents were first seen. A restore can make one active again."""
    keys = _removal_keys(bucket, ring)
    bucket.delete([keys[name] for name in active if name in keys])
    for name in {*removed} - keys.keys():
        bucket.write(f"{_folder(ring)}/removed.{name}", msgspec.json.encode(Removal(now_ms)))


def removal_times(bucket: Bucket, ring: str) -> dict[str, int]:
    """By agent, a time at which it had been removed. Corrupt records are omitted."""
    times_ms = {}
    for name, key in _removal_keys(bucket, ring).items():
        with suppress(ValueError):
            times_ms[name] = msgspec.json.decode(b"".join(bucket.read(key)), type=Removal).seen_ms
    return times_ms


def _removal_keys(bucket: Bucket, ring: str) -> dict[str, str]:
    prefix, keys = f"{_folder(ring)}/removed.", bucket.objects(_folder(ring))
    return {key.removeprefix(prefix): key for key in keys if key.startswith(prefix)}


def _expired_hours(keys: Iterable[str]) -> dict[int, str]:
    hours = ((hour_of(key.partition("/_ring/expired.")[2]), key) for key in keys)
    return {hour_ms: key for hour_ms, key in hours if hour_ms is not None}


def _folder(ring: str) -> str:
    return f"{ring_folder(ring)}/_ring"
