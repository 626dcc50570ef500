"""The Python client's corrections, imports, scoring options and clock, against a real agent."""

import time
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal

import pytest
import pytest_asyncio
from tallyring import AsyncClient, Entry, Malformed, NotRanked, OutOfRange
from tallyring.importing import BATCH_ROWS

pytestmark = pytest.mark.asyncio(loop_scope="module")


@pytest_asyncio.fixture(loop_scope="module")
async def game(api):
    frozen_s = time.time()
    async with AsyncClient(api.url, clock=lambda: frozen_s, timeout_s=60, after_s=30) as client:
        yield client


async def test_the_clock_dates_each_entry_once(api):
    now_s = start_s = int(time.time()) - 60
    async with AsyncClient(api.url, clock=lambda: now_s, timeout_s=60, after_s=30) as game:
        await game.define("dated", rule="sum")
        entry = Entry("dated", "entry", add=1)
        await game.write(entry)
        await game.add("dated", "add")
        await game.send_later(Entry("dated", "queued", add=1))
        game.tally.add("dated", "tallied")
        await game.flush()
        now_s += 5
        assert (await game.write(entry)).duplicate
        last = await game.add("dated", "explicit", at=start_s * 1000)
        page = await game.top("dated", after=last)
    assert [row.reached_at.timestamp() for row in page] == [start_s] * 5


async def test_season_bounds_may_be_datetimes(game):
    start = datetime(2020, 3, 6, 1, 0, 0, 123_456, tzinfo=timezone(timedelta(hours=1)))
    season = {"name": "season:cup", "start": start, "end": start.replace(year=2100), "every": "7d"}
    board = await game.define("seasons", rule="sum", windows=[season])
    (stored,) = board.definition["windows"]
    assert stored["start"] == "2020-03-06T00:00:00.123Z"
    assert stored["end"] == "2100-03-06T00:00:00.123Z"
    assert season["start"] is start
    assert (await game.update("seasons", windows=[season])).definition == board.definition


async def test_corrections_apply_in_call_order_with_a_frozen_clock(game):
    await game.define("fixed", rule="best", decimals=1)
    for score in (90, Decimal("71.5"), 20.5, 3):
        corrected = await game.set_score("fixed", "a/b", score, reason="appeal")
        assert (await game.rank("fixed", "a/b", after=corrected, details=False)).score == score
        removed = await game.remove_score("fixed", "a/b")
        assert (removed.previous, removed.score) == ({"all": score}, {"all": None})
    with pytest.raises(NotRanked):
        await game.rank("fixed", "a/b", after=removed)


async def test_removing_a_member_named_dot_dot_does_not_retire_the_board(game):
    await game.define("kept", rule="sum")
    with pytest.raises(Malformed, match="member"):
        await game.remove_score("kept", "..")
    assert (await game.add("kept", "ann")).score == {"all": 1}


async def test_columns_calendars_and_partial_updates(game):
    columns = [{"name": name, "min": -9, "max": 9, "decimals": 1} for name in ("points", "diff")]
    windows = ["all", {"name": "week", "week_start": "sunday", "reset_hour": 4}]
    before = await game.define("league", rule="sum", columns=columns, windows=windows)
    written = await game.add("league", "ann", {"points": Decimal("0.5")})
    for diff, expected in ((-1, (2, 0)), (0, (1, 1))):
        rank = await game.rank_of_score("league", {"points": 0.5, "diff": diff}, after=written)
        assert (rank.rank, rank.tied) == expected
    updated = await game.update("league", ties="member")
    assert updated.definition == {**before.definition, "ties": "member"}
    assert (await game.update("league", ties=None, windows=windows)).definition == before.definition


async def test_decimal_tallies_are_exact(game):
    await game.define("tips", rule="sum", decimals=1)
    for _ in range(1_001):
        game.tally.add("tips", "ann", Decimal("0.1"))
        game.tally.restore(game.tally.take())
    await game.flush()
    assert (await game.add("tips", "ann", 0.2)).score == {"all": 100.3}


async def test_imports_count_once_and_report_rejected_rows_by_input_position(game):
    await game.define("old", rule="best")
    valid = BATCH_ROWS + 2
    scores = {f"m{n}": n for n in range(valid)} | {"negative": -1}
    for dry_run in (True, False):
        summary = await game.import_scores("old", scores, dry_run=dry_run)
        assert (summary.imported, type(summary.refused[valid])) == (valid, OutOfRange)
    assert (await game.import_scores("old", iter(scores.items()))).unchanged == valid


async def test_imported_results_count_towards_best_of(game):
    await game.define("races", rule="sum", results="keep", best_of=2, windows=["year"])
    at = datetime.now(UTC)
    results = [{"member": "ann", "score": n, "at": at, "key": f"r{n}"} for n in (9, 1, 6)]
    assert (await game.import_results("races", results)).imported == 3
    assert (await game.add("races", "ann", 2, at=at)).score == {f"year:{at.year}": 15}
