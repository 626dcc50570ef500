"""Disqualifications, expired bans and revisions, in two regions with one shard and with two."""

from functools import partial

import pytest
from tallyring import NotRanked

from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import members
from tests.integration.fixtures.regions_rig import at
from tests.integration.fixtures.sharded_finals_rig import POLL_S, ranked, rows
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")
REGIONS = ("eu", "us")
EVE, BOB, ANN, CY = (*members(0, 2), *members(1, 2))
SCORES = {EVE: 900, ANN: 50, BOB: 40, CY: 30}
BANDS = [{"name": "gold", "top": 1}, {"name": "podium", "top": 2}]


def without(*names):
    return ranked({name: score for name, score in SCORES.items() if name not in names})


async def played(finals, board):
    await finals.board(board, window={"keep": "9d"}, bands=BANDS)
    await finals.play("us", board, SCORES)
    await settled(finals.ring)


async def revised(finals, game, board, day):
    """Revise, and return the rows on which all regions agree."""
    version = (await game.revise(board, day)).version
    first, second = [await finals.final(name, board, day, version=version) for name in REGIONS]
    assert first["certificate"]["hash"] == second["certificate"]["hash"]
    return rows(first)


async def preview(game, board, day):
    changes = (await game.revise(board, day, dry_run=True)).changes
    listed = {
        each.member: (each.change, each.before and each.before.band, each.after and each.after.band)
        for each in changes.members
    }
    assert changes.enters + changes.leaves + changes.changes == len(listed)
    return listed, changes.kept_out


async def has_live_rows(finals, board, window, expected):
    async def top(name):
        return rows(await finals.send(name, "GET", f"/v1/boards/{board}/entries?window={window}"))

    for name in REGIONS:
        await eventually(partial(top, name), equals=expected, poll_s=POLL_S)


async def test_expired_ban_does_not_enter_a_revision_but_a_lifted_one_does(finals, game):
    await played(finals, "bans")
    await game.disqualify("bans", "day", EVE)
    await game.reinstate("bans", "day", EVE)  # says nothing about the ban that follows
    terms = {"until": at(days=finals.days + 3), "reason": "bot"}
    await finals.send("eu", "PUT", f"/v1/bans/{EVE}", terms)
    await finals.send("us", "PUT", f"/v1/boards/bans/bans/{BOB}", terms)
    await settled(finals.ring)
    day = await finals.next_day()
    assert rows(await finals.final("eu", "bans", day)) == without(EVE, BOB)
    await game.unban(BOB, board="bans")
    await finals.send("eu", "PUT", f"/v1/boards/bans/bans/{CY}", terms)  # after its certification
    await finals.next_day(3)

    async def active_bans():
        return (await finals.send("eu", "GET", "/v1/bans"))["bans"]

    await eventually(active_bans, equals=[], poll_s=POLL_S)
    expected = {BOB: ("enters", None, "podium"), CY: ("changes", "podium", None)}
    assert await preview(game, "bans", day) == (expected, [EVE])
    assert await revised(finals, game, "bans", day) == without(EVE)
    await finals.has_late("us", "bans", day, 0)
    assert await active_bans() == []
    explained = await game.explain("bans", EVE, window=day)
    assert (explained.disqualification.by, explained.disqualification.reason) == ("until", "bot")
    await has_live_rows(finals, "bans", "all", without())

    assert (await game.reinstate("bans", day, EVE)).changed
    assert await revised(finals, game, "bans", day) == without()


async def test_ban_that_expires_during_a_revision_stays_in_force(finals, game):
    await played(finals, "slow")
    for member in EVE, ANN:
        terms = {"until": at(days=finals.days + 2)}
        await finals.send("eu", "PUT", f"/v1/boards/slow/bans/{member}", terms)
    day = await finals.next_day()
    await finals.final("us", "slow", day)
    await finals.final("eu", "slow", day)
    async with finals.parted("us"):
        await game.revise("slow", day)
        refuses = (await game.revise("slow", day, dry_run=True)).refuses
        assert f"version 1 of {day} is still being certified" in refuses
        await finals.next_day(2)

        async def is_banned(member):
            return (await game.ban_status(member, board="slow")).banned

        for member in EVE, ANN:
            await eventually(partial(is_banned, member), equals=False, poll_s=POLL_S)
        await game.reinstate("slow", day, ANN)
    assert rows(await finals.final("us", "slow", day, version=1)) == without(EVE)


