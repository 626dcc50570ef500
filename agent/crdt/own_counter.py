"""Own counters: a member's total in one window together with the writer's `+` slot.

This is the unit of a local increment, from the load to the journal, the memtable and the
projection. It is one flat tuple in a dictionary per window, because allocating a key, a row and a
total for each increment would cost more than the rest of the commit.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import NamedTuple, TypeAlias

from agent.crdt.cell import Key, Row, Value, row_of
from agent.crdt.total import NEVER_MS, Total, total_with

OwnCounter: TypeAlias = tuple[int, int, bool, int, int, int, int]
"""The four parts of a `Total`, then the slot's amount, its time, and its status."""

Column: TypeAlias = tuple[bytes, bytes]
"""(space, slot): one writer's `+` slot of all members in a window."""

Counters: TypeAlias = dict[Column, dict[bytes, OwnCounter]]
"""By column and member."""

# The status of the slot. IMPLIED is a change that follows from a record of the same commit.
ABSENT, STORED, CHANGED, IMPLIED = range(4)
NO_COUNTER: OwnCounter = (0, NEVER_MS, False, 0, 0, 0, ABSENT)


def own_counter(total: Total | None, value: Value | None, status: int = STORED) -> OwnCounter:
    """Combine a total and the slot's value; either may be missing."""
    slot = NO_COUNTER[4:] if value is None else (value[0], value[1], status)
    return (total or NO_COUNTER)[:4] + slot


def total_part(counter: OwnCounter) -> Total | None:
    """The member's total; None if it has none."""
    return total_with(counter[:4]) if counter[3] else None


def slot_part(counter: OwnCounter) -> Value | None:
    """The slot's value; None if it was never written."""
    return None if counter[6] == ABSENT else (counter[4], counter[5], b"")


class CounterChanges(NamedTuple):
    """The counters that one commit changed, in log order, and their stamp."""

    columns: Mapping[Column, Mapping[bytes, OwnCounter]] = {}
    inc: int = 0
    seq: int = 0

    def cells(self) -> Iterator[tuple[Key, OwnCounter]]:
        """Each counter with the key of its slot."""
        for (space, slot), counters in self.columns.items():
            for member, counter in counters.items():
                yield (space, member, slot), counter

    def row(self, key: Key, counter: OwnCounter) -> Row:
        """The row of a changed slot."""
        return row_of((key[0], key[1], key[2], counter[4], counter[5], b"", self.inc, self.seq))


NO_COUNTER_CHANGES = CounterChanges()
