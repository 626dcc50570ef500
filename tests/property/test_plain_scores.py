"""Boards of every rule in three regions show the scores that a plain Python model computes.

A region's model holds the entries that it has accepted or replicated, as dictionaries of numbers.
Pulling another region's log merges that region's model. Windows are computed with `datetime`. The
clock advances with every step, so the order in which results were accepted is unambiguous.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import deepcopy
from dataclasses import dataclass, field
from datetime import UTC, datetime
from fractions import Fraction
from math import floor
from random import Random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from agent.boards.definition import Definition
from agent.boards.windows.spec import WindowSpec
from agent.crdt import hyperloglog
from agent.crdt.slot import Kind
from agent.entry import Entry
from agent.errors import Refused
from agent.replica.moderation import Erase, Retract
from agent.replica.operation import Written
from tests.unit.core_agents import DAY_MS, NOW_MS, CoreAgent, check_equal, meet, three, write

WINDOWS = (WindowSpec("day", grace="3d"), WindowSpec("week", grace="3d"))
MEMBERS, ACTORS, KEYS = "mn", "wxyz", ["k1", "k2", "k3", "k4"]
WindowMember = tuple[str, str]  # window, member


def ids_at(at_ms: int) -> list[str]:
    """The IDs of the day and week windows that contain a time."""
    day = datetime.fromtimestamp(at_ms / 1000, UTC)
    year, week, _ = day.isocalendar()
    return [f"day:{day:%Y-%m-%d}", f"week:{year}-W{week:02d}"]


@dataclass
class RegionModel:
    """A region's expected state. The type of the values in `known` depends on the rule."""

    known: dict[WindowMember, Any] = field(default_factory=dict)
    retracted: set[str] = field(default_factory=set)  # retracted results, as "member key"
    erased: set[str] = field(default_factory=set)


class Rule:
    """A model of a scoring rule: generates entries, applies them and computes scores."""

    now_ms = NOW_MS

    def entry(self, rng: Random) -> Entry:
        raise NotImplementedError

    def apply(self, model: RegionModel, owner: WindowMember, entry: Entry) -> None:
        raise NotImplementedError

    def score(self, model: RegionModel, owner: WindowMember) -> int:
        raise NotImplementedError

    def has_score(self, model: RegionModel, owner: WindowMember) -> bool:
        return owner in model.known

    def rejects(self, model: RegionModel, entry: Entry) -> bool:
        return bool({entry.member, entry.actor} & model.erased)

    def merge(self, mine: Any, theirs: Any) -> Any:
        return max(mine, theirs)


@dataclass
class Best(Rule):
    low: bool = False

    def entry(self, rng: Random) -> Entry:
        score, ago_ms = rng.randint(0, 9), rng.randint(0, 2 * DAY_MS)
        return Entry(rng.choice(MEMBERS), score=score, at=self.now_ms - ago_ms)

    def apply(self, model: RegionModel, owner: WindowMember, entry: Entry) -> None:
        score = -entry.score if self.low else entry.score  # type: ignore[operator]
        model.known[owner] = max(model.known.get(owner, -99), score)

    def score(self, model: RegionModel, owner: WindowMember) -> int:
        return abs(int(model.known[owner]))


class Latest(Best):
    def apply(self, model: RegionModel, owner: WindowMember, entry: Entry) -> None:
        model.known[owner] = max(model.known.get(owner, (-1, 0)), (entry.at, entry.score))

    def score(self, model: RegionModel, owner: WindowMember) -> int:
        return int(model.known[owner][1])


class Distinct(Rule):
    """A causal length per actor: a like advances to the next odd number, an unlike to even."""

    def entry(self, rng: Random) -> Entry:
        actor, present = rng.choice(ACTORS), rng.random() < 0.6
        at = self.now_ms - rng.choice([0, DAY_MS])
        return Entry(rng.choice(MEMBERS), actor=actor, present=present, at=at)

    def apply(self, model: RegionModel, owner: WindowMember, entry: Entry) -> None:
        lengths = model.known.setdefault(owner, {})
        length = lengths.get(entry.actor, 0)
        if entry.present:
            lengths[entry.actor] = length + 1 + length % 2
        elif length % 2:
            lengths[entry.actor] = length + 1

    def score(self, model: RegionModel, owner: WindowMember) -> int:
        return sum(length % 2 for length in model.known[owner].values())

    def merge(self, mine: Any, theirs: Any) -> Any:
        return {actor: max(mine.get(actor, 0), theirs.get(actor, 0)) for actor in mine | theirs}


