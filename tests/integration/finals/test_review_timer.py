"""A timed review pays honest winners without a person, with one shard and with two."""

from functools import partial

import pytest
from tallyring import AsyncClient

from tests.alarms import following_advice
from tests.integration.finals.test_held_payments import (
    enter_results,
    erase,
    is_held_until_revised,
    pays,
    retract,
    review_field,
)
from tests.integration.finals.test_review import approve, feeds_list
from tests.integration.finals.test_revisions import (
    CHAMPION,
    REGIONS,
    ban_ends,
    league,
    results,
)
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.final_cases_rig import payable
from tests.integration.fixtures.local_ring_rig import members
from tests.integration.fixtures.regions_rig import at
from tests.integration.fixtures.sharded_finals_rig import running_finals
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")
UNUSED = iter(members(1, 2_000)[400:])  # not of shard 0, which decides
DAYS = [{"name": "day", "keep": "9d"}]
WINNERS = 150  # more than a page
ALARM = 'tallyring_alarm_raised{alarm="release_late"}'


async def held_day(finals, game, board, size=4, **options):
    """Returns the day and its members from the best, once both regions have checked it."""
    scores = {next(UNUSED): 900 - place for place in range(size)}
    await enter_results(finals, board, scores, **options)
    day = await finals.next_day()
    await results(finals, game, board, day)
    for name in REGIONS:
        await eventually(partial(review_field, finals, name, board, "blocked_by"), equals=[None])
    return day, *scores


async def ban_for_a_day(finals, member):
    await finals.send("eu", "PUT", f"/v1/bans/{member}", {"until": at(days=finals.days, hours=23)})
    await settled(finals.ring)


async def alarm_says(finals, cause):
    """Until the timer has finished an attempt, the cause is that the window is being checked."""

    async def status():
        text = (await Cli(finals.ring["eu"]).call("status")).stdout
        return f"over an hour late: {cause}" in text or text

    await eventually(status, equals=True, poll_s=0.2)


async def serve_a_ban(finals, member):
    await ban_for_a_day(finals, member)
    await finals.next_day()
    await ban_ends(finals, member)


@pytest.mark.parametrize("review", ["12h", "manual"])
@pytest.mark.parametrize("act", ["ban", "disqualify", "retract"])
async def test_removing_a_member_without_a_prize_holds_nothing(finals, game, act, review):
    """Each removal saves another member from relegation."""
    board, division = f"last-{act}-{review}", league(30, 5, relegate=5)
    await finals.define(board, "eu", rule="sum", results="keep", windows=DAYS, groups=[division])
    players = [next(UNUSED) for _ in range(60)]
    await game.import_tiers(board, "league", dict.fromkeys(players, "silver"))
    scores = {player: 900 - place for place, player in enumerate(players)}
    await enter_results(finals, board, scores, review=review, groups=[division])
    day = await finals.next_day()
    assert (await results(finals, game, board, day))[players[-1]].groups["league"].move == "down"
    await {
        "ban": partial(game.ban, players[-1]),
        "disqualify": partial(game.disqualify, board, day, players[-1]),
        "retract": partial(retract, finals, board, players[-1]),
    }[act]()
    await settled(finals.ring)
    if review == "manual":
        assert (await approve(finals, "us", board, day))[0] == 200
    await finals.next_day()
    # The timer also removes a disqualified row, which would otherwise be reported as outdated.
    await feeds_list(finals, board, [int((act, review) == ("disqualify", "12h"))])


@pytest.mark.parametrize("review", ["36h", "manual"])
@pytest.mark.parametrize("is_erased", [False, True])
async def test_expired_ban_of_a_winner_counts(finals, game, review, is_erased):
    board = f"served-{review}-{int(is_erased)}"
    day, eve, ann, *_ = await held_day(finals, game, board, review=review)
    await serve_a_ban(finals, eve)
    if is_erased:
        await erase(finals, game, eve)
    await is_held_until_revised(finals, game, board, day, ann)
    await game.revise(board, day)
    await pays(finals, game, board, day, 2, ann)


