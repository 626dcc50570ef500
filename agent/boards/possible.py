"""Bounds of the numbers in cells; impossible values are set aside.

A faulty peer, or one that was made to lie, can send any value, and the greatest wins its cell. So a
value beyond what a correct agent can ever write does not enter its cell: it is *set aside*, in a
cell of its own that nothing counts. It is stored, sent on and compared like any other, and
the right value stays where it is. Each agent decides alike, as only the value is looked at: no
clock, no state. `BOUNDS` has the limits for each kind of cell.

    cell     (space, member, slot)
    aside    (NUL space, member, ? peer NUL incarnation slot)

with the peer that sent it, where that is known, and the incarnation that it is stamped with. The
value is (0, 0, major, minor and body) until an operator has seen to it, then (1, time, nothing).

No board has such a space or the kind `?`, so agents only store and forward the cell.

Rejecting the message instead would block replication. All agents must apply the same bounds, so all
must be upgraded before a bound is raised. The check is no defense against a holder of the ring
secret, who can still write the largest valid value.
"""

from __future__ import annotations

from collections.abc import Callable
from struct import Struct
from typing import NamedTuple

from agent.boards.windows.series import KEYS, RECORD_BUCKET_MS
from agent.boards.windows.spec import name_of_id
from agent.crdt import hybrid_clock
from agent.crdt.adjustment import MARKED, OFFSET_MAX, adjustment_in
from agent.crdt.cell import Key, Row, Value
from agent.crdt.member_status import Status
from agent.crdt.slot import Kind
from agent.crdt.space import BOARDS_SPACE, MARKS_SPACE, decode_space
from agent.crdt.total import NEVER_MS
from agent.crdt.transfer import SLIDING_KINDS
from agent.limits import (
    BODY_BYTES_MAX,
    CLOCK_MS_MAX,
    COUNTER_SLOT_MAX,
    EPOCH_MAX,
    GENERATION_MAX,
    INT64_MAX,
    INT64_MIN,
    SCORE_MAX,
    SLOT_BYTES_MAX,
    SPACE_BYTES_MAX,
    TIME_MS_MIN,
    VERSION_MAX,
)

ASIDE = ord("?")
"""The kind of the cells that hold impossible values. No other kind ever gets this byte."""
ASIDE_PREFIX = b"\0"
"""What the spaces of such cells begin with: no board's name is empty."""

_COUNT_MAX = 2**53  # of what rises by one with each write
_WHOLE = (INT64_MIN, INT64_MAX)
_SCORES = (-SCORE_MAX, SCORE_MAX)
_SLOT = (0, COUNTER_SLOT_MAX)
_COUNTS = (0, _COUNT_MAX)
_TIMES = (TIME_MS_MIN, CLOCK_MS_MAX)
_PAST = (-CLOCK_MS_MAX, -TIME_MS_MIN)
_HYBRID = (hybrid_clock.of_ms(TIME_MS_MIN), hybrid_clock.LATEST)
_POSITIVE = (0, INT64_MAX)
_BOOTS = (0, 2**62 + 2**32)  # agent/store/sqlite.py: never more than 2**62 on the word of others

# By kind: the bounds of major, then of minor.
BOUNDS: dict[Kind, tuple[tuple[int, int], tuple[int, int]]] = {
    Kind.UP: (_SLOT, _TIMES),
    Kind.DOWN: (_SLOT, _TIMES),
    Kind.BEST: (_SCORES, _PAST),
    Kind.LATEST: (_HYBRID, _SCORES),
    Kind.FLAG: (_COUNTS, _WHOLE),  # minor: the end of a ban, which may be never
    Kind.UNLIKE: (_COUNTS, _COUNTS),
    Kind.HLL: (_COUNTS, _POSITIVE),
    Kind.SKETCH: ((-_COUNT_MAX, 2**62), (0, 2**62)),  # a landmark may lie before 1970
    Kind.TOP: (_COUNTS, (-_COUNT_MAX, _COUNT_MAX)),
    Kind.RECORD: (_HYBRID, _TIMES),
    Kind.COMPENSATION: (_SLOT, _SLOT),
    Kind.RESULT: ((-_HYBRID[1], -_HYBRID[0]), _SCORES),
    Kind.RETRACTION: ((0, 1), _TIMES),
    Kind.ADJUSTMENT: ((0, 1), _TIMES),
    Kind.OVERLAY: ((0, 1), _TIMES),
    Kind.SINCE_CORRECTION: (_HYBRID, _SCORES),  # these include the bounds of BEST
    Kind.TRANSFER: (_HYBRID, _SCORES),
    Kind.SLIDING: (_HYBRID, _SCORES),  # and the bounds of the slot that it names
    Kind.GROUP: (_HYBRID, _COUNTS),
    Kind.SEAT: (_PAST, _COUNTS),
    Kind.DIVISION: (_COUNTS, _COUNTS),
    Kind.TIER: (_TIMES, _COUNTS),
    Kind.MOVES: (_COUNTS, _COUNTS),
    Kind.SEATING: (_TIMES, _COUNTS),
    Kind.RECENT_KEYS: (_COUNTS, _COUNTS),
    Kind.DEFINITION: ((0, (GENERATION_MAX + 1 << 32) - 1), _HYBRID),
    Kind.GENERATION: ((0, GENERATION_MAX), _POSITIVE),
    Kind.AGENT: ((0, 2 * EPOCH_MAX), (Status.ACTIVE, Status.REMOVED)),
    Kind.INCARNATION: (_BOOTS, _POSITIVE),
    Kind.CLOSE: (_TIMES, _POSITIVE),
    Kind.ACK: (_TIMES, _POSITIVE),
    Kind.COLLECTED: (_TIMES, _POSITIVE),
    Kind.APPLIED: (_TIMES, _POSITIVE),
    Kind.DELETED: (_TIMES, _POSITIVE),
    Kind.DIGEST: (_COUNTS, _COUNTS),
    Kind.FROZEN: (_COUNTS, _COUNTS),
    Kind.OVERRIDE: (_COUNTS, _TIMES),
    Kind.CERTIFICATE: (_COUNTS, _TIMES),
    Kind.SHARDED_OVERRIDE: (_COUNTS, _TIMES),
    Kind.SHARDED_CERTIFICATE: (_COUNTS, _TIMES),
    Kind.ERASURE: ((0, 2), _TIMES),
}