class Unique(Rule):
    """A set of actors. The expected score is the estimate of a sketch of exactly that set."""

    def entry(self, rng: Random) -> Entry:
        at = self.now_ms - rng.choice([0, DAY_MS])
        return Entry(rng.choice(MEMBERS), actor=f"actor {rng.randint(0, 300)}", at=at)

    def apply(self, model: RegionModel, owner: WindowMember, entry: Entry) -> None:
        model.known.setdefault(owner, set()).add(entry.actor)

    def score(self, model: RegionModel, owner: WindowMember) -> int:
        registers: dict[tuple[int, int], int] = {}
        for actor in model.known[owner]:
            segment, index, rho = hyperloglog.place(actor.encode())
            registers[segment, index] = max(registers.get((segment, index), 0), rho)
        empty = hyperloglog.REGISTERS - len(registers)
        total = sum(2 ** (48 - rho) for rho in registers.values()) + empty * 2**48
        return hyperloglog.estimate(total, empty)

    def merge(self, mine: Any, theirs: Any) -> Any:
        return mine | theirs


class Trend(Rule):
    """With so few members, the sketch's estimates are exact."""

    def entry(self, rng: Random) -> Entry:
        at = self.now_ms - rng.choice([0, DAY_MS])
        return Entry(rng.choice(MEMBERS), add=rng.randint(1, 9), at=at)

    def apply(self, model: RegionModel, owner: WindowMember, entry: Entry) -> None:
        by_entry = model.known.setdefault(owner, {})
        by_entry[self.now_ms, len(by_entry)] = entry.add

    def score(self, model: RegionModel, owner: WindowMember) -> int:
        return sum(model.known[owner].values())

    def merge(self, mine: Any, theirs: Any) -> Any:
        return mine | theirs


class Mean(Rule):
    """(sum of adds) x 1000 / (number of entries), rounded down; a key counts once per window."""

    min_entries = 3

    def entry(self, rng: Random) -> Entry:
        member = rng.choice(MEMBERS)
        if rng.random() < 0.4:
            key = rng.choice(KEYS)
            number = KEYS.index(key)
            return Entry(member, add=2 - number, at=NOW_MS - number * 60_000, key=key)
        at = self.now_ms - rng.choice([0, DAY_MS])
        return Entry(member, add=rng.randint(-5, 5), at=at)

    def apply(self, model: RegionModel, owner: WindowMember, entry: Entry) -> None:
        entries = model.known.setdefault(owner, {})
        entries[entry.key or (self.now_ms, len(entries))] = entry.add

    def has_score(self, model: RegionModel, owner: WindowMember) -> bool:
        return len(model.known[owner]) >= self.min_entries

    def score(self, model: RegionModel, owner: WindowMember) -> int:
        adds = model.known[owner].values()
        return floor(Fraction(1000 * sum(adds), len(adds))) if self.has_score(model, owner) else 0

    def merge(self, mine: Any, theirs: Any) -> Any:
        return mine | theirs


