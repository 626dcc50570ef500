"""Compensations: the duplicates of one key that one incarnation counted in one window.

    V key inc    (amount added, amount subtracted, body)

    body = newest bucket: 4 bytes | [floor, [[bucket, amount, after, [inc, amount, after]], ...]]

A key can be reused in several record buckets and duplicated in each, and agents find these
duplicates in any order. The body therefore lists them, and `union` combines two values. Every value
is a sum over distinct duplicates, so none subtracts too much.

The part of the amounts that is not listed comes from buckets up to `floor`. That covers the oldest
duplicates once the body is full, and values of older versions: 0.1 writes no body, and 0.2 only the
newest bucket. Both read these values correctly.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from agent.crdt.cell import Value
from agent.limits import BODY_BYTES_MAX, COUNTER_SLOT_MAX

_BUCKETS = 2**32


class Counted(NamedTuple):
    """An entry that an incarnation counted, and its counter slot's value after it."""

    inc: int
    amount: int
    after: int


class Duplicate(NamedTuple):
    """A cancelled entry: its record bucket, its amount, and its counter slot's value after it.

    original: an earlier entry with the same key, which may itself be a duplicate.
    """

    bucket: int
    amount: int
    after: int
    original: Counted | None = None


class Compensation(NamedTuple):
    """A decoded compensation. `unlisted` is (added, subtracted) by duplicates up to `floor`."""

    floor: int
    unlisted: tuple[int, int]
    duplicates: list[Duplicate]


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(tuple[int, list[Duplicate]]).decode


def of_duplicate(bucket: int, amount: int, after: int, original: Counted | None = None) -> Value:
    """The value that cancels one duplicate."""
    bucket %= _BUCKETS  # a faulty agent's time may be negative
    return _pack(Compensation(-1, (0, 0), [Duplicate(bucket, amount, after, original)]))


def union(current: Value, other: Value) -> Value | None:
    """The value that covers the duplicates of both; None if it cancels no more than `current`."""
    both = unpack(current), unpack(other)
    floor = max(each.floor for each in both)
    unlisted = max(
        _sum(each.unlisted, (d for d in each.duplicates if d.bucket <= floor)) for each in both
    )
    listed = {d.bucket: d for each in both for d in each.duplicates if d.bucket > floor}
    value = _pack(Compensation(floor, unlisted, sorted(listed.values())))
    return value if value[:2] > current[:2] else None


def unpack(value: Value) -> Compensation:
    """Decode a value. Without a valid list of duplicates, its whole amount is unlisted."""
    added, subtracted, body = value
    opaque = Compensation(int.from_bytes(body[:4]) if body else _BUCKETS - 1, value[:2], [])
    try:
        floor, duplicates = _decode(body[4:])
    except msgspec.MsgspecError:
        return opaque
    listed = _sum((0, 0), duplicates)
    unlisted = (added - listed[0], subtracted - listed[1])
    buckets = [floor, *(duplicate.bucket for duplicate in duplicates)]
    if min(unlisted) < 0 or min(buckets) < -1 or not 0 <= max(buckets) < _BUCKETS:
        return opaque
    return Compensation(floor, unlisted, duplicates)


def _pack(compensation: Compensation) -> Value:
    floor, unlisted, duplicates = compensation
    newest = duplicates[-1].bucket if duplicates else floor
    while len(body := newest.to_bytes(4) + _encode((floor, duplicates))) > BODY_BYTES_MAX:
        if any(each.original for each in duplicates):  # these matter less than the list itself
            duplicates = [each._replace(original=None) for each in duplicates]
            continue
        oldest, *duplicates = duplicates
        floor, unlisted = oldest.bucket, _sum(unlisted, [oldest])
    added, subtracted = _sum(unlisted, duplicates)
    return (min(added, COUNTER_SLOT_MAX), min(subtracted, COUNTER_SLOT_MAX), body)


def _sum(start: tuple[int, int], duplicates: Iterable[Duplicate]) -> tuple[int, int]:
    added, subtracted = start
    for duplicate in duplicates:
        added += max(duplicate.amount, 0)
        subtracted += max(-duplicate.amount, 0)
    return added, subtracted
