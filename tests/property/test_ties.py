"""Stored standings and Redis' order break ties as the oracle does from the entries."""

from __future__ import annotations

from typing import cast

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from agent.boards import score_encoding as scales
from agent.boards.definition import Definition, Order, Rule, ScoreRange, Ties
from agent.boards.rules.best_latest import Register
from agent.boards.rules.counting import Counting
from agent.boards.score_encoding import ScoreEncoding
from agent.boards.windows.spec import WindowSpec, series_of
from agent.crdt import counter
from agent.crdt.cell import Value, join
from agent.crdt.slot import Kind, slot_of_one, slot_of_replica
from tests.oracles.scores import (
    ALL_SPAN_MS,
    ALL_START_MS,
    OracleEntry,
    Rules,
    lines_of,
    ranked,
)

ALL_TIES: list[Ties] = ["first", "last", "shared", "member"]
ORDERS: list[Order] = ["high", "low"]
RULES: list[Rule] = ["sum", "best", "latest"]
NAMES = ["C", "a", "aa", "b", "é", "日本", "z\u00ff"]
REGIONS = 3
STEPS_MS = [0, 1, 200, 999, 1_000, 1_500, 59_999, 60_000, 120_001, 3_600_000]
BASE_MS = ALL_START_MS + 26 * 366 * 86_400_000
SCORES = st.one_of(st.integers(-2, 2), st.sampled_from([100, 127, -127]))
TIMES = st.one_of(
    st.sampled_from(STEPS_MS).map(lambda step: BASE_MS + step),
    # Times before the window's start and after its last tick.
    st.sampled_from([-1, 0, ALL_START_MS - 1, ALL_START_MS - 60_001]),
    st.sampled_from([1, 10**12]).map(lambda extra_ms: ALL_START_MS + 2**46 + extra_ms),
)
ENTRIES = st.builds(OracleEntry, st.sampled_from(NAMES), SCORES, TIMES)
RANGES = st.sampled_from([(-127, 127), (-(2**12), 2**12), (-(2**22), 2**22), (-(2**27), 2**27 - 1)])
Standings = dict[str, tuple[int, int]]


def encoding_of(rules: Rules, ties: Ties, order: Order) -> ScoreEncoding:
    assert rules.score is not None
    # With an explicit score range, the encoding does not depend on the rule.
    definition = Definition(rule="sum", ties=ties, order=order, score=ScoreRange(*rules.score))
    series = series_of(WindowSpec("all"))
    window = series.at(0)
    assert window is not None
    assert (window.start_ms, series.span_ms) == (ALL_START_MS, ALL_SPAN_MS)
    return scales.encoding_of(definition, window, series.span_ms)


def in_redis(encoding: ScoreEncoding, standing: Standings, *, low: bool) -> list[tuple[str, int]]:
    """(member, composite) pairs, best first, as ZRANGE or ZREVRANGE returns them."""
    rows = [(float(encoding.composite(*pair)), name.encode()) for name, pair in standing.items()]
    return [(name.decode(), int(score)) for score, name in sorted(rows, reverse=not low)]


@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize("ties", ALL_TIES)
@given(
    score=RANGES,
    standing=st.dictionaries(st.sampled_from(NAMES), st.tuples(SCORES, TIMES), min_size=2),
)
def test_redis_order_matches_pairwise_comparison(
    ties: Ties, order: Order, score: tuple[int, int], standing: Standings
) -> None:
    rules = Rules("sum", order, ties, score=score)
    encoding = encoding_of(rules, ties, order)
    actual = in_redis(encoding, standing, low=order == "low")
    expected = ranked(rules, standing, tie_max=0)
    assert [name for name, _ in actual] == [line.member for line in expected]
    for (_, composite), line in zip(actual, expected, strict=True):
        assert encoding.score_of(composite) == line.score
        assert encoding.reached_ms_of(composite) == (
            rules.tick_start_ms(standing[line.member][1]) if rules.timed else None
        )


def cells_of(
    rule: Rule, entries: list[tuple[int, OracleEntry]], *, low: bool
) -> list[tuple[bytes, Value]]:
    """A member's merged cells, given its entries as (region, entry) pairs."""
    cells: dict[bytes, Value] = {}
    for region, entry in entries:
        at_ms, number = entry.at_ms, entry.number
        if rule == "sum":
            kind = Kind.UP if number >= 0 else Kind.DOWN
            slot = slot_of_replica(kind, region + 1)
            cells[slot] = counter.add(cells.get(slot), abs(number), at_ms)
        else:
            scoring = Definition(rule=rule, order="low" if low else "high").scoring
            assert isinstance(scoring, Register)
            slot = slot_of_one(scoring.register)
            new = scoring.value(cast("Counting", None), None, number, at_ms, b"")
            cells[slot] = join(cells.get(slot), new)
    return list(cells.items())


@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize("ties", ALL_TIES)
@pytest.mark.parametrize("rule", RULES)
@settings(max_examples=60)
@given(
    history=st.lists(
        st.tuples(st.integers(0, REGIONS - 1), ENTRIES.filter(lambda entry: entry.number != 0)),
        min_size=1,
        max_size=25,
    )
)
def test_scoring_rules_and_redis_order_match_the_oracle(
    rule: Rule, ties: Ties, order: Order, history: list[tuple[int, OracleEntry]]
) -> None:
    """Entries arrive in any order: regions write independently, and times are not monotonic."""
    low, score = order == "low", (-(2**20), 2**20)
    rules = Rules(rule, order, ties, score=score)
    definition = Definition(rule=rule, order=order, ties=ties, score=ScoreRange(*score))
    actual: Standings = {}
    for member in {entry.member for _, entry in history}:
        entries = [(region, entry) for region, entry in history if entry.member == member]
        standing = definition.scoring.standing_of(cells_of(rule, entries, low=low))
        assert standing is not None
        actual[member] = standing.score, standing.reached_ms
    lines = lines_of(rules, [entry for _, entry in history], tie_max=0)
    assert actual == {line.member: (line.score, line.reached_ms) for line in lines}
    order_of_redis = in_redis(encoding_of(rules, ties, order), actual, low=low)
    assert [name for name, _ in order_of_redis] == [line.member for line in lines]


def test_names_are_ordered_bytewise() -> None:
    standing = dict.fromkeys(("é", "b", "C", "a"), (5, BASE_MS))
    for order, expected in (("high", ["é", "b", "a", "C"]), ("low", ["C", "a", "b", "é"])):
        lines = ranked(Rules("best", order, "member"), {**standing})
        assert [line.member for line in lines] == expected


def test_shared_ranks_leave_a_gap() -> None:
    scores = {"a": (7, BASE_MS), "b": (5, BASE_MS), "c": (5, BASE_MS), "d": (1, BASE_MS)}
    lines = ranked(Rules("best", "high", "shared"), {**scores})
    assert [line.rank for line in lines] == [1, 2, 2, 4]
