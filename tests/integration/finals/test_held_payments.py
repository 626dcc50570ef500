"""A held window pays no member whom a moderator has removed, with one shard and with two."""

import os
import signal
from functools import partial

import pytest

from tests.integration.finals.test_review import approve, feeds_list
from tests.integration.finals.test_revisions import (
    CHAMPION,
    PLAYERS,
    REGIONS,
    descending,
    league,
    results,
)
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.final_cases_rig import payable
from tests.integration.fixtures.local_ring_rig import members, process_at
from tests.integration.fixtures.regions_rig import at
from tests.integration.fixtures.sharded_finals_rig import running_finals
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")
UNUSED = iter(members(1, 400)[len(PLAYERS) :])  # not of shard 0, which decides


async def enter_results(finals, board, scores, **options):
    options = {"rule": "sum", "results": "keep", "bands": CHAMPION, "review": "12h", **options}
    await finals.define(board, "eu", windows=[{"name": "day", "keep": "2d"}], **options)
    entries = [
        {"member": member, "add": score, "key": "match", "at": at(days=finals.days)}
        for member, score in scores.items()
    ]
    response = await finals.send("eu", "POST", f"/v1/boards/{board}/entries", {"entries": entries})
    assert not response.get("refused"), response
    await settled(finals.ring)


async def held_day(finals, game, board, **options):
    """Returns the day, and its four members from the best."""
    scores = {next(UNUSED): score for score in (900, 30, 20, 10)}
    await enter_results(finals, board, scores, **options)
    day = await finals.next_day()
    await results(finals, game, board, day)
    return day, *scores


async def review_field(finals, name, board, field):
    listed = await finals.send(name, "GET", f"/v1/finals/review?board={board}")
    return [window.get(field) for window in listed["windows"]]


async def retract(finals, board, member):
    await finals.send("eu", "DELETE", f"/v1/boards/{board}/results/{member}/match")


async def erase(finals, game, member, among=all):
    """Erase a member, and wait until its bans are deleted by all agents, or by any."""
    await game.erase(member)

    async def is_confirmed():
        receipt = await finals.send("eu", "GET", f"/v1/members/{member}")
        return among(each["confirmed_at"] for each in receipt["confirmations"])

    await eventually(is_confirmed)


async def pays(finals, game, board, day, version, winner):
    await feeds_list(finals, board, [version])
    assert [row.member for row in await game.final_top(board, day) if row.band] == [winner]


async def is_held_until_revised(finals, game, board, day, winner):
    """Approvals are rejected. The timer then revises the window, or else a person does."""
    await settled(finals.ring)
    for name in REGIONS:
        assert (await approve(finals, name, board, day))[1].get("code") == "final_conflict"
        assert (await finals.final(name, board, day))["needs_revision"]
    await feeds_list(finals, board, [])
    page = await game.final_top(board, day)
    if page.release_at:
        await finals.next_day()
    else:
        await game.revise(board, day)
        await results(finals, game, board, day, page.version + 1)
        assert (await approve(finals, "us", board, day))[0] == 200
    await pays(finals, game, board, day, page.version + 1, winner)


@pytest.mark.parametrize(
    "acts", ["ban", "retract", "disqualify-erase", "ban-erase", "retract-erase"]
)
async def test_removed_winner_holds_the_window(finals, game, acts):
    day, eve, ann, *_ = await held_day(finals, game, acts)
    assert await review_field(finals, "eu", acts, "needs_revision") == [False]
    commands = {
        "ban": partial(game.ban, eve),
        "retract": partial(retract, finals, acts, eve),
        "disqualify": partial(game.disqualify, acts, day, eve),
        "erase": partial(erase, finals, game, eve),
    }
    for act in acts.split("-"):
        await commands[act]()
    await is_held_until_revised(finals, game, acts, day, ann)


async def test_erasure_of_a_discounted_winner_does_not_release_an_overdue_window(finals, game):
    board, eve, ann = "discounted", next(UNUSED), next(UNUSED)
    await finals.board(board, bands=CHAMPION, review="manual")
    await finals.play("eu", board, {eve: 900, ann: 30})
    await finals.play("us", board, {eve: 1})
    day = await finals.next_day()
    await results(finals, game, board, day)
    discount = {"board": board, "member": eve, "agent": "eu"}
    await finals.send("eu", "POST", "/v1/ring/discount", discount)
    await finals.next_day()
    await erase(finals, game, eve)
    await is_held_until_revised(finals, game, board, day, ann)


async def test_erasure_holds_nothing_for_a_retraction_that_the_list_has(finals, game):
    eve = next(UNUSED)
    await enter_results(finals, "applied", {eve: 900, next(UNUSED): 30})
    entry = {"member": eve, "add": 50, "key": "fair", "at": at(days=finals.days)}
    await finals.send("eu", "POST", "/v1/boards/applied/entries", entry)
    await retract(finals, "applied", eve)
    await results(finals, game, "applied", await finals.next_day())
    await erase(finals, game, eve)
    await finals.next_day()
    await feeds_list(finals, "applied", [0])