@dataclass
class Results(Rule):
    """Key -> (time accepted, score). The earliest result wins, and counts unless retracted."""

    add_up: Callable[[list[int]], int]
    sums: bool = False

    def entry(self, rng: Random) -> Entry:
        key = rng.choice(KEYS)
        number = rng.choice([1, 2, 5]) + KEYS.index(key)
        numbers = {"add": number} if self.sums else {"score": number}
        at = NOW_MS - KEYS.index(key) * DAY_MS // 3
        return Entry(rng.choice(MEMBERS), key=key, at=at, **numbers)  # type: ignore[arg-type]

    def rejects(self, model: RegionModel, entry: Entry) -> bool:
        number = entry.add if self.sums else entry.score
        known = [model.known.get((window, entry.member), {}) for window in ids_at(int(entry.at))]  # type: ignore[arg-type]
        conflicts = any(
            entry.key in results and results[entry.key][1] != number for results in known
        )
        return conflicts or super().rejects(model, entry)

    def apply(self, model: RegionModel, owner: WindowMember, entry: Entry) -> None:
        number = entry.add if self.sums else entry.score
        model.known.setdefault(owner, {}).setdefault(entry.key, (self.now_ms, number))

    def _live_scores(self, model: RegionModel, owner: WindowMember) -> list[int]:
        results = model.known.get(owner, {}).items()
        return [n for key, (_, n) in results if f"{owner[1]} {key}" not in model.retracted]

    def has_score(self, model: RegionModel, owner: WindowMember) -> bool:
        return bool(self._live_scores(model, owner))

    def score(self, model: RegionModel, owner: WindowMember) -> int:
        scores = self._live_scores(model, owner)
        return self.add_up(scores) if scores else 0

    def merge(self, mine: Any, theirs: Any) -> Any:
        return {
            key: min(results[key] for results in (mine, theirs) if key in results)
            for key in mine.keys() | theirs.keys()
        }


