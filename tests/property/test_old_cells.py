"""Cells that only old releases wrote still merge, because they return from peers and backups.

Each case of tests/golden/old-cells.json has the rows that a release's own code stored for its
`steps`, by region. They are frozen: today's code cannot write them.
"""

import json
from pathlib import Path

import msgspec
import pytest

from agent.boards.groupings import Grouping
from agent.boards.windows.record_buckets import RECORD_BUCKET_MS
from agent.boards.windows.spec import WindowSpec
from agent.crdt import compensation, discount
from agent.crdt.adjustment import adjustment_in
from agent.crdt.cell import Row
from agent.crdt.group import group_in
from agent.crdt.slot import Kind
from agent.errors import Conflict
from agent.replica.exchange import Chunk
from agent.replica.member_merges import MemberQuery, Pair
from agent.replica.merge_plans import Planner
from agent.replica.received import Merge
from tests.property.test_corrections import score
from tests.property.test_discounts import SUM, check_totals, discount_of, sliding
from tests.property.test_member_merges import DAY_MS, Merging
from tests.property.test_past_imports import THREE_DAYS, Region
from tests.property.test_past_undo import standings
from tests.simulator.combined import combined_standing
from tests.unit.core_agents import NOW_MS, check_equal, meet, three

CASES = json.loads((Path(__file__).parents[1] / "golden/old-cells.json").read_text())
OLD_LOG = 9_000


def old_rows(case, region):
    return tuple(
        Row(*(bytes.fromhex(part) if isinstance(part, str) else part for part in row))
        for row in CASES[case]["rows"][region]
    )


def merge_of(case, region):
    return Merge("old", Chunk(OLD_LOG, 0, 1, False, old_rows(case, region), {}), None)


def upgraded(case, rule, **options):
    """Three regions, each with the rows that it had in the old release."""
    regions = Merging(rule, **options)
    regions.now_ms += 60_000  # after the recorded steps
    for region in CASES[case]["rows"]:
        regions.run(region, merge_of(case, region))
    return regions


# The guest had 10 and the user 20. (guest, user), then the user after a repeat.
@pytest.mark.parametrize(
    ("case", "steps", "scores", "repeated"),
    [
        ("merge of a best score", "us add guest 40", (None, 20), 40),
        ("merge of a best score", "heal, eu add guest 25, eu merge, us add guest 40", (40, 25), 40),
        ("merge of a corrected best score", "eu add guest 6", (6, 20), 20),
    ],
)
def test_merge_that_did_not_record_what_it_moved(case, steps, scores, repeated):
    regions = upgraded(case, "best")
    regions.steps(steps)
    assert regions.scores("guest", "user") == scores
    regions.steps("ap merge, us merge")
    assert regions.scores("guest", "user") == (None, repeated)
    assert regions.merge("eu") == []


@pytest.mark.parametrize(
    ("case", "rule", "stored", "repeat", "repeated"),
    [
        ("merge of a total and a history", "sum", 980, "eu merge", 980),
        ("merge that postponed a history", "sum", 980, "eu merge", 500),
        ("total and history on latest", "latest", 1200, "eu past user 1200", 1500),
        ("rewind over a history on sum", "sum", 5, "eu past user 700", 5),
        ("rewind over a history on best", "best", 5, "eu past user 700", 5),
        ("rewind without a suffix", "sum", 705, "eu past user 700", 705),
    ],
)
def test_history_keeps_its_stored_score(case, rule, stored, repeat, repeated):
    """`stored` is the score that the old release served."""
    regions = upgraded(case, rule)
    assert regions.scores("user") == (stored,)
    regions.steps(repeat)
    assert regions.scores("user") == (repeated,)


def test_merge_that_only_its_board_records_keeps_the_guest_from_another_user():
    windows = (WindowSpec("day", grace="0s"),)
    regions = upgraded("merge that recorded itself on the board", "sum", windows=windows)
    store, now_ms = regions.agents["eu"].store, regions.now_ms + DAY_MS

    def check_target(user):
        pair = Pair(b"guest", user)
        located = store.snapshot().locate([pair.guest])
        planner = Planner(store.state(), pair, located, lambda _: True)
        queries = (MemberQuery(pair, member, planner.places) for member in pair)
        stored = [query.read(store.load, store.state(), now_ms) for query in queries]
        planner.check_target(planner.plan(*stored, now_ms, is_unlimited=True), *stored)

    check_target(b"user")
    with pytest.raises(Conflict) as error:
        check_target(b"other")
    assert error.value.code == "already_merged"