async def test_item_stays_held_for_a_retraction_but_not_for_its_namesake(finals, game):
    day, first, second, *_ = await held_day(finals, game, "items", members="items")
    await game.ban(first)
    await erase(finals, game, second)
    await eventually(partial(review_field, finals, "eu", "items", "blocked_by"), equals=[None])
    await retract(finals, "items", first)
    await is_held_until_revised(finals, game, "items", day, second)


async def test_region_that_never_saw_an_erased_disqualification_holds_too(finals, game):
    day, eve, ann, *_ = await held_day(finals, game, "unseen")
    async with finals.parted("us"):
        await game.disqualify("unseen", day, eve)
        await erase(finals, game, eve, among=any)
    await is_held_until_revised(finals, game, "unseen", day, ann)


async def test_reinstated_winner_holds_the_window(finals, game):
    day, eve, *_ = await held_day(finals, game, "appeal")
    await game.disqualify("appeal", day, eve)
    await game.revise("appeal", day)
    await results(finals, game, "appeal", day, 1)
    await game.reinstate("appeal", day, eve)
    await is_held_until_revised(finals, game, "appeal", day, eve)


async def test_erasure_and_acts_that_change_no_prize_hold_nothing(finals, game):
    _, first, _, third, fourth = await held_day(finals, game, "harmless")
    await erase(finals, game, first)
    await game.ban(third)
    await retract(finals, "harmless", fourth)
    await finals.next_day()
    await feeds_list(finals, "harmless", [0])


@pytest.mark.parametrize("act", ["harmless", "discounted", "corrected"])
async def test_late_entries_hold_nothing_and_hide_no_act(finals, act):
    board, (eve, ann, bob, late) = f"late-{act}", [next(UNUSED) for _ in range(4)]
    await finals.board(board, bands=CHAMPION, review="manual")
    await finals.play("eu", board, {eve: 900, ann: 30, bob: 20})
    await settled(finals.ring)
    async with finals.parted("us"):
        await finals.play("us", board, {late: 5_000, ann: 1_000})
        if act == "corrected":
            correction = {"score": 0, "reason": "bot"}
            path = f"/v1/boards/{board}/entries/{eve}?window={finals.today}"
            await finals.send("us", "PUT", path, correction)
        day = await finals.next_day()
        await finals.override("eu", board, day, "us")
        assert (await finals.final("eu", board, day))["total"] == 3
    await settled(finals.ring)
    discount = {"board": board, "member": eve if act == "discounted" else bob, "agent": "eu"}
    await finals.send("eu", "POST", "/v1/ring/discount", discount)
    blocker = partial(review_field, finals, "eu", board, "blocked_by")
    await eventually(blocker, equals=[None if act == "harmless" else "needs_revision"])


async def test_changed_promotion_holds_the_window(finals, game):
    scores = descending(PLAYERS[:3])
    await enter_results(finals, "moves", scores, bands=None, groups=[league(3, 1)])
    await results(finals, game, "moves", await finals.next_day())
    for member, expected in (PLAYERS[2], None), (PLAYERS[0], "needs_revision"):
        await retract(finals, "moves", member)
        blocker = partial(review_field, finals, "eu", "moves", "blocked_by")
        await eventually(blocker, equals=[expected])


async def test_held_window_outlasts_keep(finals, game):
    day, eve, ann, *_ = await held_day(finals, game, "overdue", review="manual")
    await game.disqualify("overdue", day, eve)
    await finals.next_day(5)
    assert f"overdue {day} is overdue" in (await Cli(finals.ring["eu"]).call("status")).stdout
    await is_held_until_revised(finals, game, "overdue", day, ann)


async def test_timer_waits_for_every_agent_unless_approved(finals, game):
    await enter_results(finals, "urgent", {"ann": 1})
    day, eve, ann, *_ = await held_day(finals, game, "parted")
    await results(finals, game, "urgent", day)
    async with finals.parted("us"):
        await game.disqualify("parted", day, eve)
        await finals.next_day()

        async def status_names_the_wait():
            return "waits to hear from eu" in (await Cli(finals.ring["us"]).call("status")).stdout

        await eventually(status_names_the_wait)
        assert (await approve(finals, "us", "urgent", day))[0] == 200
        assert [await payable(finals, "us", each) for each in ("parted", "urgent")] == [[], [0]]
    await pays(finals, game, "parted", day, 1, ann)


