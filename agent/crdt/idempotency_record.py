"""Idempotency records and compensations: an entry with a key counts once in all regions.

A *record* states that one incarnation counted one key: when, which slots it changed, and their
resulting values. It precedes its slots in the log, and merging it also merges those values, so an
agent has an increment if and only if it has the record. Any agent that holds two records of one key
cancels the later effect in each space with a *compensation*, for which every agent computes the
same amount. Any surviving subset of the cells counts each surviving key once (see "Idempotency" in
docs/internals/protocol.md).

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
from agent.limits import COUNTER_SLOT_MAX, KEY_RETENTION_MS_MAX, SCORE_MAX

CONTENT_BYTES = 8
# In MessagePack: an array of three fields, and the length of the first one, `content`.
_UNDATED_HEAD = bytes([0x93, 0xC4, CONTENT_BYTES + 4])


class Effect(NamedTuple):
    """The change that an entry made in one window.

    amount: the score change; a negative one is counted in the `-` slot.
    after, after_ms: the slot's value afterwards.
    """

    shape: bytes
    window: str
    amount: int
    after: int
    after_ms: int


class IdempotencyRecord(NamedTuple):
    """Records that one incarnation counted a key.

    hlc: the hybrid time of counting. In each space, the record with the least (hlc, inc) wins.
    at_ms: the time of the event.
    content: a digest of the entry's amount and time. If the entry was `undated`, four more bytes
        hold the board's `key_retention` in ms: see `undated_span_ms`.
    generation: the board's generation when the entry was counted.
    """

    hlc: int
    at_ms: int
    content: bytes
    generation: int
    effects: tuple[Effect, ...]


EffectParts: TypeAlias = tuple[bytes, str, int, int, int]
RecordParts: TypeAlias = tuple[int, int, bytes, int, tuple[Effect, ...]]

record_of: Callable[[RecordParts], IdempotencyRecord] = partial(tuple.__new__, IdempotencyRecord)
"""Build a record from a tuple of its fields. Avoids a Python-level call on hot paths."""


_new_hash = blake2b(digest_size=CONTENT_BYTES).copy
_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(tuple[bytes, int, tuple[Effect, ...]]).decode


class Excess(NamedTuple):
    """A duplicate effect: an earlier record of the same key already counts in this space."""

    space: bytes
    inc: int
    amount: int


def content_of(amount: int, at_ms: int) -> bytes:
    """The digest of an entry's content without its board, member and key."""
    hashed = _new_hash()
    hashed.update(_encode((amount, at_ms)))
    return hashed.digest()


def undated(content: bytes, retention_ms: int) -> bytes:
    """The `content` of an entry whose retries may have any time within `retention_ms`."""
    return content + retention_ms.to_bytes(4)


def undated_span_ms(body: bytes) -> int:
    """How far apart the times of duplicates of a record may be; 0 if its entry had its own time.

    It is stored in the record, so that all agents find the same duplicates under any definition.
    """
    if not body.startswith(_UNDATED_HEAD):
        return 0
    start = len(_UNDATED_HEAD) + CONTENT_BYTES
    return min(int.from_bytes(body[start : start + 4]), KEY_RETENTION_MS_MAX)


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
            return None  # only a faulty agent writes such a record, so it is ignored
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
    """The duplicate effects between one (incarnation, record) and others of the same key.

    The later of two records, by (hybrid time, incarnation), loses in every space that both affect.
    Records are compared pairwise, so the order in which they arrive does not matter.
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
    """The winning record of a key: the one with the least (hybrid time, incarnation)."""
    return min(((record.hlc, inc, record) for inc, record in records), key=lambda each: each[:2])[2]


def compensation(amount: int) -> Value:
    """The compensation of an effect."""
    return (max(amount, 0), max(-amount, 0), b"")
