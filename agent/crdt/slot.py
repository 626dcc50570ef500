"""Slots: identify one cell of a member, by a kind and kind-specific fields.

A slot has one of four forms, by its kind:

    one        kind                                   best, latest, generation, ring member, ...
    replica    kind | incarnation: 8 bytes | part     counters, sketches (part: which piece)
    name       kind | name: the rest                  one per agent, actor or key
    key        kind | length: 2 bytes | key | incarnation: 8 bytes       records and compensations

A kind's byte is never reassigned. Integers are big-endian. The encoding is frozen: tests/golden/.
"""

from __future__ import annotations

from enum import IntEnum
from functools import lru_cache

from agent.errors import Malformed
from agent.limits import SLOT_BYTES_MAX


class Kind(IntEnum):
    """The first byte of a slot: the kind of cell. Unknown ones are forwarded."""

    UP = ord("+")  # replica: the increments of one incarnation
    DOWN = ord("-")  # replica: the decrements of one incarnation
    BEST = ord("M")  # one: max-register
    LATEST = ord("L")  # one: LWW-register
    FLAG = ord("C")  # name: causal-length flag of one actor, or a ban
    UNLIKE = ord("u")  # name: a hashed actor withdrew its flag from older buckets
    HLL = ord("H")  # replica: 64 registers; part = segment, 2 bytes
    SKETCH = ord("S")  # replica: a block of a count-min row; part = row 1 byte, block 1 byte
    TOP = ord("T")  # replica: a numbered top-K candidate; part = number, 2 bytes
    RECORD = ord("F")  # key: a keyed entry was counted
    COMPENSATION = ord("V")  # key: a duplicate was cancelled
    RESULT = ord("K")  # name: a kept result, by its key
    RETRACTION = ord("X")  # name: the retraction of a kept result, by its key
    ADJUSTMENT = ord("O")  # one: a correction or an import, which adds to the counters
    OVERLAY = ord("P")  # one: an adjustment of a best or latest register, without a total
    SINCE_CORRECTION = ord("N")  # name: a best or latest entry, by the correction that it follows
    TRANSFER = ord("m")  # replica, of incarnation 0: a record of a merge; see transfer.py
    SLIDING = ord("l")  # name: another slot, whose value only sliding windows read; transfer.py
    GROUP = ord("Q")  # name: a member's group, by grouping
    SEAT = ord("U")  # name: a member's division, by grouping
    DIVISION = ord("Y")  # replica: the division being filled; part = grouping, NUL, tier
    TIER = ord("t")  # name: a member's tier, by grouping
    MOVES = ord("p")  # name: how much of a list was applied to the tiers
    SEATING = ord("s")  # replica: the newest window whose tiers are known; part = grouping
    RECENT_KEYS = ord("J")  # one: the times of a member's last undated, keyed entries with groups
    DEFINITION = ord("D")  # name: a board's definition, by the agent that wrote it
    GENERATION = ord("G")  # one: a board's generation
    AGENT = ord("R")  # one: an agent's status and address
    INCARNATION = ord("I")  # replica: which agent writes as this incarnation
    CLOSE = ord("c")  # name: marks, by agent
    DIGEST = ord("d")
    FROZEN = ord("f")
    COLLECTED = ord("g")
    ACK = ord("a")
    APPLIED = ord("e")
    DELETED = ord("x")  # also a board's range of deleted generations, by the first of them
    OVERRIDE = ord("o")  # name: an operator's override of certification, by version and agent
    CERTIFICATE = ord("Z")  # name: certifies a window's final standings, by version and agent
    SHARDED_OVERRIDE = ord("w")  # name: the two kinds above, for all shards of a sharded ring
    SHARDED_CERTIFICATE = ord("W")
    ERASURE = ord("E")  # one: the tombstone of an erased name