_NUMBERS = Struct(">qq")  # major and minor, in the body of a cell aside
_LAST_KEYS = (
    f"{CLOCK_MS_MAX // RECORD_BUCKET_MS + 1:010}"  # a bucket of records is named by its number
)


def _mark_is_possible(row: Row) -> bool:
    """Whether a mark names a window of its own series that an agent can have seen the end of."""
    if row.space != MARKS_SPACE:
        return True  # an agent's confirmation of an erasure, or deleted generations
    series, window = decode_space(row.member), row.body.decode(errors="replace")
    if series is None or name_of_id(window) != series.window:
        return False
    end = f"{KEYS.name}:{_LAST_KEYS}" if series.window == KEYS.name else f"{series.window}:2094"
    return window == series.window or window < end


def _adjustment_is_possible(row: Row) -> bool:
    if row.space == BOARDS_SPACE:
        return row.value == MARKED
    adjustment = adjustment_in(row.value)
    return (
        adjustment is not None
        and len(row.slot) == 1
        and abs(adjustment.score) <= SCORE_MAX
        and abs(adjustment.offset) <= OFFSET_MAX
        and (adjustment.reached_ms == NEVER_MS or _TIMES[0] <= adjustment.reached_ms <= _TIMES[1])
    )


def _sliding_is_possible(row: Row) -> bool:
    slot = row.slot[1:]
    return bool(slot) and slot[0] in SLIDING_KINDS and is_possible(row._replace(slot=slot))


# What the bounds of both numbers do not say, of kinds that are rare.
_CHECKS: dict[Kind, Callable[[Row], bool]] = {
    Kind.ADJUSTMENT: _adjustment_is_possible,
    Kind.OVERLAY: _adjustment_is_possible,
    Kind.SLIDING: _sliding_is_possible,
    Kind.CLOSE: _mark_is_possible,
    Kind.ACK: _mark_is_possible,
    Kind.COLLECTED: _mark_is_possible,
    Kind.APPLIED: _mark_is_possible,
    Kind.DELETED: _mark_is_possible,
    Kind.DEFINITION: lambda row: row.major & 2**32 - 1 <= VERSION_MAX,
    Kind.INCARNATION: lambda row: len(row.slot) != 9 or row.slot[1] < 128,  # 63 bits, as stored
    Kind.AGENT: lambda row: row.major <= EPOCH_MAX or row.minor == Status.REMOVED,
    **dict.fromkeys(
        (Kind.OVERRIDE, Kind.CERTIFICATE, Kind.SHARDED_OVERRIDE, Kind.SHARDED_CERTIFICATE),
        lambda row: int.from_bytes(row.slot[1:5]) <= VERSION_MAX,
    ),
}

# By the first byte of a slot, for the hot path.
_FLAT = tuple(
    (*BOUNDS[Kind(byte)][0], *BOUNDS[Kind(byte)][1], _CHECKS.get(Kind(byte)))
    if byte in BOUNDS
    else None
    for byte in range(256)
)


def is_possible(row: Row) -> bool:
    """Whether a correct agent can have written a row. Unknown kinds may hold anything."""
    bounds = _FLAT[row[2][0]]
    if bounds is None:
        return True
    major, minor = row[3], row[4]
    if not (bounds[0] <= major <= bounds[1] and bounds[2] <= minor <= bounds[3]):
        return False
    check = bounds[4]
    return check is None or check(row)


class Aside(NamedTuple):
    """An impossible value, in the row in which it came.

    peer: who has sent it; empty where that is not known.
    dismissed: whether an operator has seen to it; then its numbers and its body are gone.
    """

    peer: str
    row: Row
    dismissed: bool = False


def set_aside(row: Row, peer: str) -> tuple[Key, Value]:
    """The cell that keeps an impossible value which a peer has sent."""
    slot = bytes([ASIDE]) + peer.encode() + b"\0" + row.inc.to_bytes(8) + row.slot
    space = ASIDE_PREFIX + row.space
    body = _NUMBERS.pack(row.major, row.minor) + row.body
    key = (space[:SPACE_BYTES_MAX], row.member, slot[:SLOT_BYTES_MAX])
    return key, (0, 0, body[:BODY_BYTES_MAX])


def dismissed(at_ms: int) -> Value:
    """The value of such a cell once an operator has dismissed it."""
    return (1, at_ms, b"")


def aside_in(row: Row) -> Aside | None:
    """What a cell keeps that was set aside; None for any other cell."""
    peer, _, rest = row.slot[1:].partition(b"\0")
    if row.slot[0] != ASIDE or len(rest) < 9:
        return None
    sender, inc = peer.decode(errors="replace"), int.from_bytes(rest[:8])
    row_then = Row(row.space[1:], row.member, rest[8:], 0, 0, b"", inc, 0)
    if row.major or len(row.body) < _NUMBERS.size:
        return Aside(sender, row_then, dismissed=True)
    major, minor = _NUMBERS.unpack_from(row.body)
    return Aside(
        sender, row_then._replace(major=major, minor=minor, body=row.body[_NUMBERS.size :])
    )