async def test_disqualification_from_an_open_window_is_certified(finals, game):
    await played(finals, "open")
    async with finals.parted("us"):
        out = await game.disqualify("open", "day", EVE, reason="aimbot")
        await finals.play("us", "open", {EVE: 0})
    assert (out.window, out.changed, out.certified, out.scored) == (finals.today, True, False, True)
    assert not (await game.disqualify("open", "day", EVE, reason="aimbot")).changed
    assert not (await game.disqualify("open", "day", "nobody")).scored
    await has_live_rows(finals, "open", "day", without(EVE))
    await has_live_rows(finals, "open", "all", without())
    with pytest.raises(NotRanked, match="disqualified"):
        await game.rank("open", EVE)
    assert (await finals.send("eu", "GET", f"/v1/bans?member={EVE}"))["bans"] == []
    await Cli(finals.ring["eu"]).says("audit")

    day = await finals.next_day()
    assert rows(await finals.final("us", "open", day)) == without(EVE)
    await finals.play("eu", "open", {EVE: 1})
    await has_live_rows(finals, "open", "day", [(EVE, 1)])
    await game.reinstate("open", day, EVE)
    await finals.has_late("eu", "open", day, 1)
    await has_live_rows(finals, "open", day, without())


async def test_certified_winner_is_disqualified_and_each_result_is_yielded_once(finals, game):
    await played(finals, "paid")
    day, cli, store = await finals.next_day(), Cli(finals.ring["eu"]), {}
    await finals.final("eu", "paid", day)
    payments = {}

    async def results(limit=None):
        taken = []
        async for each in game.final_results(store, board="paid"):
            due, paid = (row.score if row else 0 for row in (each.row, each.previous))
            payments.setdefault(each.key, (each.member, due - paid))
            if len(taken) == limit:
                break  # like a crash just after this result was paid
            taken.append((each.member, *(row and row.rank for row in (each.previous, each.row))))
        return taken

    assert await results(limit=2) == [(EVE, None, 1), (ANN, None, 2)]
    said = await cli.says("disqualify", "paid", day, EVE, "--reason", "aimbot")
    assert "--revise --dry-run" in said
    await settled(finals.ring)
    assert "aimbot" in await cli.says("explain", "paid", EVE, "--window", day)
    assert (await game.final_rank("paid", day, EVE)).banned
    changes = {
        EVE: ("leaves", "gold", None),
        ANN: ("changes", "podium", "gold"),
        BOB: ("changes", None, "podium"),
    }
    assert await preview(game, "paid", day) == (changes, [])
    said = await cli.says("certify", "paid", day, "--revise", "--dry-run")
    text = " ".join(said.split())
    assert text.startswith("members: 0 would enter, 1 leave and 2 change member change certified")
    assert "data as of approval" in text
    assert await revised(finals, game, "paid", day) == without(EVE)

    # Version 0 was replaced halfway. Its interrupted result is repeated, and the rest is skipped.
    resumed = await results()
    for member, score in (SCORES | {EVE: 0}).items():
        assert sum(coins for name, coins in payments.values() if name == member) == score
    assert resumed == [(BOB, None, 3), (ANN, 2, 1), (BOB, 3, 2), (CY, None, 3), (EVE, 1, None)]
    assert await results() == []
    del store["tallyring/cursor/paid"]
    assert await results() == []


async def test_erasure_deletes_a_disqualification(finals, game):
    await finals.board("erased")
    await finals.play("eu", "erased", {"gone": 9, ANN: 1})
    await game.disqualify("erased", "day", "gone", reason="a secret")
    await Cli(finals.ring["eu"]).says("erase", "gone", "--wait", "30")
    day = await finals.next_day()
    assert rows(await finals.final("us", "erased", day)) == [(ANN, 1)]
    path = f"/v1/boards/erased/windows/{day}/disqualifications/gone"
    for method in "PUT", "DELETE":
        assert (await finals.ask("eu", method, path))[1]["code"] == "member_erased"
