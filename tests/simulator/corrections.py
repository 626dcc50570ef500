"""The oracle for corrections, imports and discounts: the score that requests must produce.

It applies the table of corrections in docs/reference/concurrent-updates.md to the acknowledged
requests. Cells only tell it what an agent had received when it accepted one.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Container, Hashable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from agent.boards.definition import Definition
from agent.crdt.cell import Key, MemberKey, Value
from tests.oracles.scores import standing_of
from tests.simulator import plain
from tests.simulator.history import History
from tests.simulator.keyed import Applied, KeyedEntries


class Order(NamedTuple):
    """The greatest wins: any correction over any import, and a first acceptance over its retry."""

    is_correction: bool
    at_ms: int
    key: bytes = b""
    negated_accepted_ms: int = 0


class _Base(NamedTuple):
    """A correction or import. `replaced`: the amounts of the `sum` entries that it replaces."""

    order: Order
    score: int | None
    replaced: Mapping[Hashable, int]


class _Entry(NamedTuple):
    """An entry, and the correction that it was accepted after and is not dated before."""

    number: int
    at_ms: int
    follows: Order | None


@dataclass(slots=True)
class _Requests:
    bases: list[_Base] = field(default_factory=list)
    entries: list[_Entry] = field(default_factory=list)
    discounted: list[Applied] = field(default_factory=list)


_NO_BASE = _Base(Order(False, plain.NEVER_MS), 0, {})


def known_correction(slots: Mapping[bytes, Value]) -> Order | None:
    """The order of the correction that an agent holds for a member."""
    known = plain.adjustment(slots)
    if known is None or known.action == plain.IMPORTED:
        return None
    return Order(True, known.at_ms, known.key, -known.accepted_ms)


class Corrections:
    """The acknowledged requests of each member and window. `cells` are the accepting agent's."""

    def __init__(self, history: History, seen: Counter[str], keyed: KeyedEntries) -> None:
        self._history = history
        self._seen = seen
        self._keyed = keyed
        self._requests: defaultdict[MemberKey, _Requests] = defaultdict(_Requests)

    def entered(
        self,
        owner: MemberKey,
        number: int,
        at_ms: int,
        cells: Mapping[Key, Value],
        *,
        dated: bool = False,
    ) -> None:
        """Record an entry. `dated`: its date decides whether a correction overrides it."""
        requests = self._requests[owner]
        follows = known_correction(plain.slots_of(cells, *owner)) if requests.bases else None
        if follows and dated and at_ms < follows.at_ms:
            follows = None
        requests.entries.append(_Entry(number, at_ms, follows))

    def adjusted(
        self,
        owner: MemberKey,
        definition: Definition,
        order: Order,
        score: int | None,
        cells: Mapping[Key, Value],
    ) -> None:
        """Record a correction or an import, with the cells from before it."""
        self._history.boards[owner[0]] = definition
        replaced = self._keyed.counted(owner, cells) if order.is_correction else {}
        self._requests[owner].bases.append(_Base(order, score, replaced))

    def discounted(
        self, owner: MemberKey, incs: Container[int], cells: Mapping[Key, Value]
    ) -> None:
        """Record a discount of the entries that these incarnations accepted."""
        entries = self._keyed.surviving(owner, cells)
        self._requests[owner].discounted += [e for e in entries if e.inc in incs and e.amount]

    def kept(self, owner: MemberKey, entry: plain.Score, order: Order) -> None:
        """Record that a delayed correction keeps a best score that is dated after it."""
        self._requests[owner].entries.append(_Entry(*entry, order))
        self._seen["best score kept by a delayed correction"] += 1

    def problems(self, name: str, cells: Mapping[Key, Value]) -> list[str]:
        """Compare converged scores with the oracle, except where a request may have been lost."""
        lost = {
            key[:2]
            for key, cell in self._history.cells.items()
            if cell.spoiled and key[2][:1] not in b"+-"
        }
        problems, gone = [], plain.Gone(cells)
        for owner, requests in self._requests.items():
            if (
                not (requests.bases or requests.discounted)
                or owner in lost
                or gone.holds((*owner, b"O"))
            ):
                continue
            definition = self._history.boards[owner[0]]
            bases = requests.bases or [_NO_BASE]
            newest = max(base.order for base in bases)
            expected = {
                self._sum(owner, base, cells)
                if definition.rule == "sum"
                else self._register(definition, base, requests.entries)
                for base in bases
                if base.order == newest  # of two in one millisecond, either may win
            }
            standing = self._history.score_of(*owner, cells)
            kinds = ["discounted"] if requests.discounted else []
            if requests.bases:
                kinds.append("corrected" if newest.is_correction else "imported")
            self._seen[f"{' and '.join(kinds)} score checked"] += 1
            if (standing and standing.score) not in expected:
                where = f"{owner[0][1 : 1 + owner[0][0]].decode()} {plain.split(owner[0])[1]}"
                problems.append(f"{name}: {owner[1]!r} in {where} has {standing}, not {expected}")
        return problems

    def _sum(self, owner: MemberKey, base: _Base, cells: Mapping[Key, Value]) -> int | None:
        """Each replaced or discounted entry is subtracted once, even if the entry was lost."""
        counted, entries = self._keyed.counted(owner, cells), self._keyed.surviving(owner, cells)
        duplicates = set(entries) - set({e.event: e for e in reversed(entries)}.values())
        discounted = [e for e in self._requests[owner].discounted if e not in duplicates]
        subtracted = {**{e.event: e.amount for e in discounted}, **base.replaced}
        total = (base.score or 0) + sum(counted.values()) - sum(subtracted.values())
        returned = any(entry.follows == base.order for entry in self._requests[owner].entries)
        return None if base.score is None and not total and not returned else total

    def _register(self, definition: Definition, base: _Base, entries: list[_Entry]) -> int | None:
        order, latest = base.order, definition.rule == "latest"
        counting = [
            entry
            for entry in entries
            if not order.is_correction
            or (entry.follows is not None and entry.follows[:3] == order[:3])
            or (latest and entry.at_ms > order.at_ms)
        ]
        results = [(entry.number, entry.at_ms) for entry in counting]
        if base.score is not None:
            results.append((base.score, plain.NEVER_MS))  # on `latest`, any entry wins over it
        return standing_of(definition.rule, results, definition.order)[0] if results else None