async def test_erasure_during_a_ban_does_not_let_it_expire(finals, game):
    day, eve, ann, *_ = await held_day(finals, game, "erased", review="36h")
    await ban_for_a_day(finals, eve)
    await erase(finals, game, eve)
    await finals.next_day(2)
    await pays(finals, game, "erased", day, 1, ann)


async def test_expired_ban_blocks_a_window_that_cannot_be_revised(finals, game):
    day, eve, *_ = await held_day(finals, game, "lost", review="36h")
    await serve_a_ban(finals, eve)
    await finals.send("eu", "POST", "/v1/boards/lost/reset")
    assert await finals.metric("eu", ALARM) == 0
    await finals.next_day()
    command = f"approve lost {day} --generation 0 --as-is"
    advice = f"cannot be revised; review its winners, then run 'tallyring {command}'"
    async with following_advice("release_late", advice, finals.alarm_reader("eu")):
        await Cli(finals.ring["eu"]).says(*command.split())
    await feeds_list(finals, "lost", [0])


@pytest.mark.parametrize("pardon", ["unban", "reinstate"])
async def test_ban_that_a_person_lifts_does_not_count(finals, game, pardon):
    day, eve, *_ = await held_day(finals, game, pardon, review="36h")
    await ban_for_a_day(finals, eve)
    assert await review_field(finals, "us", pardon, "blocked_by") == ["needs_revision"]
    if pardon == "unban":
        await game.unban(eve)
    await finals.next_day()
    await ban_ends(finals, eve)
    if pardon == "reinstate":
        await game.reinstate(pardon, day, eve)
    await finals.next_day()
    await pays(finals, game, pardon, day, 0, eve)


async def test_revised_list_stays_when_the_ban_ends(finals, game):
    day, eve, ann, *_ = await held_day(finals, game, "stays", review="36h")
    await ban_for_a_day(finals, eve)
    await game.revise("stays", day)
    await results(finals, game, "stays", day, 1)
    await finals.next_day()
    await ban_ends(finals, eve)
    assert await review_field(finals, "us", "stays", "needs_revision") == [False]
    await finals.next_day()
    await pays(finals, game, "stays", day, 1, ann)


async def test_ban_after_the_release_is_a_correction_that_expires(finals, game):
    day, eve, *_ = await held_day(finals, game, "after")
    await finals.update("after", "eu", review=None, windows=DAYS)
    await finals.next_day()
    await pays(finals, game, "after", day, 0, eve)
    await finals.next_day()
    await serve_a_ban(finals, eve)
    await game.revise("after", day)
    await pays(finals, game, "after", day, 1, eve)


@pytest.mark.parametrize("shards", [1, 2])
async def test_bans_are_looked_up_without_a_dry_run(shards):
    bands = [{"name": "paid", "top": WINNERS}]
    async with (
        running_finals(REGIONS, shards) as ring,
        AsyncClient(ring.ring["eu"].url) as client,
    ):
        day, *players = await held_day(ring, client, "cup", 2 * WINNERS, bands=bands)
        blocker = partial(review_field, ring, "eu", "cup", "blocked_by")
        scans = partial(ring.metric, "eu", "tallyring_finals_scans_total")
        before = await scans()
        for number in range(10):
            await client.ban(f"spammer{number}")
            await client.erase(f"guest{number}")
            assert await blocker() == [None]
        assert await scans() <= before + shards  # each shard may still look for late changes
        await client.ban(players[WINNERS])
        assert await blocker() == [None]
        await client.ban(players[WINNERS - 1])
        assert await blocker() == ["needs_revision"]
        await ring.next_day()
        await feeds_list(ring, "cup", [1])
        rows = await results(ring, client, "cup", day, 1)
        paid = [member for member, row in rows.items() if row.band]
        assert paid == [*players[: WINNERS - 1], players[WINNERS + 1]]