def test_repeated_merge_releases_the_seat_that_the_guest_kept():
    room = Grouping("room", size=4)
    options = {"windows": (WindowSpec("day"),), "groups": (room,)}
    regions = upgraded("merge that left a seat", "best", **options)

    def seats():
        return [group_in(regions.cells("eu", name)[room.slot]) for name in ("guest", "user")]

    guest_seat, user_seat = seats()
    assert guest_seat.startswith(b"easy/")
    regions.steps("eu merge")
    assert (seats(), regions.scores("guest", "user")) == ([b"", user_seat], (None, 5))


def test_repeated_merge_passes_on_a_league_seat():
    league = msgspec.convert({"name": "league", "size": 10, "tiers": [{"name": "only"}]}, Grouping)
    options = {"windows": (WindowSpec("day"),), "groups": (league,)}
    regions = upgraded("merge that left a league seat", "best", **options)
    assert group_in(regions.cells("eu", "guest")[league.slot])
    regions.steps("eu merge")
    assert not group_in(regions.cells("eu", "guest")[league.slot])
    assert group_in(regions.cells("eu", "user")[league.slot])
    assert regions.scores("guest", "user") == (None, 5)


def test_repeated_merge_moves_a_closed_day_within_a_sliding_window():
    windows = WindowSpec("day", grace="0s"), WindowSpec("last:7d")
    regions = upgraded("merge that left a closed day", "sum", windows=windows)
    regions.now_ms += DAY_MS
    store = regions.agents["eu"].store

    def last_week(member):
        board = store.state().catalog.board("board")
        window = board.window_or_range("last:7d", regions.now_ms)
        return (standing := combined_standing(store.snapshot(), window, member)) and standing.score

    assert [last_week(b"guest"), last_week(b"user")] == [5, None]
    regions.steps("eu merge")
    assert [last_week(b"guest"), last_week(b"user")] == [None, 5]


def test_undo_removes_a_member_that_zeros_left_ranked():
    region = Region("eu")
    region.run(merge_of("history replaced by zeros", "eu"))
    assert {score for score, _ in standings(region).values()} == {0}
    region.load(THREE_DAYS, is_undo=True)
    assert standings(region) == {}


def test_repeated_replacement_unranks_a_deleted_row():
    region = Region("eu")
    region.run(merge_of("history replaced without a row", "eu"))
    assert standings(region)["day:2025-10-07"][0] == 0
    region.load({3: 10, 1: 40}, replace=True)
    assert "day:2025-10-07" not in standings(region)
    assert standings(region)["all"][0] == 50


def test_discount_leaves_a_correction_without_a_baseline_its_score():
    agents = a, _, _ = three(SUM)
    a.take(*old_rows("correction without a baseline", "a"))
    assert adjustment_in(a.of_kind(Kind.ADJUSTMENT)[0].value).baseline is None
    (outcome,) = a.must(discount_of(a, "b"), now_ms=NOW_MS + 10)
    assert (outcome.amounts, outcome.corrected, score(a), sliding(a)) == ({}, ["all"], 70, 70)
    meet(*agents)
    check_equal(agents)


def test_discount_after_duplicates_without_an_archive():
    agents = a, b = three(SUM, names="ab")
    now_ms = NOW_MS + 200 * RECORD_BUCKET_MS
    rows = old_rows("duplicates without an archive", "a")
    assert not any(compensation.is_archive(row.slot) for row in rows)
    a.take(*rows, now_ms=now_ms)
    assert score(a) == 1_000
    a.must(discount_of(a, "b"), now_ms=now_ms)
    assert any(discount.is_discount(row.slot) for row in a.rows())
    meet(*agents, now_ms=now_ms)
    check_totals(a)
    assert score(a) == score(b) == 1_000
