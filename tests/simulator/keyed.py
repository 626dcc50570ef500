"""Keyed entries: checks that each surviving one is counted exactly once.

Rules V, O, W and X of docs/internals/protocol.md. The product writes records, slots and
compensations; here is the list of what was acknowledged, and what must therefore be read. An entry
survives where its slot holds at least what it held after it. Of the entries of one key that survive
in a space, the first by (hybrid time, incarnation) counts there, and for each of the others there
is a compensation. (A record and its slots survive together: that is what V and O are for, and it is
what is tested.) A key that is reused at a distant date names a separate event.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable, Iterable, Mapping
from dataclasses import dataclass
from itertools import combinations

from agent.crdt.cell import Key, MemberKey, Row, Value
from tests.simulator import plain
from tests.simulator.history import History, show


@dataclass(frozen=True, slots=True)
class Applied:
    """An acknowledged entry in one space.

    slot, after: which slot holds how much because of it.
    key, order, record: of a keyed one; the first in this order counts.
    """

    slot: Key
    after: int
    amount: int
    inc: int
    key: bytes = b""
    order: tuple[int, int] = (0, 0)
    record: Key | None = None

    @property
    def event(self) -> Hashable:
        """What an entry shares with its retries only: its key and the bucket of its date."""
        return (self.key, self.record[0]) if self.record else (self.slot, self.after, self.amount)


class KeyedEntries:
    """All entries of sums in a run, and whether each is counted once."""

    def __init__(self, history: History, seen: Counter[str]) -> None:
        self._history = history
        self._seen = seen
        self._applied: dict[Key, list[Applied]] = {}

    def add(self, applied: Applied) -> None:
        """An entry was acknowledged."""
        self._applied.setdefault(applied.slot, []).append(applied)

    def set_back(self, inc: int, cells: Mapping[Key, Value]) -> None:
        """Note that an incarnation goes on from what its disk holds."""
        for slot, entries in self._applied.items():
            held = cells.get(slot, (0, 0, b""))[0]
            self._applied[slot] = [a for a in entries if a.inc != inc or a.after <= held]

    # --- after every step ------------------------------------------------------------------

    def problems_of(
        self, name: str, changed: Iterable[Row], cells: Mapping[Key, Value]
    ) -> list[str]:
        """I6, and that each compensation has a reason, for changed rows."""
        problems = []
        for row in changed:
            kind = row.slot[:1]
            if kind == b"V" and not row.slot.startswith(plain.DISCOUNT):
                problems += self._void_problem(name, row)
                self._seen["key counted twice"] += 1
            elif kind in b"+-":
                for applied in self._applied.get(row.key, ()):
                    record = applied.record
                    if record is None or applied.after > row.major or record in cells:
                        continue
                    if not applied.amount:
                        continue  # the slot was there before it
                    # Who joins after records were collected reads slots without them.
                    if not self._history.was_collected(record[0]) and not plain.Gone(cells).holds(
                        record
                    ):
                        problems.append(
                            f"I6: {name} has {show(row.key)} at {row.major}, not its record"
                        )
        return problems

    def _void_problem(self, name: str, row: Row) -> list[str]:
        """A compensation must cancel some of its incarnation's duplicates, each of them once."""
        key, inc = row.slot[3:-8], int.from_bytes(row.slot[-8:])
        there = [applied for applied in self._of(row[:2]) if applied.key == key]
        amounts = [
            mine.amount
            for mine in there
            if mine.inc == inc
            and any(other.event == mine.event and other.order < mine.order for other in there)
        ]
        if not amounts:
            return [f"{name}: {show(row.key)} is a void without a reason"]
        self._seen["reused key counted twice"] += len(amounts) > 1
        possible = {
            (sum(max(amount, 0) for amount in some), sum(max(-amount, 0) for amount in some))
            for size in range(len(amounts))
            for some in combinations(amounts, size + 1)
        }
        if row.value[:2] not in possible:
            return [f"{name}: {show(row.key)} takes out {row.value}, {amounts} were added"]
        return []

    def _of(self, owner: MemberKey) -> list[Applied]:
        return [a for slot, entries in self._applied.items() if slot[:2] == owner for a in entries]

    def surviving(self, owner: MemberKey, cells: Mapping[Key, Value]) -> list[Applied]:
        """A member's entries that these cells include, with duplicates, first accepted first."""
        held = [a for a in self._of(owner) if a.after <= cells.get(a.slot, (-1, 0, b""))[0]]
        return sorted(held, key=lambda applied: applied.order)

    def counted(self, owner: MemberKey, cells: Mapping[Key, Value]) -> dict[Hashable, int]:
        """The amount of each event that these cells include."""
        return {a.event: a.amount for a in reversed(self.surviving(owner, cells))}

    # --- at the end ------------------------------------------------------------------------

    def problems(self, name: str, cells: Mapping[Key, Value]) -> list[str]:
        """Whether every entry that survives here is counted once in each space.

        What only a lost disk held may come back after its key was forgotten: the alarm `late_facts`
        tells that its retries may count twice then.
        """
        owners, problems = plain.by_owner(cells), []
        for owner in dict.fromkeys(slot[:2] for slot in self._applied):
            entries, expected = self.surviving(owner, cells), 0
            events: set[Hashable] = set()
            again = {0}  # what the duplicates may add
            for applied in entries:
                if applied.event not in events:
                    expected += applied.amount
                elif self._seen["late record"]:
                    again |= {applied.amount + each for each in again}
                events.add(applied.event)
            counted = plain.total(without_adjustments(owners.get(owner, {})))
            if entries and counted - expected not in again:
                window = plain.split(owner[0])[1]
                problems.append(
                    f"{name}: {owner[1].decode()} in {window!r} has {counted}, not {expected}"
                )
        return problems


def without_adjustments(slots: Mapping[bytes, Value]) -> dict[bytes, Value]:
    """The cells that a member's entries alone produced; corrections.py checks the rest."""
    return {
        slot: value for slot, value in slots.items() if not slot.startswith((b"O", plain.DISCOUNT))
    }