async def test_window_opts_out_of_review_and_expires(finals, game):
    cli, ann, bob = Cli(finals.ring["eu"]), next(UNUSED), next(UNUSED)
    define = "board", "define", "both", "--rule", "sum", "--review", "manual", "--window", "week"
    await cli.says(*define, "--window", "day,keep=1d")
    await finals.play("eu", "both", {ann: 1})
    await settled(finals.ring)
    first = await finals.next_day()
    await results(finals, game, "both", first)
    outcome = await cli.call("board", "update", "both", "--window", "day,review=false")
    assert "keep 1d, exempt from review" in await cli.says("board", "show", "both")
    assert f"does not release {first}" in outcome.stderr
    await cli.says("approve", "both", first)
    await finals.play("eu", "both", {bob: 1})
    await settled(finals.ring)
    second = await finals.next_day(9)

    async def windows_with_scores():
        previews = [
            await finals.send("eu", "DELETE", f"/v1/members/{each}?dry_run=true")
            for each in (ann, bob)
        ]
        return [preview["cells"]["both"] for preview in previews]

    async def held_names():
        return {each.window.partition(":")[0] for each in await game.reviews(board="both")}

    await eventually(windows_with_scores, equals=[1, 1])
    await eventually(held_names, equals={"week"})
    assert {each.window for each in await game.finals(board="both")} == {first, second}
    assert "windows[1].review" in (await cli.call(*define, "--window", "all,review=false")).stderr


THREE = ("eu", "us", "ap")


@pytest.mark.parametrize("shards", [1, 2])
async def test_majority_revises_and_releases_after_certify_after(shards):
    """`ap` is down from before the close of `early`, and from after the certification of `late`."""
    eve, ann, bob = (next(UNUSED) for _ in range(3))
    async with running_finals(THREE, shards) as ring:

        async def play(board, certify_after, review):
            window, groups = {"keep": "9d", "certify_after": certify_after}, [league(3, 1)]
            await ring.board(board, window=window, bands=CHAMPION, groups=groups, review=review)
            await ring.play("eu", board, {eve: 900, ann: 30, bob: 20})
            await settled(ring.ring)

        async def has_paid(name, board, day, version, winner):
            await eventually(partial(payable, ring, name, board), equals=[version])
            final = await ring.final(name, board, day, version=version)
            assert [row["member"] for row in final["entries"] if row["band"]] == [winner]
            assert not final["conflict"]
            return final["certificate"]

        await play("late", "2d", "36h")
        await play("stalled", "2d", "36h")
        await play("waits", None, "36h")
        first = await ring.next_day()
        for board in "late", "stalled", "waits":
            await ring.final("ap", board, first)
        await play("early", "6h", "12h")
        await play("clean", "6h", "12h")
        async with ring.parted("ap"):
            second = await ring.next_day()
            for board in "early", "clean":
                assert (await ring.final("us", board, second))["certificate"]["without"] == ["ap"]
            for board in "early", "late", "stalled", "waits":
                await ring.send("us", "PUT", f"/v1/boards/{board}/bans/{eve}", {})
            assert (await ring.certify("us", "stalled", first, revise=True))[0] == 200
            await ring.next_day()
            assert (await has_paid("eu", "early", second, 1, ann))["without"] == ["ap"]
            await has_paid("eu", "clean", second, 0, eve)
            await eventually(partial(ring.metric, "eu", ALARM), equals=1)
            await alarm_says(ring, f"waits {first} waits to hear from ap; restore or remove ap")
            assert await payable(ring, "eu", "late") == []

            await ring.next_day(2)
            assert (await has_paid("us", "late", first, 1, ann))["by"] == "timer"
            await has_paid("us", "stalled", first, 2, ann)
            assert [await payable(ring, "ap", board) for board in ("late", "stalled")] == [[], []]
            assert await payable(ring, "eu", "waits") == []
        for board, version in ("late", 1), ("stalled", 2), ("waits", 1):
            await has_paid("ap", board, first, version, ann)
        await eventually(partial(ring.metric, "eu", ALARM), equals=0)
