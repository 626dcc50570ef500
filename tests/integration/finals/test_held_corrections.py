"""Scores are corrected while a window is held, with one shard and with two.

The cases follow the table "Changes during a review" in docs/reference/final-standings.md.
"""

from datetime import datetime
from functools import partial

import pytest
import pytest_asyncio
from tallyring import AsyncClient, WindowClosed

from tests.integration.finals.test_held_payments import (
    erase,
    is_held_until_revised,
    pays,
    review_field,
)
from tests.integration.finals.test_review import approve, feeds_list
from tests.integration.finals.test_revisions import CHAMPION, REGIONS, league, moved, results
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import members
from tests.integration.fixtures.payout_rig import APPROVE, REPAIR, Review
from tests.integration.fixtures.regions_rig import at
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")
UNUSED = iter(members(1, 600))  # not of shard 0, which decides


def client_of(finals, region):
    """A client whose corrections are dated by the ring's manual clock."""
    return AsyncClient(
        finals.ring[region].url,
        timeout_s=60,
        clock=lambda: datetime.fromisoformat(finals.now).timestamp(),
    )


@pytest_asyncio.fixture(loop_scope="module")
async def game(finals):
    async with client_of(finals, "eu") as client:
        yield client


async def held_day(finals, game, board, rule="sum", keep="2d", **options):
    """Returns the day and its members, who have 2,500, 100, 50 and 10 points."""
    options = {"rule": rule, "bands": CHAMPION, "review": "manual", **options}
    options = {name: value for name, value in options.items() if value}
    await finals.define(board, "eu", windows=[{"name": "day", "keep": keep}], **options)
    scores = {next(UNUSED): score for score in (2_500, 100, 50, 10)}
    field = "add" if rule == "sum" else "score"
    entries = [{"member": member, field: score} for member, score in scores.items()]
    await finals.send("eu", "POST", f"/v1/boards/{board}/entries", {"entries": entries})
    await settled(finals.ring)
    day = await finals.next_day()
    await results(finals, game, board, day)
    return day, *scores


async def scores_of(game, board, day, **options):
    return {row.member: row.score for row in await game.final_top(board, day, **options)}


async def blockers_are(finals, board, blocker):
    await settled(finals.ring)
    for name in REGIONS:
        await eventually(partial(review_field, finals, name, board, "blocked_by"), equals=[blocker])


async def late_scores(finals, name, board, day):
    page = await finals.send(name, "GET", f"/v1/boards/{board}/windows/{day}/late")
    return {each["member"]: (each["final_score"], each["live_score"]) for each in page["entries"]}


@pytest.mark.parametrize("review", ["manual", "12h"])
@pytest.mark.parametrize("rule", ["sum", "best", "latest"])
async def test_true_score_is_paid_and_the_first_version_stays(finals, game, rule, review):
    board = f"true-{rule}-{review}"
    day, bob, ann, cy, dee = await held_day(finals, game, board, rule, review=review)
    first = await game.final_top(board, day)
    corrected = await game.set_score(board, bob, 69, window="previous:day", reason="a bug")
    assert (corrected.previous, corrected.score) == ({day: 2_500}, {day: 69})
    await game.remove_score(board, dee, window=day)
    await is_held_until_revised(finals, game, board, day, ann)
    assert [*(await scores_of(game, board, day)).items()] == [(ann, 100), (bob, 69), (cy, 50)]
    assert (await game.final_top(board, day, version=0)).entries == first.entries
    with pytest.raises(WindowClosed):
        await game.set_score(board, bob, 70, window=day, reason="after the release")


@pytest.mark.parametrize("review", ["manual", "12h"])
@pytest.mark.parametrize("bands", [CHAMPION, None], ids=["bands", "plain"])
async def test_correction_that_changes_no_prize_needs_a_revision(finals, game, bands, review):
    board = f"small-{bool(bands):d}-{review}"
    day, *_, dee = await held_day(finals, game, board, bands=bands, review=review)
    await blockers_are(finals, board, None)
    await game.set_score(board, dee, 11, window=day, reason="a lost result")
    await blockers_are(finals, board, "needs_revision")
    assert (await approve(finals, "us", board, day))[1]["code"] == "final_conflict"
    if review == "manual":
        await game.revise(board, day)
        await results(finals, game, board, day, 1)
        assert (await approve(finals, "us", board, day))[0] == 200
    await finals.next_day()
    await feeds_list(finals, board, [1])
    assert (await scores_of(game, board, day))[dee] == 11


async def test_guide_gives_bob_the_second_place(finals, game):
    await finals.board("guide", bands=CHAMPION, review="manual")
    await finals.play("eu", "guide", {"bob": 2_500, "ann": 100, "cy": 50})
    await results(finals, game, "guide", day := await finals.next_day())
    review = Review(finals.ring["us"].url, "guide", day)
    await review.run(REPAIR)
    await review.wait_for_revision()
    await review.run(APPROVE)
    await pays(finals, game, "guide", day, 1, "ann")
    assert await scores_of(game, "guide", day) == {"ann": 100, "bob": 69, "cy": 50}


async def test_undone_mistake_needs_no_revision(finals, game):
    day, bob, *_ = await held_day(finals, game, "mistake")
    cli = Cli(finals.ring["eu"])
    options = "--window", day, "--reason", "a bug"
    output = await cli.says("board", "set-score", "mistake", "misspelled", "69", *options)
    assert f"tallyring certify mistake {day} --revise" in output
    await blockers_are(finals, "mistake", "needs_revision")
    await cli.says("board", "remove-score", "mistake", "misspelled", *options)
    await blockers_are(finals, "mistake", None)
    assert (await approve(finals, "us", "mistake", day))[0] == 200
    await pays(finals, game, "mistake", day, 0, bob)


