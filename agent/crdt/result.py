"""Kept results: one cell for each key, so that a single result can be retracted.

    K key    result        (minus the hybrid time of acceptance, score, [rule, at_ms, data])
    X key    retraction    (1, at_ms, b"")

Of two results with one key, the one accepted first is the greater, so it wins in every region. A
retraction is permanent and applies to every result of its key, including later ones. It carries the
result's time, so that every agent can find the affected windows.
"""

from __future__ import annotations

from typing import NamedTuple

import msgpack

from agent.crdt.cell import Value
from agent.crdt.slot import Kind
from agent.limits import CLOCK_MS_MAX, TIME_MS_MIN

BEST_OF_MAX = 1_000


def sum_rule(best_of: int) -> str:
    """The rule that sums the N highest results, the -N lowest, or with 0 all of them."""
    return f"s{best_of:+}" if best_of else "s"


_BEST_OF = {"h": 0, "l": 0} | {sum_rule(n): n for n in range(-BEST_OF_MAX, BEST_OF_MAX + 1)}


class Said(NamedTuple):
    """The body of a kept result.

    rule: how results add up: "s" (sum), "h" (the highest) or "l" (the lowest).
        "s+N" and "s-N" are the sums of the N highest and the N lowest.
    """

    rule: str
    at_ms: int
    data: bytes

    @property
    def best_of(self) -> int:
        """N or -N if only the best results are summed; otherwise 0."""
        return _BEST_OF[self.rule]


def result_slot(key: bytes) -> bytes:
    """The slot of a kept result."""
    return bytes([Kind.RESULT]) + key


def retraction_slot(key: bytes) -> bytes:
    """The slot of a kept result's retraction."""
    return bytes([Kind.RETRACTION]) + key


def of(hybrid_time: int, score: int, rule: str, at_ms: int, data: bytes) -> Value:
    """The cell of a result that was accepted at a hybrid time."""
    body: bytes = msgpack.packb((rule, at_ms, data))
    return (-hybrid_time, score, body)


def unpack(value: Value) -> Said:
    """Read a result's body; ("s", 0, b"") for one that this version can't read."""
    try:
        rule, at_ms, data = msgpack.unpackb(value[2])
        has_valid_time = type(at_ms) is int and TIME_MS_MIN <= at_ms <= CLOCK_MS_MAX
        if rule in _BEST_OF and has_valid_time and type(data) is bytes:
            return Said(rule, at_ms, data)
    except (ValueError, TypeError, msgpack.UnpackException):
        pass
    return Said("s", 0, b"")


def retraction(at_ms: int) -> Value:
    """The cell value that retracts a result."""
    return (1, at_ms, b"")
