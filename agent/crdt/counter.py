"""G-Counter and PN-Counter: a vector with a `+` and a `-` slot per replica, which only grow.

Shapiro, Preguica, Baquero, Zawirski: A comprehensive study of CRDTs (INRIA RR-7506, 2011),
specifications 6 and 7. A G-Counter is a PN-Counter that is never decremented. A replica is an
incarnation of an agent, and only it writes its slots, so the greater value of a slot is the newer.

A slot's value is (total, greatest time at which it rose, b""). The counter reached its value at the
greatest time in the nonzero `+` slots, which is when it last rose. If it never rose,
that is the greatest time in any slot.

An agent stores each slot as its own cell. It therefore updates and merges one slot at a time, and
keeps the value up to date in total.py, which also subtracts duplicates and applies corrections.
tests/property/test_convergence.py shows that this equals the functions below.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TypeAlias

from agent.crdt.cell import Value, join
from agent.crdt.slot import Kind, slot_of_replica

Vector: TypeAlias = Mapping[bytes, Value]
"""One member's counter, by slot."""

_UP = int(Kind.UP)


def update(vector: Vector, replica: int, amount: int, at_ms: int) -> Vector:
    """The counter after a replica added `amount`, which may be negative, at `at_ms`."""
    if vector and not amount:
        return vector
    slot = slot_of_replica(Kind.UP if amount >= 0 else Kind.DOWN, replica)
    return {**vector, slot: add(vector.get(slot), abs(amount), at_ms)}


def merge(mine: Vector, theirs: Vector) -> Vector:
    """The counter with the updates of both: the maximum of each slot."""
    return {
        **mine,
        **{slot: join(mine.get(slot), slot_value) for slot, slot_value in theirs.items()},
    }


def value(slots: Iterable[tuple[bytes, Value]]) -> int:
    """The increments of all replicas minus their decrements, from the items of a vector."""
    return sum(cell[0] if slot[0] == _UP else -cell[0] for slot, cell in slots)


def last_rise_ms(slots: Iterable[tuple[bytes, Value]]) -> int | None:
    """The time of the last increment; None if there was none."""
    return max((cell[1] for slot, cell in slots if slot[0] == _UP and cell[0] > 0), default=None)


def add(slot_value: Value | None, amount: int, at_ms: int) -> Value:
    """The slot's value after adding `amount` >= 0 at `at_ms`.

    Adding 0 leaves an existing slot unchanged, but creates a missing one so that the member
    appears. The first increase of a slot at 0 replaces its time, even with an earlier one.

    Raises:
        ValueError: `amount` is negative.
    """
    if amount < 0:
        raise ValueError(
            f"amount: must be at least 0, got {amount}; to decrement, add {-amount} to the"
            " incarnation's Kind.DOWN slot"
        )
    if slot_value is None:
        return (amount, at_ms, b"")
    if amount == 0:
        return slot_value
    total, rose_ms, _ = slot_value
    return (total + amount, rose_ms if total and rose_ms > at_ms else at_ms, b"")
