"""Each field of a write's response, with and without kept results."""

import pytest

from agent.boards.rules.counting import BoardEntries, Note
from agent.entry import Entry
from agent.replica.imports import ImportResults
from tests.unit.core_agents import DAY_MS, NOW_MS, TODAY, WEEK, three
from tests.unit.test_score_formats import defined

TOMORROW, TOMORROW_MS = "day:2026-12-01", NOW_MS + DAY_MS


@pytest.fixture(params=[None, "keep"])
def results(request):
    return request.param


def agent_with(results, **options):
    windows = [{"name": "day"}, {"name": "week"}, {"name": "last:24h"}]
    return three(defined(windows=windows, results=results, **options), names="a")[0]


def lap(score, at_ms):
    return Entry("m", score=score, at=at_ms, key=str(at_ms))


@pytest.mark.parametrize(("order", "laps"), [("low", (61, 60, 60, 62)), ("high", (59, 60, 60, 58))])
def test_only_a_record_is_not_superseded(results, order, laps):
    agent = agent_with(results, rule="best", order=order)
    entries = [lap(score, NOW_MS + index) for index, score in enumerate(laps)]
    beaten = Note(superseded=(TODAY, WEEK))
    assert dict(agent.write("b", *entries).notes[0]) == {2: beaten, 3: beaten}
    retries = [agent.one("b", entry)[1] for entry in entries]
    assert [bool(note.superseded) for note in retries] == [True, False, True, True]
    assert {note.counted_ms for note in retries} == {NOW_MS if results else None}
    assert agent.one("b", lap(60, NOW_MS - 1))[1] == Note()
    assert agent.one("b", lap(laps[0], TOMORROW_MS), TOMORROW_MS) == (
        {TOMORROW: laps[0], WEEK: 60},
        Note(superseded=(WEEK,)),
    )
    late = agent.one("b", lap(laps[0], NOW_MS + 9), TOMORROW_MS)[1]
    assert late == Note(late=(TODAY,), superseded=(WEEK,))


@pytest.mark.parametrize(
    ("rule", "first", "second"), [("sum", 4, 10), ("mean", 4_000, 5_000), ("best", 4, 6)]
)
def test_score_duplicate_late_and_skipped(results, rule, first, second):
    has_keys = bool(results) or rule != "best"
    options = {"key_retention": "7d"} if has_keys and not results else {}
    agent = agent_with(results, rule=rule, **options)

    def write(number, now_ms, at_ms=NOW_MS):
        amount = {"score" if rule == "best" else "add": number}
        entry = Entry("m", key=str(number), at=at_ms, skip_closed=True, **amount)
        return agent.one("b", entry, now_ms)

    scores = {TODAY: first, WEEK: first}
    assert write(4, NOW_MS) == (scores, Note())
    assert write(4, NOW_MS + 5) == (scores, Note(counted_ms=NOW_MS if has_keys else None))
    closed = {TODAY: first} if results else {}
    assert write(6, TOMORROW_MS) == (closed | {WEEK: second}, Note(late=(TODAY,)))
    assert write(7, TOMORROW_MS, NOW_MS - DAY_MS) == ({}, Note(skipped=True))


def test_import_counts_a_kept_result_that_is_no_record_as_imported(results):
    agent = agent_with(results, rule="best")
    rows = BoardEntries("b", [lap(60, NOW_MS), lap(50, NOW_MS + 1)], range(2))
    summaries = [agent.must(ImportResults(rows, dry_run=False))[0] for _ in range(2)]
    counts = [(each.imported, each.unchanged, each.superseded) for each in summaries]
    assert counts == ([(2, 0, 0), (0, 2, 0)] if results else [(1, 0, 1), (0, 1, 1)])
