"""Heavy hitters: track the most frequently counted members in fixed memory.

A sketch (sketch.py) estimates a member's count but cannot list the members. Each incarnation
therefore keeps SETS x WAYS numbered candidates, like a set-associative cache. A member hashes to
one set, and enters it if a way is free or it outweighs the lightest candidate there. Readers
combine the candidates of all incarnations and estimate each from all sketches. This finds the
heaviest members, because a member's share of the whole stream is at most its share of some
incarnation's stream, where it is a candidate.

A set holds only WAYS members and evicts its lightest, so some heavy members are missed as their
number approaches the number of candidates. With a Poisson distribution of members over sets, an
incarnation misses 1 in 8,000 of its 500 heaviest members, and under 1% of its 1,000 heaviest.

    slot   T | incarnation | candidate number: 2 bytes
    value  (version, weight, member)

The weight is the base-2 logarithm of the incarnation's own estimate, in units of 2**-16. With
decay, the estimate is first scaled to time 0. All estimates decay at the same rate, so weights
written at different times remain comparable. A weight is rewritten only after growing by REFRESH,
which is 16 times per doubling. Only the owning incarnation writes a candidate, and each write
increments the version, so the greatest value is the newest. A way with an empty member is free.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import log2

from agent.crdt.cell import Value
from agent.crdt.decay import FRACTION_BITS, Decay
from agent.crdt.slot import Kind, prefix_of_replica

SETS = 256
WAYS = 8
REFRESH = 2**12
"""How far a candidate's stored weight may lag: a sixteenth of a doubling, or 4.4%."""

_UNIT = 2**16  # the weight difference of one doubling
_PARTS = tuple(number.to_bytes(2) for number in range(SETS * WAYS))


def slots_of(inc: int, number: int) -> tuple[bytes, ...]:
    """The slots of an incarnation's candidates of one set, 0 to SETS - 1."""
    prefix, first = prefix_of_replica(Kind.TOP, inc), number * WAYS
    return tuple(prefix + part for part in _PARTS[first : first + WAYS])


def weight_of(count: int, landmark: int, decay: Decay) -> int:
    """A member's weight, given the incarnation's own estimate `count` > 0 at a landmark."""
    weight = round(log2(count) * _UNIT)
    if decay.half_life_ms is None:
        return weight
    return weight + (landmark - FRACTION_BITS) * _UNIT


def offer(ways: Sequence[Value | None], member: bytes, weight: int) -> tuple[int, Value] | None:
    """Return (way, new value) after a member was counted; None if nothing changes."""
    for way, value in enumerate(ways):
        if value is not None and value[2] == member:
            return (way, (value[0] + 1, weight, member)) if weight >= value[1] + REFRESH else None
    way = min(range(len(ways)), key=lambda number: _rank(ways[number]))
    lightest = ways[way]
    if lightest is None:
        return way, (1, weight, member)
    if lightest[2] and lightest[1] >= weight:
        return None
    return way, (lightest[0] + 1, weight, member)


def _rank(value: Value | None) -> tuple[bool, int]:
    """The eviction order: free ways first, then the lightest."""
    return (False, 0) if value is None or not value[2] else (True, value[1])


def vacated(value: Value) -> Value:
    """A candidate's cell after its member was erased: free, and without the name."""
    return (value[0] + 1, 0, b"")
