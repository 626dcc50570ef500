"""The simulator checks certified bands, groups and the feed, and detects faults in them."""

from collections import Counter
from dataclasses import replace
from itertools import count

import pytest

from agent.boards.bands import Band
from agent.boards.definition import Definition
from agent.boards.finals.protocol import Final, content_digest
from agent.boards.finals.rewards import Rewards
from agent.boards.finals.rows import standing_digest
from agent.boards.groupings import Grouping
from agent.boards.rules.base import Standing
from agent.boards.score_encoding import ScoreEncoding
from agent.boards.windows.spec import WindowSpec
from agent.finals import feed_cursor, standings
from agent.finals.changes import FinalChanges
from agent.store.lists.feed import feed_id
from agent.store.lists.index import Index
from tests.simulator import events as ev
from tests.simulator import payouts, simulate
from tests.simulator.report import play
from tests.simulator.script import settings_of

pytestmark = pytest.mark.slow

SEEDS = (500, 507, *range(501, 507))  # these have groups, bands and payout jobs
OPERATIONS = {
    "certified band checked",
    "crash",
    "cursor used in another region",
    "feed item",
    "partition",
    "revision in the feed",
}


def test_payout_jobs_receive_every_version_with_the_right_bands():
    seen = Counter()
    for seed, theme in ((507, "finals"), (508, "finals"), (509, "deadlines")):
        report = simulate(seed, theme=theme)
        assert report.ok, f"{report.problems}\nrepeat it with: {report.command}"
        seen.update(report.faults)
    assert OPERATIONS - seen.keys() == set()


def reviewed_runs():
    return (simulate(seed, theme=theme) for seed, theme in ((954, "finals"), (951, "deadlines")))


def test_feed_omits_held_windows_until_an_approval_arrives():
    seen = Counter()
    for report in reviewed_runs():
        assert report.ok, f"{report.problems}\nrepeat it with: {report.command}"
        seen.update(report.faults)
    assert all(
        seen[each]
        for each in ("approve done", "released by time", "held version omitted", "partition")
    ), seen


def test_feed_that_lists_a_held_window_is_detected(monkeypatch):
    monkeypatch.setattr(Final, "is_released", lambda *_: True)
    assert any("lists the held" in str(report.problems) for report in reviewed_runs())


def percent_rounded_up(band, rank, total, contains=Band.contains):
    return contains(band, rank - bool(band.top_percent), total)


def resumed_by_number(db, mark, number_of=feed_cursor.number_of):
    """A fault that treats another region's cursor as the end of the feed."""
    return number_of(db, mark) or db.execute("SELECT count(*) FROM final_feed").fetchone()[0]


def local_id(space, version, calls=count()):  # noqa: B008
    return feed_id(space + next(calls).to_bytes(4), version)


FAULTS = {
    "percentage": (Band, "contains", percent_rounded_up, "has the rewards"),
    "group rank": (Index, "count_before", lambda _self, _group, number: number, "has the rewards"),
    "missed change": (FinalChanges, "add", lambda *_: None, "skipped"),
    "ID without version": (payouts, "feed_id", lambda space, _: feed_id(space, 0), "skipped"),
    "local ID": (payouts, "feed_id", local_id, "another ID"),
}


@pytest.mark.parametrize("fault", FAULTS)
def test_fault_is_detected(monkeypatch, fault):
    *patch, problem = FAULTS[fault]
    monkeypatch.setattr(*patch)
    assert any(problem in str(simulate(seed, theme="finals").problems) for seed in SEEDS)


def read_feeds_of_both_sides():
    """Each agent certifies a different board alone, and one job alternates between them."""
    at, later = ev.START_MS, ev.START_MS + 2 * ev.HOUR_MS
    windows, names = (WindowSpec("hour", keep="2d"),), ("laps", "runs")
    bands, groups = (Band("gold", top=1),), (Grouping("country"),)
    board = Definition(rule="sum", windows=windows, bands=bands, groups=groups)
    script = [ev.Change(at, 0, "define", name, board) for name in names]
    script += [
        ev.Exchange(at + 10 + n, n % 2, 1 - n % 2, (1,), (1,), 0, waits=False) for n in range(16)
    ]
    script += [ev.Writes(at + 200, n, ((ev.Figure(names[n], "ada", 1),),)) for n in range(2)]
    for n, name in enumerate(names):
        override = ev.Override(later, n, name, frozenset({1 - n}))
        script += [ev.Keep(later, n), ev.Keep(later, n), override, ev.Certify(later, n, 40)]
    script += [ev.ReadFeed(later + 1, place, None, 10, saves=True) for place in (0, 1, 0)]
    settings = settings_of(0, 1, agents=2, theme="finals")
    return play(replace(settings, loss=0.0, skews_ms=(0, 0), acquainted=True), script)


def test_foreign_cursor_repeats_items_and_skipping_them_is_detected(monkeypatch):
    world = read_feeds_of_both_sides()
    assert not world.problems
    assert world.seen["feed item repeated"]
    monkeypatch.setattr(feed_cursor, "number_of", resumed_by_number)
    assert "skipped" in str(read_feeds_of_both_sides().problems)


def test_copy_without_groups_is_detected(monkeypatch):
    monkeypatch.setattr(standings, "_groups_of", lambda *_: None)
    reports = (simulate(seed, theme="finals") for seed in SEEDS)
    assert any(" copies " in str(report.problems) for report in reports)


def test_different_groups_or_bands_give_different_digests():
    encoding, standing = ScoreEncoding("member", False, 0, 0, 1), Standing(1, 0)
    gold, silver = (Band("gold", top=1),), (Band("silver", top=1),)
    rewards = [None, Rewards(gold, {}), Rewards(silver, {}), Rewards((), {"team": gold})]
    digests = {
        content_digest(0, ["eu"], encoding, b"", 0, standing_digest(b"ann", standing, groups), each)
        for groups in (None, {"team": "a"}, {"team": "b"})
        for each in rewards
    }
    assert len(digests) == 3 * len(rewards)
