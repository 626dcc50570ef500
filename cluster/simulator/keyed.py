"""Keyed entries: checks that each surviving one is counted exactly once.

Rules V, O, W and X of docs/internals/protocol.md. The product writes records, slots and
compensations; here is the list of what was acknowledged, and what must therefore be read. An entry
survives where its slot holds at least what it held after it. Of the entries of one key that survive
in a space, the first by (hybrid time, incarnation) counts there, and for each of the others there
is a compensation. (A record and its slots survive together: that is what V and O are for, and it is
what is tested.)
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from agent.crdt.cell import Key, Row, Value
from cluster.simulator import plain
from cluster.simulator.history import History, show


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
            if kind == b"V":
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
        key, inc = row.slot[3:-8], int.from_bytes(row.slot[-8:])
        there = [
            applied
            for slot, entries in self._applied.items()
            if slot[:2] == row[:2]
            for applied in entries
            if applied.key == key
        ]
        mine = [applied for applied in there if applied.inc == inc]
        if not mine or min(applied.order for applied in there) >= mine[0].order:
            return [f"{name}: {show(row.key)} is a void without a reason"]
        amount = mine[0].amount
        if row.value[:2] != (max(amount, 0), max(-amount, 0)):
            return [f"{name}: {show(row.key)} takes out {row.value}, {amount} was added"]
        return []

    # --- at the end ------------------------------------------------------------------------

    def problems(self, name: str, cells: Mapping[Key, Value]) -> list[str]:
        """Whether every entry that survives here is counted once in each space.

        What only a lost disk held may come back after its key was forgotten: the alarm `late_facts`
        tells that its retries may count twice then.
        """
        exact: dict[tuple[bytes, bytes], int] = {}
        again: dict[tuple[bytes, bytes], set[int]] = {}  # what the others of a key may add
        firsts: dict[tuple[bytes, bytes], dict[bytes, Applied]] = {}
        for slot, entries in self._applied.items():
            held = cells.get(slot, (-1, 0, b""))[0]
            owner = slot[:2]
            for applied in entries:
                if applied.after > held:
                    continue
                if not applied.key:
                    exact[owner] = exact.get(owner, 0) + applied.amount
                    continue
                known = firsts.setdefault(owner, {})
                stands = known.get(applied.key)
                if stands is None or applied.order < stands.order:
                    known[applied.key] = applied
                if stands is not None and self._seen["late record"]:
                    sums = again.setdefault(owner, {0})
                    sums |= {applied.amount + each for each in sums}
        for owner, by_key in firsts.items():
            more = sum(applied.amount for applied in by_key.values())
            exact[owner] = exact.get(owner, 0) + more
        owners = plain.by_owner(cells)
        problems = []
        for owner, expected in exact.items():
            counted = plain.total(owners.get(owner, {}))
            if counted - expected not in again.get(owner, {0}):
                window = plain.split(owner[0])[1]
                problems.append(
                    f"{name}: {owner[1].decode()} in {window!r} has {counted}, not {expected}"
                )
        return problems
