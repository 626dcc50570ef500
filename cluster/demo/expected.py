"""The scores and ranks that the demo expects, once all of its entries have arrived.

Regions can agree on a wrong total, so this follows the manual and shares no code with the agent.
It covers only what the demo sends. The tests' model in tests/oracles/ builds on it.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from itertools import groupby
from typing import Any, NamedTuple

from cluster.demo.windows import ALL, STEP_MS, Window, windows_at
from cluster.local_ring.board_spec import EVER, BoardSpec

EXACT_BITS = 53  # of a Redis score
TICKS_MS = (1, 1_000, 60_000)
# The most members with one score and tick that are ordered by their exact times:
LIVE, IN_REDIS, FINAL = 32, 0, math.inf

Row = tuple[str, int, int]
"""A member, its score, and the time in ms at which it reached that score."""


class Entry(NamedTuple):
    """One write as it is replayed; `at_ms` is always given.

    number: its `add` or `score`; 0 where an `actor` does something to the member.
    key: counts it once, however often and wherever it is sent.
    groups: the member's group, by grouping.
    """

    board: str
    member: str
    number: int
    at_ms: int
    data: Any = None
    key: str | None = None
    actor: str | None = None
    present: bool = True
    groups: Mapping[str, str] | None = None


class Place(NamedTuple):
    """One line of a board: rank from 1, member, score, and the tick at which it was reached."""

    rank: int
    member: str
    score: int
    tick: int | None


class Standing(NamedTuple):
    """A member's score. A sum is reached by its last increment, or else by its last entry."""

    score: int
    reached_ms: int
    has_increment: bool = False


def counted(before: Standing | None, number: int, at_ms: int, rule: str, order: str) -> Standing:
    """A standing after one more entry of a `sum`, `best` or `latest` board, in any order."""
    entry = Standing(number, at_ms, number > 0)
    if before is None:
        return entry
    if rule == "sum":
        last = max(before, entry, key=lambda each: (each.has_increment, each.reached_ms))
        return Standing(before.score + number, last.reached_ms, last.has_increment)
    if rule == "latest":
        return max(before, entry, key=lambda each: (each.reached_ms, each.score))
    sign = -1 if order == "low" else 1
    return max(before, entry, key=lambda each: (sign * each.score, -each.reached_ms))