async def test_reset_names_the_window_and_does_not_release_it(finals, game):
    day, eve, *_ = await held_day(finals, game, "reset")
    cli = Cli(finals.ring["eu"])
    await game.disqualify("reset", day, eve)
    for flag in "--dry-run", "--yes":
        assert f"{day}: held for review" in (await cli.call("board", "reset", "reset", flag)).stderr
    await finals.next_day()
    command = "approve", "reset", day, "--generation", "0"
    assert "--as-is" in (await cli.call(*command)).stderr
    assert " ".join(command) in await cli.says("finals", "--board", "reset")
    await feeds_list(finals, "reset", [])
    await cli.says(*command, "--as-is")
    await feeds_list(finals, "reset", [0])


@pytest.mark.parametrize("act", ["none", "revised", "retracted", "reinstated"])
async def test_only_an_unapplied_act_holds_a_window_after_a_reset(finals, game, act):
    board = f"reset-{act}"
    day, eve, *_ = await held_day(finals, game, board)
    if act in ("revised", "reinstated"):
        await (
            retract(finals, board, eve) if act == "revised" else game.disqualify(board, day, eve)
        )
        await finals.certify("eu", board, day, revise=True)
        for region in ("eu", "us"):
            await finals.final(region, board, day, version=1)
    async with finals.parted("us"):  # so that no dry run in us includes the act
        await finals.send("us", "POST", f"/v1/boards/{board}/reset")
        if act == "retracted":
            await retract(finals, board, eve)
        elif act == "reinstated":
            await game.reinstate(board, day, eve)
    await finals.next_day()

    async def is_blocked():
        return await review_field(finals, "us", board, "blocked_by") == ["unrevisable"]

    if act in ("retracted", "reinstated"):
        await eventually(is_blocked)
    await feeds_list(finals, board, {"none": [0], "revised": [1]}.get(act, []))


async def test_removed_window_keeps_its_scores_while_it_is_held():
    async with running_finals(("eu",), 2) as region:
        eve, boards = next(UNUSED), {"clean": "manual", "cheated": "manual", "free": None}
        for board, review in boards.items():
            await enter_results(region, board, {eve: 900, "ann": 30}, review=review)
        day = await region.next_day()
        for board in boards:
            await region.final("eu", board, day)
        await retract(region, "cheated", eve)
        for board in boards:
            await region.update(board, "eu", windows=[{"name": "week"}], review=None)
        await region.next_day(3)

        async def boards_with_scores():
            preview = await region.send("eu", "DELETE", f"/v1/members/{eve}?dry_run=true")
            return sorted(board for board, cells in preview["cells"].items())

        await eventually(boards_with_scores, equals=["cheated", "clean"])
        for board, expected in ("cheated", "unrevisable"), ("clean", None):
            blocker = partial(review_field, region, "eu", board, "blocked_by")
            await eventually(blocker, equals=[expected])
        assert (await approve(region, "eu", "clean", day))[0] == 200
        await eventually(boards_with_scores, equals=["cheated"])


async def test_retiring_a_board_names_its_held_window(finals, game):
    day, *_ = await held_day(finals, game, "retired")
    await eventually(partial(review_field, finals, "eu", "retired", "blocked_by"), equals=[None])
    outcome = await Cli(finals.ring["eu"]).call("board", "retire", "retired")
    assert f"{day}: held for review" in outcome.stderr


async def test_export_warns_until_the_window_is_approved_as_it_is(finals, game, tmp_path):
    day, eve, *_ = await held_day(finals, game, "as-is")
    export = partial(
        Cli(finals.ring["eu"]).call, "final", "as-is", day, "--output", str(tmp_path / "day.jsonl")
    )
    await game.ban(eve)
    assert "held" in (await export()).stderr
    await game.approve("as-is", day, (await game.final_top("as-is", day)).hash, as_is=True)
    await feeds_list(finals, "as-is", [0])
    assert not (await export()).stderr


async def test_dry_run_is_reused_only_while_every_shard_confirms_it():
    async with running_finals(("eu",), 2) as region:
        await enter_results(region, "cup", {"ann": 1})
        day = await region.next_day()
        blocker = partial(review_field, region, "eu", "cup", "blocked_by")
        await eventually(blocker, equals=[None])
        scans = partial(region.metric, "eu", "tallyring_finals_scans_total")
        before = await scans()
        assert [await blocker() for _ in range(20)] == [[None]] * 20
        assert 0 < await scans() <= before + 2  # each shard may still look for late changes

        second_shard = process_at(region.ring["eu"].port + 1)
        os.kill(second_shard, signal.SIGSTOP)
        try:
            assert await blocker() == ["unchecked"]
            problem = (await approve(region, "eu", "cup", day))[1]
            assert (problem["code"], "cannot be checked" in problem["detail"]) == ("busy", True)
        finally:
            os.kill(second_shard, signal.SIGCONT)
        await eventually(blocker, equals=[None])
