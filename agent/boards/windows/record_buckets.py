"""Idempotency records of a board: in which spaces they stand, and what they counted."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import NamedTuple

from agent.boards.windows.series import KEYS, RECORD_BUCKET_MS
from agent.crdt import idempotency_record
from agent.crdt.cell import Row, SlotGroup, Value
from agent.crdt.idempotency_record import IdempotencyRecord
from agent.crdt.slot import key_in
from agent.crdt.space import NO_SHAPE, Space, decode_space, encode_space
from agent.errors import Malformed
from agent.limits import CLOCK_MS_MAX

# Of so many generations of a board in a row the records stand together: a board that is reset each
# day gets there after 179 years. Frozen: all agents of a ring go by it.
KEYS_GENERATIONS = 2**16
# How far a retry's `at` may move across a bucket boundary. With more, one record could match both
# neighbouring buckets, and separate uses of a key would cancel each other through it.
RETRY_DRIFT_MS = RECORD_BUCKET_MS // 2
UNDATED_LOOKBACK_MS = 3_600_000


def keys_generation(generation: int) -> int:
    """The generation in whose spaces a board's records stand while it is in this one.

    A key outlives a reset, so many generations share one. A reset that is to open keys begins the
    next of these (agent/boards/definition_changes.py). It follows from the number alone, so two
    records that count in the same windows find each other, whatever their writers had heard of by
    then.
    """
    return generation - generation % KEYS_GENERATIONS


@lru_cache(1024)
def keys_series(board: str, generation: int) -> bytes:
    """The member under which the marks of a board's records stand."""
    return encode_space(Space(board, keys_generation(generation), NO_SHAPE, KEYS.name))


def keys_space(board: str, at_ms: int, generation: int) -> bytes:
    """The space of a board's records of entries of a time, not before 1970."""
    window = KEYS.at(at_ms)
    assert window is not None
    return encode_space(Space(board, keys_generation(generation), NO_SHAPE, window.id))


@lru_cache(4096)
def spaces_near(board: str, bucket: int, generation: int) -> tuple[bytes, ...]:
    """The spaces of records of a bucket, then of its neighbours."""
    times = ((bucket + near) * RECORD_BUCKET_MS for near in (0, -1, 1))
    return tuple(keys_space(board, ms, generation) for ms in times if KEYS.at(ms) is not None)


@lru_cache(256)
def spaces_between(board: str, first: int, last: int, generation: int) -> tuple[bytes, ...]:
    """The spaces of records of the buckets from `first` to `last`."""
    times = (bucket * RECORD_BUCKET_MS for bucket in range(first, last + 1))
    return tuple(keys_space(board, ms, generation) for ms in times if KEYS.at(ms) is not None)


def undated_groups(record: Row, span_ms: int, now_ms: int) -> list[SlotGroup]:
    """Where to look for duplicates of a received undated record, besides its own bucket.

    Searching a week of buckets for every record would be too slow, and is not needed: the writer
    of the later of two duplicates receives the earlier one afterwards, and replicates the
    compensation. So the search extends forward to the present, but only briefly backward.
    """
    if (space := decode_space(record.space)) is None:
        return []
    first = (record.minor - min(span_ms, UNDATED_LOOKBACK_MS)) // RECORD_BUCKET_MS
    last = min(record.minor + span_ms, now_ms + RECORD_BUCKET_MS) // RECORD_BUCKET_MS
    spaces = spaces_between(space.board, first, last, space.generation)
    return [(each, record.member, record.slot[:-8]) for each in spaces if each != record.space]


def duplicate_groups(record: Row) -> tuple[SlotGroup, SlotGroup]:
    """Where duplicates of a record may be: in its own bucket and in the nearer neighbour."""
    space, member, prefix = record[0], record[1], record[2][:-8]
    neighbour = _nearer_space(space, record.minor // RETRY_DRIFT_MS)
    return (space, member, prefix), (neighbour, member, prefix)


@lru_cache(4096)
def _nearer_space(space: bytes, half_bucket: int) -> bytes:
    """The bucket that borders on one half of a bucket; `space` itself if there is none."""
    at_ms = (half_bucket + (1 if half_bucket % 2 else -1)) * RETRY_DRIFT_MS
    decoded = decode_space(space)
    if decoded is None or not 0 <= at_ms <= CLOCK_MS_MAX:
        return space
    return keys_space(decoded.board, at_ms, decoded.generation)


def is_redated(one: IdempotencyRecord, other: IdempotencyRecord) -> bool:
    """Whether records in adjacent buckets are one entry, retried with a slightly different `at`."""
    amounts = {effect.amount for effect in one.effects + other.effects}
    return len(amounts) == 1 and abs(one.at_ms - other.at_ms) <= RETRY_DRIFT_MS


class Keyed(NamedTuple):
    """A key that was counted for a member, by one incarnation.

    amount: what it added in the window that is explained. voided: whether it was taken out again
        there, as another one counted the same key earlier.
    """

    key: str
    at_ms: int
    inc: int
    amount: int
    voided: bool


def key_and_incarnation(slot: bytes) -> tuple[str | None, int | None]:
    """The key and the incarnation in a record's or a compensation's slot.

    (None, None) for other slots.
    """
    try:
        key, inc = key_in(slot)
    except Malformed:
        return None, None
    return key.decode(errors="backslashreplace"), inc


def keyed_of(
    space: bytes,
    board: str,
    records: Iterable[tuple[bytes, Value]],
    compensations: Iterable[bytes],
    amount: Callable[[int], int],
) -> list[Keyed]:
    """The keys that were counted in one window.

    Args:
        records: cells of the member's records. compensations: the slots of its compensations in the
            window. amount: what an entry added, from the number in its record.
    """
    taken_out = {key_and_incarnation(slot) for slot in compensations}
    keys = []
    for slot, value in records:
        record, (key, inc) = idempotency_record.unpack(value), key_and_incarnation(slot)
        if record is None or key is None or inc is None:
            continue
        for effect in record.effects:
            if idempotency_record.space_of(board, record.generation, effect) == space:
                voided = (key, inc) in taken_out
                keys.append(Keyed(key, record.at_ms, inc, amount(effect.amount), voided))
    return sorted(keys, key=lambda keyed: (keyed.at_ms, keyed.key, keyed.inc))