class Ranking:
    """The order of one window of a board.

    tie_bits: how many bits of a Redis score store the time; 0 unless time breaks ties.
    tick_ms: the finest unit of time with which the window fits in those bits.
    """

    def __init__(self, spec: BoardSpec, window: Window = ALL) -> None:
        self.spec, self.window = spec, window
        self.tie_bits, self.tick_ms = 0, 1
        if spec.ties in ("first", "last"):
            grows = spec.rule == "best" or spec.grow_only
            bounds = spec.score or ((0, 2**28 - 1) if grows else (-(2**27), 2**27 - 1))
            self.tie_bits = EXACT_BITS - max(map(abs, bounds)).bit_length()
            self.tick_ms = next(ms for ms in TICKS_MS if window.span_ms // ms < 2**self.tie_bits)
        self._last_tick: int = 2**self.tie_bits - 1

    def tick_of(self, reached_ms: int) -> int | None:
        """The tick of a time, clamped to the tie bits; None unless time breaks ties."""
        tick = (reached_ms - self.window.start_ms) // self.tick_ms
        return min(max(tick, 0), self._last_tick) if self.tie_bits else None

    def places(self, rows: Iterable[Row], tie_max: float = LIVE) -> list[Place]:
        """Rank members, best first.

        Equal scores are ordered by tick, by exact time if at most `tie_max` members share that
        tick, and then by the member's bytes as in Redis: the greater first on a `high` board.
        """
        sign = 1 if self.spec.low else -1
        time_sign = 1 if self.spec.ties == "first" else -1

        def score_and_tick(row: Row) -> tuple[int, int]:
            return sign * row[1], time_sign * (self.tick_of(row[2]) or 0)

        by_name = sorted(rows, key=lambda row: row[0].encode(), reverse=not self.spec.low)
        ordered: list[Row] = []
        for _, group in groupby(sorted(by_name, key=score_and_tick), score_and_tick):
            tie = list(group)
            if self.tick_ms > 1 and len(tie) <= tie_max:
                tie.sort(key=lambda row: time_sign * row[2])
            ordered += tie
        return self._numbered((member, score, self.tick_of(ms)) for member, score, ms in ordered)

    def decode(self, sorted_set: Iterable[tuple[bytes, float]]) -> list[Place]:
        """Rank the members and scores of a Redis sorted set, as a game server does."""
        is_inverted = (self.spec.ties == "last") == self.spec.low
        rows = []
        for member, composite in sorted(
            sorted_set, key=lambda row: (row[1], row[0]), reverse=not self.spec.low
        ):
            score, tie = divmod(int(composite), 2**self.tie_bits)
            tick = self._last_tick - tie if is_inverted else tie
            rows.append((member.decode(), score, tick if self.tie_bits else None))
        return self._numbered(rows)

    def _numbered(self, rows: Iterable[tuple[str, int, int | None]]) -> list[Place]:
        """With `shared` ties, equal scores have equal ranks, and the next rank leaves a gap."""
        places: list[Place] = []
        for position, (member, score, tick) in enumerate(rows, 1):
            is_shared = self.spec.ties == "shared" and places and places[-1].score == score
            places.append(Place(places[-1].rank if is_shared else position, member, score, tick))
        return places


@dataclass(slots=True)
class Tally:
    """What one window of a board must hold, by member.

    actors: those that are present, on a `distinct` or `unique` board.
    groups: by grouping and member, the time and the group of the latest entry that names one.
    """

    spec: BoardSpec
    standings: dict[str, Standing] = field(default_factory=dict)
    actors: dict[str, set[str]] = field(default_factory=dict)
    groups: dict[str, dict[str, tuple[int, str]]] = field(default_factory=dict)

    def count(self, entry: Entry) -> None:
        """Count an entry. Of an actor's entries, the one that is counted last decides."""
        member = entry.member
        for grouping, group in (entry.groups or {}).items():
            latest, named = self.groups.setdefault(grouping, {}), (entry.at_ms, group)
            latest[member] = max(named, latest.get(member, named))
        if entry.actor is None:
            before, spec = self.standings.get(member), self.spec
            self.standings[member] = counted(
                before, entry.number, entry.at_ms, spec.rule, spec.order
            )
            return
        actors = self.actors.setdefault(member, set())
        if entry.present:
            actors.add(entry.actor)
        else:
            actors.discard(entry.actor)
        self.standings[member] = Standing(len(actors), entry.at_ms)

    def rows(self) -> list[Row]:
        """All members. On a `unique` board, these are the true counts and not the estimates."""
        return [(member, it.score, it.reached_ms) for member, it in self.standings.items()]

    def group_rows(self, grouping: str) -> dict[str, list[Row]]:
        """By group, its members."""
        latest, groups = self.groups.get(grouping, {}), defaultdict(list)
        for row in self.rows():
            if row[0] in latest:
                groups[latest[row[0]][1]].append(row)
        return groups


class Expectation:
    """What all boards and counters must hold after the entries that were counted here.

    tallies: by board, the windows that have an entry.
    """

    def __init__(self, boards: Mapping[str, BoardSpec]) -> None:
        self.boards = boards
        self.counters = Counter[str]()
        self.tallies: dict[str, dict[Window, Tally]] = {name: {} for name in boards}
        self._keys: set[tuple[str, str, str]] = set()
        self._tallies_by_step: dict[tuple[str, int], list[Tally]] = {}

    def count(self, entry: Entry) -> None:
        """Count an entry in each window of its time, unless its key was counted before."""
        spec = self.boards[entry.board]
        if entry.key is not None:
            key = (entry.board, entry.member, entry.key)
            if key in self._keys:
                return
            self._keys.add(key)
        step = (entry.board, 0 if spec.windows == EVER else entry.at_ms // STEP_MS)
        if step not in self._tallies_by_step:
            self._tallies_by_step[step] = [
                self.tallies[entry.board].setdefault(window, Tally(spec))
                for window in windows_at(spec.windows, entry.at_ms)
            ]
        for tally in self._tallies_by_step[step]:
            tally.count(entry)
