"""The oracle for groups and seats: the table of concurrent outcomes, applied to stored entries."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from agent.crdt.cell import Key, Value
from tests.simulator import plain
from tests.simulator.batch import Batch, Windows
from tests.simulator.events import Figure
from tests.simulator.group_events import DIVISION_SIZE
from tests.simulator.history import History, show

GROUP, SEAT = b"Qcountry", b"Uleague"


class _Claim(NamedTuple):
    """The greatest claim wins. `step` orders undated entries within a millisecond."""

    ms: int
    step: int
    group: bytes


class Groups:
    """The groups and tiers that stored entries have named."""

    def __init__(self, history: History, seen: Counter[str]) -> None:
        self._history, self._seen = history, seen
        self._claims = defaultdict[Key, list[_Claim]](list)
        self._seatings = defaultdict[Key, list[tuple[int, bytes]]](list)

    def entered(
        self, batch: Batch, entries: Iterable[tuple[Figure, Windows]], before: Mapping[Key, Value]
    ) -> list[str]:
        """Record a batch's stored entries; returns what is wrong with the cells that it left."""
        groups: dict[Key, _Claim] = {}
        tiers: dict[Key, bytes] = {}
        tied: set[Key] = set()  # a keyed entry wins a tie only if it is no duplicate
        for figure, windows in entries:
            named, member = dict(figure.groups), figure.member.encode()
            for space in windows.open.values():
                if "country" in named:
                    key = (space, member, GROUP)
                    held = groups.get(key) or _claim_in(before.get(key))
                    claim = _claim_of(batch, figure, named["country"], held)
                    self._claims[key].append(claim)
                    if figure.key and held and held < claim and held[:2] == claim[:2]:
                        tied.add(key)
                    groups[key] = max(claim, held or claim)
                key = (space, member, SEAT)
                if (tier := named.get("league")) and key not in before and key not in tiers:
                    tiers[key] = tier.encode()
                    self._seatings[key].append((batch.now_ms, tiers[key]))
        cells = batch.agent.disk.values()
        expected = {key: claim.group for key, claim in groups.items()} | tiers
        return [
            f"{show(key)} is {cells.get(key)} after an entry, not {group!r}"
            for key, group in expected.items()
            if key not in tied and _named_in(key, cells) != group
        ]

    def problems(self, agent: str, cells: Mapping[Key, Value]) -> list[str]:
        """Check converged cells, except those whose winner may have been lost with a disk."""
        gone, problems = plain.Gone(cells), []
        for key in [*self._claims, *self._seatings]:
            if gone.holds(key) or self._history.cells[key].spoiled:
                continue
            if key[2] == GROUP:
                allowed = {max(self._claims[key]).group}
                self._seen["group changed"] += len({each.group for each in self._claims[key]}) > 1
            else:
                first_ms = min(self._seatings[key])[0]
                allowed = {tier for ms, tier in self._seatings[key] if ms == first_ms}
                self._seen["member seated twice"] += len(self._seatings[key]) > 1
            if _named_in(key, cells) not in allowed:
                problems.append(f"{agent}: {show(key)} is {cells.get(key)}, expected {allowed}")
        sizes = Counter((key[0], value[2]) for key, value in cells.items() if key[2] == SEAT)
        for (_, division), size in sizes.items():
            self._seen["division full"] += size == DIVISION_SIZE
            if size > DIVISION_SIZE:
                problems.append(f"{agent}: division {division!r} has {size} members")
        return problems


def _claim_of(batch: Batch, figure: Figure, group: str | None, held: _Claim | None) -> _Claim:
    name = (group or "").encode()
    if figure.at_ms is not None or figure.ago_ms is not None:
        return _Claim(batch.at_ms(figure), 0, name)
    if held is not None and held.ms >= batch.now_ms:
        return _Claim(held.ms, held.step + 1, name)
    return _Claim(batch.now_ms, 1, name)


def _claim_in(value: Value | None) -> _Claim | None:
    return None if value is None else _Claim(*divmod(value[0], 2**16), value[2])


def _named_in(key: Key, cells: Mapping[Key, Value]) -> bytes | None:
    """The group in a cell, or the tier of its division."""
    return cells[key][2].partition(b"/")[0] if key in cells else None
