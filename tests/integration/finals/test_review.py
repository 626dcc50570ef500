"""Held windows and their release, in two regions with one shard and with two."""

import json
from functools import partial

import pytest
from tallyring import FinalChanged

from tests.integration.finals.test_final_cases_split import before_a_split
from tests.integration.finals.test_revisions import (
    ANN,
    BOB,
    CHAMPION,
    EVE,
    PLAYERS,
    REGIONS,
    descending,
    has_tiers,
    league,
    played,
    results,
)
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.final_cases_rig import payable
from tests.integration.shards.test_split import split
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")


async def held_day(finals, game, board, review="manual"):
    await played(finals, board, descending([EVE, ANN, BOB]), bands=CHAMPION, review=review)
    day = await finals.next_day()
    await results(finals, game, board, day)
    return day


async def feeds_list(finals, board, versions):
    await settled(finals.ring)
    for name in REGIONS:
        await eventually(partial(payable, finals, name, board), equals=versions)


async def approve(finals, name, board, day):
    hash_ = (await finals.final(name, board, day))["certificate"]["hash"]
    path = f"/v1/boards/{board}/windows/{day}/approve"
    while True:  # as the clients do; the agent waits before each response
        status, response = await finals.ask(name, "POST", path, {"hash": hash_})
        if not response.get("in_progress"):
            return status, response


async def test_feed_lists_only_the_approved_revision(finals, game):
    day, cli = await held_day(finals, game, "manual"), Cli(finals.ring["us"])
    first = await game.final_top("manual", day)
    assert (first.held, first.release_at, first.needs_revision) == (True, None, False)
    assert (await game.final_rank("manual", day, EVE)).held
    await feeds_list(finals, "manual", [])
    assert "held for review" in await cli.says("finals", "--board", "manual")

    await game.disqualify("manual", day, EVE)
    await game.ban(EVE)
    assert [each.needs_revision for each in await game.reviews(board="manual")] == [True]
    assert (await approve(finals, "eu", "manual", day))[1]["code"] == "final_conflict"
    await game.revise("manual", day)
    await results(finals, game, "manual", day, 1)
    await game.unban(EVE)
    await feeds_list(finals, "manual", [])
    with pytest.raises(FinalChanged):
        await game.approve("manual", day, first.hash)

    assert "version 1 is released" in await cli.says("approve", "manual", day)
    await feeds_list(finals, "manual", [1])
    assert [each.version for each in await game.finals(board="manual")] == [1]
    assert not (await game.final_rank("manual", day, ANN)).held
    assert await game.reviews(board="manual") == []
    await game.revise("manual", day)
    await feeds_list(finals, "manual", [2])


async def test_time_releases_a_window_after_any_revision_that_it_needs(finals, game):
    await played(finals, "clean", {ANN: 1}, review="36h")
    day = await held_day(finals, game, "timed", "36h")
    await results(finals, game, "clean", day)
    assert (await game.final_top("timed", day)).release_at is not None
    await game.disqualify("timed", day, EVE)
    await game.disqualify("clean", day, EVE)  # who has no row there
    await finals.next_day()
    await feeds_list(finals, "clean", [])
    await feeds_list(finals, "timed", [])
    await finals.next_day()
    await feeds_list(finals, "clean", [0])
    await feeds_list(finals, "timed", [1])


async def test_option_applies_to_windows_certified_afterwards(finals, game):
    before = await held_day(finals, game, "option", None)
    await Cli(finals.ring["eu"]).says("board", "update", "option", "--review", "manual")
    await finals.play("eu", "option", {ANN: 1})
    await settled(finals.ring)
    during = await finals.next_day()
    await game.revise("option", before)
    await results(finals, game, "option", before, 1)
    await results(finals, game, "option", during)
    await Cli(finals.ring["eu"]).says("board", "update", "option", "--unset", "review")
    await game.revise("option", during)
    await results(finals, game, "option", during, 1)
    assert {each.window for each in await game.finals(board="option")} == {before}


async def test_approval_wins_over_a_concurrent_disqualification(finals, game):
    day = await held_day(finals, game, "split")
    async with finals.parted("us"):
        assert (await approve(finals, "us", "split", day))[0] == 200
        await game.disqualify("split", day, EVE)
        assert [await payable(finals, name, "split") for name in REGIONS] == [[], [0]]
    await feeds_list(finals, "split", [0])
    cli = Cli(finals.ring["eu"])
    reviews = json.loads((await cli.call("status", "--json")).stdout)["reviews"]
    assert [(e["held"], e["needs_revision"]) for e in reviews if e["board"] == "split"] == [
        (False, True)
    ]
    assert "needs a revision" in await cli.says("finals", "--board", "split")
    await game.revise("split", day)
    await feeds_list(finals, "split", [1])


async def test_approval_is_rejected_during_a_revision(finals, game):
    day = await held_day(finals, game, "revising")
    body = {"hash": (await finals.final("eu", "revising", day))["certificate"]["hash"]}
    async with finals.parted("us"):  # so the revision cannot finish
        await game.revise("revising", day)
        for as_is in False, True:
            path = f"/v1/boards/revising/windows/{day}/approve"
            status, problem = await finals.ask("eu", "POST", path, body | {"as_is": as_is})
            assert (status, problem.get("code")) == (409, "final_conflict")
        assert [each.blocked_by for each in await game.reviews(board="revising")] == ["revising"]
        assert await payable(finals, "eu", "revising") == []
    await results(finals, game, "revising", day, 1)
    await feeds_list(finals, "revising", [])


async def test_league_moves_players_while_held_with_a_deadline(finals, game):
    options = {"groups": [league(3, 1)], "review": "manual"}
    await played(finals, "moves", descending(PLAYERS[:3]), {"certify_after": "1h"}, **options)
    day = await finals.next_day()
    await results(finals, game, "moves", day)
    await has_tiers(game, "moves", {PLAYERS[0]: "silver"})
    await feeds_list(finals, "moves", [])


@pytest.mark.parametrize("review", ["", "soon", "1s", "400d", 5])
async def test_invalid_review_is_rejected(finals, review):
    status, problem = await finals.ask(
        "eu", "PUT", "/v1/boards/bad", {"rule": "sum", "review": review}
    )
    assert status in (400, 422)
    assert "review" in problem["detail"]


async def test_split_keeps_holds_and_approvals():
    async with before_a_split("a") as ring:
        for board in "held", "approved":
            await ring.board(board, review="manual")
            await ring.play("a", board, {ANN: 2, EVE: 1})
        day = await ring.next_day()
        await ring.final("a", "held", day)
        assert (await approve(ring, "a", "approved", day))[0] == 200
        await split(ring.ring, "a", 2)
        held = [(await ring.final("a", board, day)).get("held") for board in ("held", "approved")]
        assert (held, await payable(ring, "a", "held")) == ([True, None], [])
