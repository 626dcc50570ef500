"""Moving the end of a single season, with one shard and with two."""

from functools import partial

import pytest

from agent.entry import rfc3339
from agent.errors import Refused
from agent.gossip.peer_connection import SUSPECT_S
from agent.retention import collector
from agent.service.admin.alarms import raised
from agent.service.finals.feed import list_finals
from agent.service.finals.override import OverrideRequest, certify_window
from agent.service.finals.standings import show_final
from agent.shards import shard_of
from tests.alarms import alarms_of, following_advice
from tests.integration.fixtures.deletion_rig import Regions, two_regions
from tests.integration.fixtures.ring_rig import DAY, NOON, ring_of

pytestmark = pytest.mark.virtual_time

SEASON = "season:s1"


@pytest.fixture(params=[1, 2])
async def regions(request, tmp_path, monkeypatch):
    monkeypatch.setattr(collector, "PASS_S", 10**6)  # it would hide a missed wake-up
    async with two_regions(tmp_path, request.param) as regions:
        await end_after(regions, 2)
        await regions.play("xp", {"ann": 40, "bob": 30})
        await regions.wait()
        yield regions
        regions.assert_healthy()


async def end_after(regions, days, at="a", **options):
    window = {"name": SEASON, "start": rfc3339(NOON), "end": rfc3339(NOON + round(days * DAY))}
    answer = await regions.define("xp", window | options, at=at)
    await regions.wait()
    return answer


async def standings(regions):
    finals = [
        await regions.call(show_final, name, board="xp", window=SEASON) for name in regions.agents
    ]
    (rows,) = {tuple((row.member, row.score) for row in each.page.entries) for each in finals}
    return list(rows)


async def code_of(call):
    with pytest.raises(Refused) as error:
        await call
    return error.value.code


def alarmed(regions):
    return {name for name, it in regions.agents.items() if raised(it.services)["closed_early"]}


async def switch(regions, stopped, started):
    await regions.stop(stopped)
    await regions.start(started)


async def test_extended_season_keeps_its_scores_and_closes_at_the_new_end(regions):
    await end_after(regions, 4)
    await regions.wait(days=3)
    await regions.play("xp", {"ann": 42}, at="b")
    assert (await regions.final("xp", SEASON), alarmed(regions)) == ("not_certified", set())
    await regions.wait(days=1.1)
    assert await standings(regions) == [("ann", 42), ("bob", 30)]
    assert await code_of(end_after(regions, 9)) == "board_conflict"


async def test_region_that_misses_an_extension_stays_closed_and_raises_an_alarm(regions):
    await regions.stop("b")
    await end_after(regions, 4)
    await switch(regions, "a", "b")
    await regions.play("xp", {"cy": 7}, at="b")
    await regions.wait(days=3)
    await regions.rings[0].advance(SUSPECT_S + 1)
    await regions.start("a")
    await regions.wait()
    assert await code_of(regions.play("xp", {"bob": 99}, at="b")) == "window_closed"
    advice = "send its entries to another region. The alarm clears when the season ends"
    read = partial(alarms_of, regions.agents["b"].services)
    async with following_advice("closed_early", advice, read):
        await regions.play("xp", {"ann": 42})
        assert await regions.final("xp", SEASON) == "not_certified"
        assert alarmed(regions) == {"a", "b"}
        await regions.wait(days=1.1)
    assert await standings(regions) == [("ann", 42), ("bob", 30), ("cy", 7)]
    assert not alarmed(regions)


async def test_region_that_was_stopped_over_the_old_end_continues(regions):
    await regions.stop("b")
    await end_after(regions, 4)
    await regions.wait(days=3)
    await regions.start("b")
    await regions.wait()
    await regions.play("xp", {"ann": 42}, at="b")
    assert not alarmed(regions)


async def test_entries_count_in_a_region_that_misses_an_earlier_end(regions):
    await regions.stop("b")
    await end_after(regions, 1)
    await regions.wait(days=1.5)
    assert await code_of(regions.play("xp", {"bob": 99})) == "window_closed"
    await switch(regions, "a", "b")
    await regions.play("xp", {"ann": 42}, at="b")
    await regions.start("a")
    await regions.wait()
    assert await standings(regions) == [("ann", 42), ("bob", 30)]


