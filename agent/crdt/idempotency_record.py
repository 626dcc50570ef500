"""Idempotency records and compensations: an entry with a key counts once in all regions.

A *record* says that one incarnation counted one key: when, and what it did to which slots, with the
value that each slot had afterwards. It stands in the log before its slots, and an agent that
joins it joins these values as well: it has an increment exactly if it has the record. An agent that
holds two records of one key takes the later effect out again, space by space, with a
*compensation*: a constant, the same from every agent. Any subset of the cells that survives
counts each surviving key once (docs/internals/protocol.md, rules V, O and W).

    F key inc    (hybrid time, at_ms, [content, generation, [[shape, window, amount, after, ms]]])
    V key inc    (amount added, amount subtracted, the duplicates included: see compensation.py)

The body is frozen: tests/golden/.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from hashlib import blake2b
from typing import NamedTuple, TypeAlias

import msgspec

from agent.crdt.cell import Value
from agent.crdt.space import Space, encode_space
from agent.errors import Malformed
from agent.limits import COUNTER_SLOT_MAX, SCORE_MAX

CONTENT_BYTES = 8


class Effect(NamedTuple):
    """The change that an entry made in one window.

    amount: what it added; below zero it went into the `-` slot.
    after, after_ms: the slot's value afterwards.
    """

    shape: bytes
    window: str
    amount: int
    after: int
    after_ms: int


class IdempotencyRecord(NamedTuple):
    """One incarnation counted a key.

    hlc: the hybrid time at which it did; the least (hlc, inc) of a space's records counts there.
    at_ms: the time of the event.
    content: a digest of what the entry said.
    generation: of the board, at that time.
    """

    hlc: int
    at_ms: int
    content: bytes
    generation: int
    effects: tuple[Effect, ...]


EffectParts: TypeAlias = tuple[bytes, str, int, int, int]
RecordParts: TypeAlias = tuple[int, int, bytes, int, tuple[Effect, ...]]

record_of: Callable[[RecordParts], IdempotencyRecord] = partial(tuple.__new__, IdempotencyRecord)
"""From its parts in order, without the cost of a call in Python: for the hot paths."""


_new_hash = blake2b(digest_size=CONTENT_BYTES).copy
_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(tuple[bytes, int, tuple[Effect, ...]]).decode


class Excess(NamedTuple):
    """An effect that another record of its key has in the same space already."""

    space: bytes
    inc: int
    amount: int


def content_of(amount: int, at_ms: int) -> bytes:
    """The digest of an entry's content without its board, member and key."""
    hashed = _new_hash()
    hashed.update(_encode((amount, at_ms)))
    return hashed.digest()


def pack(record: tuple[int, int, bytes, int, Sequence[EffectParts]]) -> Value:
    """The cell of a record."""
    return (record[0], record[1], _encode(record[2:]))


def unpack(value: Value) -> IdempotencyRecord | None:
    """The record in a cell; None for one that this version can't read."""
    try:
        content, generation, effects = _decode(value[2])
    except msgspec.MsgspecError:
        return None
    for _, _, amount, after, after_ms in effects:
        if abs(amount) > SCORE_MAX or not 0 <= after <= COUNTER_SLOT_MAX or after_ms >= 2**63:
            return None  # no correct agent writes it: it counts nothing
    return record_of((value[0], value[1], content, generation, effects))


def space_of(board: str, generation: int, effect: Effect) -> bytes | None:
    """The space of a record's effect; None if it can't be encoded."""
    try:
        return encode_space(Space(board, generation, effect.shape, effect.window))
    except Malformed:
        return None


def excess(
    board: str, one: tuple[int, IdempotencyRecord], others: Iterable[tuple[int, IdempotencyRecord]]
) -> list[Excess]:
    """The effects that count twice between one record and others (by incarnation) of its key.

    Of two records the later one, by (hybrid time, incarnation), gives way in each space that both
    have an effect in. Pair by pair, so that it does not matter which of them met first.
    """
    own = _by_space(board, one)
    effects = []
    for other in others:
        theirs = _by_space(board, other)
        later = max((one[1].hlc, one[0]), (other[1].hlc, other[0]))[1]
        for space in own.keys() & theirs.keys():
            amount = (own if later == one[0] else theirs)[space]
            effects.append(Excess(space, later, amount))
    return sorted(set(effects))


def _by_space(board: str, one: tuple[int, IdempotencyRecord]) -> dict[bytes, int]:
    record = one[1]
    spaces = ((space_of(board, record.generation, effect), effect) for effect in record.effects)
    return {space: effect.amount for space, effect in spaces if space is not None}


def first(records: Iterable[tuple[int, IdempotencyRecord]]) -> IdempotencyRecord:
    """The record of a key that stands: the least (hybrid time, incarnation)."""
    return min(((record.hlc, inc, record) for inc, record in records), key=lambda each: each[:2])[2]


def compensation(amount: int) -> Value:
    """The compensation of an effect."""
    return (max(amount, 0), max(-amount, 0), b"")


def compensated(current: Value | None, amount: int, bucket: int) -> Value | None:
    """The compensation that version 0.2 writes for a duplicate; None if unchanged.

    It ignores a duplicate that is older than one already included. Use `compensation.union`.
    """
    added, subtracted, _ = compensation(amount)
    tag = (bucket % 2**32).to_bytes(4)  # a faulty agent's time may be negative
    if current is None:
        return (added, subtracted, tag)
    if not b"" < current[2] < tag:
        return None
    added, subtracted = added + current[0], subtracted + current[1]
    return (min(added, COUNTER_SLOT_MAX), min(subtracted, COUNTER_SLOT_MAX), tag)