async def test_only_a_request_that_names_the_held_window_changes_it(finals, game):
    day, bob, *_ = await held_day(finals, game, "unnamed")
    await game.remove_score("unnamed", bob)
    await game.set_score("unnamed", bob, 1, reason="today")
    path = f"/v1/boards/unnamed/entries/{bob}"
    body = {"score": 1, "reason": "a retry", "at": at(days=finals.days - 1)}
    assert (await finals.ask("eu", "PUT", path, body))[1]["code"] == "window_closed"
    preview = await finals.send("eu", "DELETE", f"{path}?window={day}&preview=true")
    assert (preview["score"], preview["held"]) == ({day: None}, True)
    await blockers_are(finals, "unnamed", None)


async def test_overdue_window_is_corrected(finals, game):
    day, bob, ann, *_ = await held_day(finals, game, "overdue", keep="1d")
    await finals.next_day()
    await finals.next_day()
    assert await review_field(finals, "eu", "overdue", "overdue") == [True]
    await game.set_score("overdue", bob, 69, window=day, reason="a bug")
    await is_held_until_revised(finals, game, "overdue", day, ann)


async def test_correction_concurrent_with_an_approval_is_late_until_it_is_revised(finals, game):
    day, bob, ann, *_ = await held_day(finals, game, "concurrent")
    await finals.next_day()  # so that `keep` would end a day after the release
    async with finals.parted("us"):
        assert (await approve(finals, "us", "concurrent", day))[0] == 200
        await game.set_score("concurrent", bob, 69, window=day, reason="a bug")
    await pays(finals, game, "concurrent", day, 0, bob)
    await finals.next_day()
    for name in REGIONS:
        late = partial(late_scores, finals, name, "concurrent", day)
        await eventually(late, equals={bob: (2_500, 69)})
    await game.revise("concurrent", day)
    await pays(finals, game, "concurrent", day, 1, ann)


async def test_timer_waits_for_a_region_that_has_corrected(finals, game):
    day, bob, ann, *_ = await held_day(finals, game, "waiting", review="12h")
    async with finals.parted("us"), client_of(finals, "us") as abroad:
        await abroad.set_score("waiting", bob, 69, window=day, reason="a bug")
        await finals.next_day()
        awaited = partial(review_field, finals, "eu", "waiting", "waits_for")
        await eventually(awaited, equals=[["us"]])
    await pays(finals, game, "waiting", day, 1, ann)


async def test_lifted_ban_reveals_a_correction(finals, game):
    day, *_, dee = await held_day(finals, game, "hidden")
    await game.ban(dee)
    await game.set_score("hidden", dee, 9_000, window=day, reason="a lost result")
    await blockers_are(finals, "hidden", None)
    await game.unban(dee)
    await is_held_until_revised(finals, game, "hidden", day, dee)


@pytest.mark.parametrize("rule", ["sum", "best"])
async def test_erasure_does_not_release_the_wrong_score(finals, game, rule):
    board = f"erased-{rule}"
    day, bob, ann, *_ = await held_day(finals, game, board, rule)
    await game.set_score(board, bob, 69, window=day, reason="a bug")
    await erase(finals, game, bob)
    await is_held_until_revised(finals, game, board, day, ann)


@pytest.mark.parametrize("rule", ["sum", "best"])
@pytest.mark.parametrize("is_revised", [False, True])
async def test_reset_does_not_release_the_wrong_score(finals, game, rule, is_revised):
    board = f"reset-{rule}-{is_revised:d}"
    day, bob, *_, dee = await held_day(finals, game, board, rule, bands=None)
    await game.set_score(board, bob, 69, window=day, reason="a bug")
    await game.remove_score(board, dee, window=day)
    if is_revised:
        await game.revise(board, day)
        await results(finals, game, board, day, 1)
    await Cli(finals.ring["eu"]).says("board", "reset", board, "--yes")
    await blockers_are(finals, board, None if is_revised else "unrevisable")


async def test_member_without_a_row_is_seated_and_promoted(finals, game):
    day, bob, *_ = await held_day(finals, game, "seated", groups=[league(promote=1)])
    assert moved(await results(finals, game, "seated", day)) == [bob]
    await game.set_score("seated", (lost := next(UNUSED)), 9_000, window=day, reason="a bug")
    await is_held_until_revised(finals, game, "seated", day, lost)
    assert lost in moved(await results(finals, game, "seated", day, 1))


async def test_sliding_window_follows_the_correction_of_a_guest_when_its_merge_is_repeated(
    finals, game
):
    board, guest, user = "sliding", next(UNUSED), next(UNUSED)
    windows = [{"name": "day"}, {"name": "last:7d"}]
    await finals.define(board, "eu", rule="sum", windows=windows, review="manual")
    await finals.play("eu", board, {guest: 2_500})
    await results(finals, game, board, day := await finals.next_day())
    await game.merge_member(guest, into=user)
    await game.set_score(board, guest, 69, window=day, reason="a bug")
    await game.merge_member(guest, into=user)

    async def sliding_scores():
        page = await finals.send("eu", "GET", f"/v1/boards/{board}/entries?window=last:7d")
        return {row["member"]: row["score"] for row in page["entries"]}

    await eventually(sliding_scores, equals={user: 69})