KINDS_OF_ONE = frozenset(
    {
        Kind.BEST,
        Kind.LATEST,
        Kind.ADJUSTMENT,
        Kind.OVERLAY,
        Kind.RECENT_KEYS,
        Kind.GENERATION,
        Kind.AGENT,
        Kind.ERASURE,
    }
)
KINDS_OF_REPLICA = frozenset(
    {
        Kind.UP,
        Kind.DOWN,
        Kind.HLL,
        Kind.SKETCH,
        Kind.TOP,
        Kind.INCARNATION,
        Kind.DIVISION,
        Kind.SEATING,
        Kind.TRANSFER,
    }
)
KINDS_OF_KEY = frozenset({Kind.RECORD, Kind.COMPENSATION})
KINDS_OF_NAME = frozenset(Kind) - KINDS_OF_ONE - KINDS_OF_REPLICA - KINDS_OF_KEY

COUNTER_KINDS = frozenset({Kind.UP, Kind.DOWN})
# Every change to a cell of these kinds updates the member's total: see total.py.
TALLIED_KINDS = COUNTER_KINDS | {
    Kind.COMPENSATION,
    Kind.ADJUSTMENT,
    Kind.FLAG,
    Kind.RESULT,
    Kind.RETRACTION,
    Kind.HLL,
}
# A member's counter slots are adjacent in key order: '+' (2B) to '-' (2D). The byte between them,
# ',' (2C), must never be assigned to a kind, so that a range scan returns only counters.
COUNTER_SLOTS_FROM = bytes([Kind.UP])
COUNTER_SLOTS_BEFORE = bytes([Kind.DOWN + 1])


def slot_of_one(kind: Kind) -> bytes:
    """The slot of a kind that a member has once."""
    assert kind in KINDS_OF_ONE, kind
    return bytes([kind])


@lru_cache(maxsize=512)
def slot_of_replica(kind: Kind, inc: int, part: bytes = b"") -> bytes:
    """The slot that only the incarnation `inc` (0 < inc < 2**63) writes."""
    assert kind in KINDS_OF_REPLICA, kind
    return bytes([kind]) + inc.to_bytes(8) + part


@lru_cache(maxsize=512)
def prefix_of_replica(kind: Kind, inc: int) -> bytes:
    """The common prefix of one incarnation's slots of a kind."""
    return slot_of_replica(kind, inc)


def slot_of_name(kind: Kind, name: str) -> bytes:
    """The slot of an agent, an actor or a key.

    Raises:
        Malformed: the slot would be over its limit.
    """
    assert kind in KINDS_OF_NAME, kind
    slot = bytes([kind]) + name.encode()
    if len(slot) > SLOT_BYTES_MAX:
        raise Malformed(f"name: {len(slot) - 1} bytes, at most {SLOT_BYTES_MAX - 1}")
    return slot


def slot_of_key(kind: Kind, key: bytes, inc: int) -> bytes:
    """The slot of an idempotency key as counted by one incarnation."""
    assert kind in KINDS_OF_KEY, kind
    return prefix_of_key(kind, key) + inc.to_bytes(8)


def is_of_key(slot: bytes) -> bool:
    """Whether a slot is of the form *key*."""
    return len(slot) == 11 + int.from_bytes(slot[1:3])


def key_in(slot: bytes) -> tuple[bytes, int]:
    """The (key, incarnation) in a slot of the form *key*.

    Raises:
        Malformed: the slot is not of that form.
    """
    if not is_of_key(slot):
        raise Malformed(f"slot: {len(slot)} bytes are not of the form of a key")
    return slot[3:-8], int.from_bytes(slot[-8:])


def prefix_of_key(kind: Kind, key: bytes) -> bytes:
    """The prefix of the slots of one key, for all incarnations."""
    return kind.to_bytes() + len(key).to_bytes(2) + key


def incarnation_of(slot: bytes) -> int:
    """The incarnation in a slot of the form *replica*.

    Raises:
        Malformed: the slot is too short to have one.
    """
    if len(slot) < 9:
        raise Malformed(f"slot: {len(slot)} bytes where an incarnation needs 9")
    return int.from_bytes(slot[1:9])


def name_of(slot: bytes) -> str:
    """The name in a slot of the form *name*; undecodable bytes are shown escaped."""
    return slot[1:].decode(errors="backslashreplace")
