"""The rule `mean`: its rounding, its limits, its ties, and how it is explained."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from agent.boards.definition import Definition, ScoreRange, changeable, check
from agent.boards.rules import mean
from agent.boards.rules.base import ExplainedCell, Standing
from agent.boards.rules.counting import Note
from agent.crdt.slot import Kind
from agent.crdt.total import Total
from agent.entry import Entry
from agent.errors import Conflict, Malformed, Refused
from tests.unit.core_agents import NOW_MS, CoreAgent, check_equal, keyed, meet, three

PLAIN = Definition(rule="mean")


def standing(agent: CoreAgent, member: str = "m") -> Standing | None:
    definition = agent.board("b").definition
    assert definition is not None
    return definition.scoring.standing(agent.total("b", "all", member))


@pytest.mark.parametrize(
    ("adds", "score"),
    [
        ([0], 0),
        ([1, 1, 0], 666),
        ([-1, -1, 0], -667),
        ([-1, 0, 0], -334),
        ([1, -1], 0),
        ([-100_000] * 3, -100_000_000),
        ([134_217, -134_217, 1], 333),
    ],
)
def test_the_mean_is_rounded_down(adds: list[int], score: int) -> None:
    (agent,) = three(PLAIN, names="a")
    answer = agent.write("b", *[Entry("m", add=add) for add in adds])
    assert answer.scores[0][-1] == {"all": score}
    found = standing(agent)
    assert found is not None
    assert found.score == score


def test_a_member_has_a_score_once_it_has_enough_entries() -> None:
    a, b = three(Definition(rule="mean", min_entries=3), names="ab")
    assert a.write("b", Entry("m", add=4), Entry("m", add=5)).scores[0] == [{}, {}]
    assert standing(a) is None
    assert b.one("b", Entry("m", add=9)) == ({}, Note())
    meet(a, b)
    assert {found and found.score for found in (standing(a), standing(b))} == {6_000}
    check_equal([a, b])


def test_a_key_that_two_regions_count_counts_once() -> None:
    a, b = three(PLAIN, names="ab")
    for agent in (a, b):
        assert agent.one("b", keyed("k", add=-7))[0] == {"all": -7_000}
    b.write("b", Entry("m", add=2))
    meet(a, b)
    assert {found and found.score for found in (standing(a), standing(b))} == {-2_500}
    assert a.refused("b", keyed("k", add=7)).code == "key_conflict"


def test_the_time_is_that_of_the_newest_entry_that_is_not_negative() -> None:
    (agent,) = three(PLAIN, names="a")
    for add, ago_ms in ((3, 900), (0, 500), (-1, 0)):
        agent.write("b", Entry("m", add=add, at=NOW_MS - ago_ms))
    assert standing(agent) == Standing(666, NOW_MS - 500)


@pytest.mark.parametrize(
    ("definition", "entry", "text"),
    [
        (PLAIN, Entry("m"), "add: missing"),
        (PLAIN, Entry("m", score=1), "score: .*'add'"),
        (PLAIN, Entry("m", add=134_218), "-134217728..134217727"),
        (Definition(rule="mean", ties="member"), Entry("m", add=-1_000_001), "beyond [+]-1000000"),
        (Definition(rule="mean", score=ScoreRange(0, 5_000)), Entry("m", add=6), "0..5000"),
        (Definition(rule="mean", score=ScoreRange(0, 5_000)), keyed("k", add=-1), "0..5000"),
    ],
)
def test_an_entry_beyond_a_limit_is_refused(
    definition: Definition, entry: Entry, text: str
) -> None:
    (agent,) = three(definition, names="a")
    with pytest.raises(Refused, match=text):
        raise agent.refused("b", Entry("m", add=1), entry)


def test_the_number_of_entries_has_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mean, "ENTRIES_MAX", 3)
    a, b = three(PLAIN, names="ab")
    for agent in (a, b):
        agent.write("b", *[Entry("m", add=1)] * 2)
    meet(a, b)  # more than the limit, and exact all the same
    found = standing(a)
    assert found is not None
    assert found.score == 1_000
    error = a.refused("b", Entry("m", add=1))
    assert (error.code, "3 entries" in error.detail) == ("out_of_range", True)


def test_a_slot_never_overflows() -> None:
    (agent,) = three(Definition(rule="mean", ties="member"), names="a")
    agent.write("b", *[Entry("m", add=1_000_000)] * 4_294)
    assert "4294967295" in agent.refused("b", Entry("m", add=1_000_000)).detail
    assert agent.one("b", Entry("m", add=0))[0] == {"all": 4_294 * 10**9 // 4_295}


def test_fifteen_agents_that_do_not_hear_of_each_other_are_told_apart() -> None:
    most = sum(mean.packed(0) for _ in range(15)) * mean.ENTRIES_MAX
    assert mean.unpacked(most) == (0, 15 * 2**20)


def test_an_explanation_has_the_sum_and_the_number_of_entries() -> None:
    a, b = three(PLAIN, names="ab")
    a.write("b", Entry("m", add=4), Entry("m", add=-1), keyed("k", add=5))
    b.write("b", keyed("k", add=5))
    meet(a, b)
    rows = [row for row in a.rows() if row.member == b"m" and row.slot[0] != Kind.RECORD]
    sums: dict[str, int] = {}
    parts: list[ExplainedCell] = PLAIN.scoring.parts(rows)
    for part in parts:
        sums[part.kind] = sums.get(part.kind, 0) + (part.amount or 0)
    assert sums == {"added": 14, "taken away": -1, "counted twice": -5, "entries": 3}


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"rule": "sum", "min_entries": 2}, "min_entries: requires rule 'mean', not 'sum'"),
        ({"rule": "mean", "grow_only": True}, "grow_only: requires rule 'sum'"),
    ],
)
def test_a_definition_that_contradicts_itself(fields: dict[str, Any], text: str) -> None:
    with pytest.raises(Malformed, match=text):
        check(msgspec.convert(fields, Definition))


def test_min_entries_of_a_running_board_can_not_change() -> None:
    one = check(msgspec.convert({"rule": "mean", "min_entries": 1.0}, Definition))
    assert one == PLAIN
    with pytest.raises(Conflict, match="min_entries"):
        changeable(one, Definition(rule="mean", min_entries=2), "b")


def test_a_total_without_entries_has_no_score() -> None:
    assert PLAIN.scoring.standing(Total(0, NOW_MS, True, 2)) is None
