"""Count-min sketch: estimates how often each member of a stream was counted, in fixed memory.

Cormode, Muthukrishnan: An improved data stream summary: the count-min sketch and its applications
(J. Algorithms 55, 2005). ROWS rows of WIDTH counters; a member has one counter in each row, chosen
by a hash. Every incarnation has a sketch of its own; a member's estimate is the least, over the
rows, of the sum of its counters over all incarnations. Counters are raised conservatively (Estan,
Varghese: New directions in traffic measurement and accounting, SIGCOMM 2002): only as far as the
estimate needs, which lowers the error and leaves a row unwritten where another member's count is
already higher.

With N the weight of the whole stream, over all regions and incarnations:

    estimate >= true count, always
    estimate <= true count + e / WIDTH x N   with probability >= 1 - e**-ROWS for each member

that is, at most 0.133 % of the stream too high for at least 98.1 % of the members. The lower bound
holds because each incarnation's counter is at least what it counted for the member. The upper bound
holds because no counter exceeds that of a plain sketch, and plain sketches add up to the sketch of
the combined stream. With decay (decay.py), both apply to decayed counts, except that shifts lose at
most 2**-15 per incarnation and rounding adds at most 2**-16 per entry.

A row is kept in blocks of BLOCK counters, so that an entry rewrites little. A cell is one block of
one incarnation, under the pseudo-member SKETCH_MEMBER of a window's space:

    slot   S | incarnation | row: 1 byte | block: 1 byte
    value  (sum of the counters, 0, body), with decay (landmark, sum of the counters, body)
    body   | bytes per counter: 1, 2, 4 or 8, the smallest that fits: 1 byte |
           | bitmap of stored counters, counter 0 as the highest bit: 8 bytes |
           | counters, big-endian |

Only nonzero counters are stored, unless there are at least DENSE of them; then all are.

Only the owning incarnation writes a block, and each write increases its sum or its landmark, so the
greatest value is the newest. The encoding is canonical and frozen (tests/golden/). So is
`place_of`, because sketches that hash differently cannot be added.
"""

from __future__ import annotations

from hashlib import blake2b
from struct import Struct
from typing import NamedTuple

from agent.crdt.cell import Value
from agent.crdt.decay import Decay
from agent.crdt.slot import Kind, prefix_of_replica

SKETCH_MEMBER = b"\0"
"""The pseudo-member of a `trend` board's sketch and candidates. No valid name contains NUL."""

ROWS = 4
WIDTH = 2048
BLOCK = 64
DENSE = 48  # with this many nonzero counters, coding the whole block is several times faster
BLOCK_SUM_MAX = 2**62 - 1
"""The greatest sum of one block's counters: it is stored as a signed 64-bit integer."""

_PERSON = b"tallyring.trend1"
_COLUMN_BITS = 11
_HEAD_BYTES = 9
_ALL = 2**BLOCK - 1
_PARTS = tuple(tuple(bytes((row, block)) for block in range(WIDTH // BLOCK)) for row in range(ROWS))
_PACKERS = {
    width: tuple(Struct(f">{count}{letter}") for count in range(BLOCK + 1))
    for width, letter in ((1, "B"), (2, "H"), (4, "I"), (8, "Q"))
}


class Place(NamedTuple):
    """A member's column in each row, and its set of candidates, 0 to 255."""

    columns: tuple[int, int, int, int]
    set: int


class Spot(NamedTuple):
    """The incarnation, row and block that a sketch slot identifies."""

    inc: int
    row: int
    block: int


def place_of(member: bytes) -> Place:
    """A member's place, from a 64-bit BLAKE2b hash of its name.

    Starting at the lowest bit, each row takes 11 bits, and then the set takes 8.
    """
    bits = int.from_bytes(blake2b(member, digest_size=8, person=_PERSON).digest())
    mask = WIDTH - 1
    return Place(
        (
            bits & mask,
            bits >> _COLUMN_BITS & mask,
            bits >> 2 * _COLUMN_BITS & mask,
            bits >> 3 * _COLUMN_BITS & mask,
        ),
        bits >> ROWS * _COLUMN_BITS & 255,
    )


def slot_of(inc: int, row: int, column: int) -> bytes:
    """The slot of the block in which an incarnation keeps a row's column."""
    return prefix_of_replica(Kind.SKETCH, inc) + _PARTS[row][column // BLOCK]


def spot_of(slot: bytes) -> Spot | None:
    """The block that a slot names; None for a slot of another form."""
    if len(slot) != 11 or slot[0] != Kind.SKETCH:
        return None
    spot = Spot(int.from_bytes(slot[1:9]), slot[9], slot[10])
    return spot if spot.row < ROWS and spot.block < WIDTH // BLOCK else None


def value_of(counters: list[int], landmark: int, decay: Decay) -> Value:
    """The value of a block: BLOCK counters at their landmark, one or more set.

    The counters add up to at most BLOCK_SUM_MAX; the body has at most 521 bytes.
    """
    count = sum(counters)
    assert 0 < count <= BLOCK_SUM_MAX, count
    bits_max = max(counters).bit_length()
    width = 1 if bits_max <= 8 else 2 if bits_max <= 16 else 4 if bits_max <= 32 else 8
    if counters.count(0) <= BLOCK - DENSE:
        bits, stored = _ALL, counters
    else:
        bits = int("".join(["1" if counter else "0" for counter in counters]), 2)
        stored = list(filter(None, counters))
    body = bytes((width,)) + bits.to_bytes(8) + _PACKERS[width][len(stored)].pack(*stored)
    return (count, 0, body) if decay.half_life_ms is None else (landmark, count, body)


def landmark_of(value: Value, decay: Decay) -> int:
    """The landmark of a block's counters; 0 without decay."""
    return 0 if decay.half_life_ms is None else value[0]


def counters_of(value: Value | None) -> list[int]:
    """The counters of a block as a new list; all 0 if it is missing or malformed."""
    head = None if value is None else _head(value[2])
    if value is None or head is None:
        return [0] * BLOCK
    width, bits = head
    counters = _PACKERS[width][bits.bit_count()].unpack_from(value[2], _HEAD_BYTES)
    if bits == _ALL:
        return list(counters)
    remaining = iter(counters)
    return [next(remaining) if bit == "1" else 0 for bit in format(bits, "064b")]


def _head(body: bytes) -> tuple[int, int] | None:
    """Return (bytes per counter, bitmap of stored counters); None if the body is malformed."""
    if len(body) < _HEAD_BYTES or body[0] not in _PACKERS:
        return None
    bits = int.from_bytes(body[1:_HEAD_BYTES])
    return (body[0], bits) if len(body) == _HEAD_BYTES + body[0] * bits.bit_count() else None
