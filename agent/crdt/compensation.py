"""Compensations: the duplicates of one key that one incarnation counted in one window.

    V key inc    (amount added, amount subtracted, body)

    body = newest bucket: 4 bytes | [floor, [[bucket, amount, after, [inc, amount, after]], ...]]

A key can be reused in several record buckets and duplicated in each, and agents find these
duplicates in any order. The body therefore lists them, and `union` combines two values. Every value
is a sum over distinct duplicates, so none subtracts too much.

The part of the amounts that is not listed comes from buckets up to `floor`. That covers the oldest
duplicates once the body is full, and values of older versions: 0.1 writes no body, and 0.2 only the
newest bucket. Both read these values correctly.

Discounts need each duplicate's position, so whatever a full body drops moves to an archive cell.
It subtracts nothing, and its slot has the key and a number that cannot be an incarnation:

    V key 2**63+hash    (0, 0, whether it names the original: 4 bytes | [inc, duplicate])
"""

from __future__ import annotations

from collections.abc import Iterable
from hashlib import blake2b
from typing import NamedTuple

import msgspec

from agent.crdt.cell import Value
from agent.crdt.slot import key_in
from agent.limits import BODY_BYTES_MAX, COUNTER_SLOT_MAX

_BUCKETS = 2**32
_ARCHIVE = 2**63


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
_decode_archived = msgspec.msgpack.Decoder(tuple[int, Duplicate]).decode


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


def archive_cells(slot: bytes, merged: Value, *parts: Value) -> list[tuple[bytes, Value]]:
    """The cells for the duplicates of `parts` that their union had no room to list in full."""
    inc, listed, unpacked = key_in(slot)[1], unpack(merged).duplicates, [*map(unpack, parts)]
    floor, cells = max(part.floor for part in unpacked), []
    for duplicate in (each for part in unpacked for each in part.duplicates):
        if duplicate.bucket > floor and duplicate not in listed:
            digest = blake2b(_encode((inc, duplicate.bucket)), digest_size=8).digest()
            body = (duplicate.original is not None).to_bytes(4) + _encode((inc, duplicate))
            cells.append(
                (slot[:-8] + (_ARCHIVE | int.from_bytes(digest)).to_bytes(8), (0, 0, body))
            )
    return cells


def is_archive(slot: bytes) -> bool:
    """Whether the slot of a compensation is that of an archive cell."""
    return int.from_bytes(slot[-8:]) >= _ARCHIVE


def unpack_archived(value: Value) -> tuple[int, Duplicate] | None:
    """The incarnation and the duplicate in an archive cell; None if it is invalid."""
    try:
        return _decode_archived(value[2][4:])
    except msgspec.MsgspecError:
        return None


def restored(packed: Compensation, archived: Iterable[Duplicate]) -> Compensation:
    """List archived duplicates again, as far as the compensation cancels them."""
    floor, unlisted, duplicates = packed
    listed = {duplicate.bucket: duplicate for duplicate in duplicates}
    for duplicate in archived:
        if duplicate.bucket not in listed:
            added, subtracted = _sum((0, 0), [duplicate])
            if duplicate.bucket <= floor and added <= unlisted[0] and subtracted <= unlisted[1]:
                unlisted = unlisted[0] - added, unlisted[1] - subtracted
                listed[duplicate.bucket] = duplicate
        elif duplicate.original is not None:
            listed[duplicate.bucket] = duplicate
    return Compensation(floor, unlisted, [*listed.values()])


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