RULES: dict[str, tuple[Definition, Rule]] = {
    "mean": (Definition(rule="mean", min_entries=3, windows=WINDOWS), Mean()),
    "mean results": (
        Definition(rule="mean", results="keep", windows=WINDOWS),
        Results(lambda adds: 1000 * sum(adds) // len(adds), sums=True),
    ),
    "best": (Definition(rule="best", windows=WINDOWS), Best()),
    "low": (Definition(rule="best", order="low", windows=WINDOWS), Best(low=True)),
    "latest": (Definition(rule="latest", windows=WINDOWS), Latest()),
    "distinct": (Definition(rule="distinct", windows=WINDOWS), Distinct()),
    "unique": (Definition(rule="unique", windows=WINDOWS), Unique()),
    "trend": (Definition(rule="trend", windows=WINDOWS), Trend()),
    "results": (Definition(rule="best", results="keep", windows=WINDOWS), Results(max)),
    "low results": (
        Definition(rule="best", order="low", results="keep", windows=WINDOWS),
        Results(min),
    ),
    "sum results": (
        Definition(rule="sum", results="keep", windows=WINDOWS),
        Results(sum, sums=True),
    ),
}
ACTIONS = st.lists(
    st.tuples(
        st.sampled_from("abc"),
        st.sampled_from(["write"] * 5 + ["pull"] * 2 + ["retract", "erase"]),
        st.integers(0, 2**32),
    ),
    min_size=1,
    max_size=20,
)


class World:
    """Three regions and their models."""

    def __init__(self, name: str) -> None:
        definition, self.rule = RULES[name]
        self.agents = {agent.name: agent for agent in three(definition)}
        self.model = {agent: RegionModel() for agent in "abc"}
        self.now_ms = NOW_MS

    def write(self, name: str, rng: Random) -> None:
        """Write a batch of entries, which is atomic in both the agent and the model."""
        self.rule.now_ms = self.now_ms
        entries = [self.rule.entry(rng) for _ in range(rng.randint(1, 4))]
        model, scores = deepcopy(self.model[name]), []
        rejected = False
        for entry in entries:
            rejected = rejected or self.rule.rejects(model, entry)
            if rejected:
                break
            windows = ids_at(int(entry.at))  # type: ignore[arg-type]
            for window in windows:
                self.rule.apply(model, (window, entry.member), entry)
            scores.append(
                {
                    window: self.rule.score(model, (window, entry.member))
                    for window in windows
                    if self.rule.has_score(model, (window, entry.member))
                }
            )
        (response,) = self.agents[name].run(write("b", *entries), now_ms=self.now_ms)
        if rejected:
            assert isinstance(response, Refused), response
            return
        assert isinstance(response, Written), response
        assert [dict(by_window) for by_window in response.scores[0]] == scores
        self.model[name] = model

    def pull(self, name: str, rng: Random) -> None:
        other = rng.choice([one for one in "abc" if one != name])
        rows_max = rng.randint(1, 9)
        self.agents[name].pull(self.agents[other], rows_max, now_ms=self.now_ms)
        self.merge_models(name, other)

    def merge_models(self, name: str, other: str) -> None:
        mine, theirs = self.model[name], self.model[other]
        for owner, value in theirs.known.items():
            known = mine.known.get(owner)
            mine.known[owner] = deepcopy(value) if known is None else self.rule.merge(known, value)
        mine.retracted |= theirs.retracted
        mine.erased |= theirs.erased

    def retract(self, name: str, rng: Random) -> None:
        if isinstance(self.rule, Results):
            member, key = rng.choice(MEMBERS), rng.choice(KEYS)
            at_ms = NOW_MS - KEYS.index(key) * DAY_MS // 3
            changed = self.agents[name].changed(
                Retract("b", member.encode(), key.encode(), at_ms, ()), now_ms=self.now_ms
            )
            assert changed == (f"{member} {key}" not in self.model[name].retracted)
            self.model[name].retracted.add(f"{member} {key}")

    def erase(self, name: str, rng: Random) -> None:
        """Erase a name that entries rarely use; other tests cover erasing existing cells."""
        if rng.random() < 0.2:
            erased = rng.choice(["q", "actor 7"])
            self.agents[name].must(Erase(erased.encode(), bytes(16)))
            self.model[name].erased.add(erased)

    def check(self) -> None:
        for name, agent in self.agents.items():
            model = self.model[name]
            for window, member in model.known:
                if isinstance(self.rule, Best | Trend):
                    continue  # registers have no totals, trends no members; `write` checks them
                total, definition = agent.total("b", window, member), agent.board("b").definition
                assert definition is not None
                standing = definition.scoring.standing(total)
                score = 0 if standing is None else standing.score
                assert score == self.rule.score(model, (window, member))
            agent.check()


@pytest.mark.parametrize("name", RULES)
@settings(max_examples=25)
@given(actions=ACTIONS)
def test_every_response_matches_the_model(name: str, actions: list[tuple[str, str, int]]) -> None:
    world = World(name)
    for agent, action, seed in actions:
        getattr(world, action)(agent, Random(seed))
        world.now_ms += 1
    world.check()
    everyone = list(world.agents.values())
    meet(*everyone, now_ms=world.now_ms)
    for reader in "abc":
        for writer in "abc":
            world.merge_models(reader, writer)
    for writer in "ab":
        world.merge_models("c", writer)
        world.merge_models("a", "c")
        world.merge_models("b", "c")
    world.check()
    check_equal(everyone)


def test_two_thousand_likes_and_unlikes_in_three_regions_and_a_partition() -> None:
    rng, world = Random(4), World("distinct")
    players = [f"p{n}" for n in range(50)]
    for step in range(2_000):
        agent, player = rng.choice("abc"), rng.choice(players)
        present = rng.random() < 0.55
        taps = [Entry("m", actor=player, present=present, at=NOW_MS)] * rng.choice([1, 1, 2])
        response = world.agents[agent].write("b", *taps)
        for entry in taps:
            world.rule.apply(world.model[agent], ("day:2026-11-30", "m"), entry)
        score = world.rule.score(world.model[agent], ("day:2026-11-30", "m"))
        assert response.scores[0][-1]["day:2026-11-30"] == score >= 0
        if step % 40 == 0 and not 800 < step < 1_600:  # partitioned from step 800 to 1,600
            world.pull(agent, rng)
    everyone: list[CoreAgent] = list(world.agents.values())
    meet(*everyone)
    check_equal(everyone)
    day = everyone[0].space("b", "day:2026-11-30")
    lengths = [row.major for row in everyone[0].of_kind(Kind.FLAG) if row.space == day]
    assert everyone[0].score("b", "day:2026-11-30") == sum(n % 2 for n in lengths)
    a, b, c = everyone
    for one in everyone:
        one.write("b", Entry("post", actor="ann", at=NOW_MS))
    meet(*everyone)
    a.write("b", Entry("post", actor="ann", present=False, at=NOW_MS))
    b.write("b", Entry("post", actor="ann", at=NOW_MS))
    meet(*everyone)
    assert {one.score("b", "day:2026-11-30", "post") for one in (a, b, c)} == {1}