async def test_later_of_two_moves_wins_with_the_entries_of_both(regions):
    await regions.stop("b")
    await end_after(regions, 9)
    await regions.play("xp", {"ann": 42})
    await switch(regions, "a", "b")
    await regions.wait(days=1)
    await end_after(regions, 3, at="b")
    await regions.play("xp", {"bob": 31}, at="b")
    await regions.start("a")
    await regions.wait()
    await regions.wait(days=2.1)
    assert await standings(regions) == [("ann", 42), ("bob", 31)]


async def test_ties_are_resolved_by_the_new_length(regions):
    shortened = await end_after(regions, 0.25)
    (warning,) = shortened.warnings  # none about ties, which become finer
    assert shortened.shortened == ["season:s1"]
    assert "ends earlier" in warning
    answer = await end_after(regions, 4)
    assert (answer.windows[0].tick_ms, len(answer.warnings)) == (1_000, 1)
    assert await code_of(end_after(regions, 30_000)) == "tie_budget"
    await regions.wait(days=3)
    for member in ("dee", "cy", "eve"):
        regions.clock.ms += 1_000
        await regions.play("xp", {member: 40})
    await regions.wait(days=1.1)
    assert [member for member, _ in await standings(regions)] == ["ann", "dee", "cy", "eve", "bob"]


async def test_majority_that_misses_an_extension_certifies_by_its_deadline(tmp_path):
    async with ring_of(tmp_path, ("a", "b", "c")) as ring:
        regions = Regions([ring])
        await end_after(regions, 2, certify_after="1h")
        await regions.play("xp", {"ann": 40})
        await regions.wait()
        await regions.stop("b")
        await regions.stop("c")
        await end_after(regions, 4, certify_after="1h")
        await switch(regions, "a", "b")
        await regions.start("c")
        await regions.wait(days=3)
        await ring.advance(SUSPECT_S + 1)
        assert await standings(regions) == [("ann", 40)]
        await regions.start("a")
        await regions.wait()
        await regions.play("xp", {"ann": 42})
        assert (await standings(regions), alarmed(regions)) == ([("ann", 40)], {"a", "b", "c"})
        await regions.wait(days=1.1)
        await regions.call(
            certify_window, board="xp", window=SEASON, options=OverrideRequest(revise=True)
        )
        await regions.wait()
        assert await standings(regions) == [("ann", 42)]


@pytest.mark.parametrize("options", [{}, {"every": "3d"}], ids=["single", "repeating"])
async def test_removed_season_is_added_again_to_delete_its_list(regions, options):
    """The remedy of docs/operations/retention.md. With two shards, shard 0 has no scores."""
    start_ms, other = regions.clock.ms, {"name": "all"}

    def season(days, **more):
        bounds = {"start": rfc3339(start_ms), "end": rfc3339(start_ms + days * DAY)}
        return {"name": SEASON, **bounds, **options, **more}

    member = next(name for name in "abcdef" if shard_of(name.encode(), 2) == 1)
    await regions.define("trophy", season(4), other)
    await regions.play("trophy", {member: 40})
    await regions.define("trophy", season(5), other)
    await regions.wait(days=6)
    (window,) = [each.window for each in (await regions.call(list_finals, board="trophy")).finals]
    await regions.define("trophy", other)
    await regions.wait(days=1)

    wrong = await regions.define("trophy", other, season(6, keep_finals="1h"))
    assert any(rfc3339(start_ms + 5 * DAY) in warning for warning in wrong.warnings)
    await regions.wait(days=1)
    assert await regions.final("trophy", window) == 1
    await regions.define("trophy", other)

    await regions.define("trophy", other, season(5, keep_finals="30d"))
    await regions.wait(days=20)
    assert await regions.final("trophy", window) == 1
    planned = await regions.define("trophy", other, season(5, keep_finals="1d"), preview=True)
    assert [(each.first, each.lists) for each in planned.deleted_finals] == [(window, 1)]
    await regions.wait(days=10)
    assert await regions.final("trophy", window) == "final_deleted"
    if not options:
        assert not (await regions.define("trophy", other)).warnings
