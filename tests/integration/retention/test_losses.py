"""The statement of losses: its options, its limits, and shards that do not respond.

tests/property/test_board_losses.py compares it with what really disappears.
"""

import asyncio

import pytest

from agent.boards.rules.counting import BoardEntries
from agent.entry import Entry
from agent.errors import Conflict, Unavailable
from agent.replica.entries import Write
from agent.service.boards.definitions import reset_board, retire_board
from agent.service.boards.deletion import delete_board
from agent.service.boards.losses import assessment, inventory
from agent.service.corrections import remove_score
from agent.service.finals.review import Approval, approve_final
from agent.service.finals.standings import show_final
from tests.integration.fixtures.deletion_rig import LEAGUE, one_region

pytestmark = pytest.mark.virtual_time

PLAYERS = {f"p{number}": number for number in range(1, 13)}
ALL, DAY = {"name": "all"}, {"name": "day", "keep": "131d"}
UNKNOWN = ("unlisted", "unknown")


@pytest.fixture
async def region(tmp_path):
    async with one_region(tmp_path, shards=2) as running:
        yield running


async def play_days(region, count):
    for _ in range(count):
        await region.play("xp", PLAYERS)
        await region.wait(days=1)


def by_kind(response):
    return {(loss.kind, loss.effect): loss for loss in response.losses.items}


def span(loss):
    return loss.first, loss.last, loss.windows


@pytest.mark.parametrize("action", [reset_board, retire_board])
async def test_preview_names_everything_although_the_open_window_is_empty(region, action):
    await region.define("xp", DAY, groups=[LEAGUE])
    await play_days(region, 3)
    planned = await region.call(action, board="xp", preview=True)
    losses = by_kind(planned)
    scores, finals = losses.pop(("scores", "hidden")), losses.pop(("finals", "hidden"))
    assert span(scores) == span(finals) == ("day:2026-12-01", "day:2026-12-03", 3)
    assert scores.members_min == losses.pop(("tiers", "unreadable")).members_min == 12
    assert [*losses] == [("groups", "unreadable")]
    assert len(planned.losses.advice) == 2

    done = await region.call(action, board="xp")
    assert (done.losses.items, done.losses.advice) == (planned.losses.items, [])
    assert not done.warnings


async def test_lower_keep_warns_of_deleted_and_of_earlier_expiring_windows(region):
    await region.define("xp", DAY)
    await play_days(region, 4)
    changed = await region.define("xp", DAY | {"keep": "2d"})
    losses = by_kind(changed)
    assert span(losses["scores", "deleted"]) == ("day:2026-12-01", "day:2026-12-02", 2)
    assert span(losses["scores", "shortened"]) == ("day:2026-12-03", "day:2026-12-04", 2)
    assert changed.warnings == [loss.message for loss in losses.values()]
    for harmless in (DAY | {"keep": "2d"}, DAY):
        repeated = await region.define("xp", harmless)
        assert repeated.losses.items == []
        assert not repeated.warnings


async def test_lower_keep_deletes_no_window_that_its_review_retains(region):
    await region.define("xp", DAY)
    await play_days(region, 1)
    await region.define("xp", DAY, review="manual")
    await play_days(region, 2)
    await region.wait(days=3)
    window = {"board": "xp", "window": "day:2026-12-02"}
    final = await region.call(show_final, **window)
    await region.call(approve_final, approval=Approval(final.page.certificate.hash), **window)
    losses = by_kind(await region.define("xp", DAY | {"keep": "1d"}, review="manual"))
    assert span(losses["scores", "deleted"]) == ("day:2026-12-01", "day:2026-12-01", 1)
    assert span(losses["scores", "shortened"]) == ("day:2026-12-02", "day:2026-12-03", 2)

    await region.wait(days=0.5)
    assert await region.scored("xp") == {(0, "day:2026-12-02"), (0, "day:2026-12-03")}
    await region.wait(days=1)
    assert await region.scored("xp") == {(0, "day:2026-12-03")}


async def test_member_with_a_removed_score_is_not_counted(region):
    await region.define("xp", ALL)
    await region.play("xp", PLAYERS)
    await region.call(remove_score, board="xp", member="p1")
    planned = await region.call(reset_board, board="xp", preview=True)
    assert by_kind(planned)["scores", "hidden"].members_min == len(PLAYERS) - 1


@pytest.mark.parametrize("action", [reset_board, retire_board])
async def test_change_is_rejected_once_its_preview_is_outdated(region, action):
    async def previewed_tag():
        return (await region.call(action, board="xp", preview=True)).losses.tag

    async def assert_rejected(tag):
        with pytest.raises(Conflict) as raised:
            await region.call(action, board="xp", if_losses=tag)
        assert raised.value.code == "board_conflict"

    await region.define("xp", ALL)
    for member in PLAYERS:  # of both shards
        tag = await previewed_tag()
        await region.play("xp", {member: 1})
        await assert_rejected(tag)
    tag = await previewed_tag()
    await region.define("xp", ALL, public=True)
    await assert_rejected(tag)

    await region.play("xp", {f"early{number}": 1 for number in range(188)})
    tag = await previewed_tag()
    await region.play("xp", {"late": 1})  # a growing board can still be changed
    done = await region.call(action, board="xp", if_losses=tag)
    assert by_kind(done)["scores", "hidden"].members_min == 201


async def test_options_that_lose_data_are_stated(region):
    week = {"name": "week"}
    options = {"rule": "sum", "groups": [{"name": "clan"}], "key_retention": "2d"}
    await region.define("xp", week | {"keep_yesterday": True}, **options)
    assert not (await region.define("xp", week, rule="sum", preview=True)).losses.items
    entries = [
        Entry(name, add=1, key=name, at=region.clock.ms)
        for name in PLAYERS
        if region.agents["a"].services.shards.of(name) == 1
    ]
    await region.wait()
    write = Write((BoardEntries("xp", entries, range(len(entries))),))
    await region.rings[1].agents["a"].do(write)
    assert by_kind(await region.define("xp", week, rule="sum")).keys() == {
        ("groups", "unreadable"),
        ("keys", "shortened"),
        ("yesterday", "deleted"),
    }


async def test_held_windows_are_stated_and_remain_a_warning_of_a_retirement(region):
    await region.define("xp", DAY, review="manual")
    await play_days(region, 2)
    retired = await region.call(retire_board, board="xp")
    held = by_kind(retired)["review", "cancelled"]
    assert (held.windows, retired.warnings) == (2, [held.message])
    deleted = by_kind(await region.call(delete_board, board="xp", force=True))
    assert deleted.keys() == {(kind, "deleted") for kind in ("scores", "finals", "review")}


async def test_counts_and_items_stop_at_their_limits(region, monkeypatch):
    monkeypatch.setattr(inventory, "MEMBERS_MAX", 2)
    monkeypatch.setattr(inventory, "TIER_PAGE_CELLS", 1)
    monkeypatch.setattr(assessment, "TIER_PAGES_MAX", 3)
    await region.define("xp", ALL, DAY, groups=[LEAGUE])
    await play_days(region, 1)
    losses = by_kind(await region.call(retire_board, board="xp", preview=True))
    assert losses["scores", "hidden"].members_min == 2 * 2
    assert losses["tiers", "unreadable"].members_min == 2 * 3
    assert "at least" in losses["tiers", "unreadable"].message

    monkeypatch.setattr(assessment, "ITEMS_MAX", 2)
    planned = await region.call(reset_board, board="xp", preview=True)
    assert [loss.kind for loss in planned.losses.items] == ["scores", "scores", "unlisted"]
    assert sum(each.members for each in planned.dropped_tiers) == len(PLAYERS)


@pytest.mark.parametrize("fault", ["stopped", "hung"])
async def test_shard_that_does_not_respond_is_unknown(region, monkeypatch, fault):
    await region.define("xp", ALL, DAY, groups=[LEAGUE])
    await play_days(region, 1)
    if fault == "stopped":
        await region.rings[1].stop("a")
    else:
        spaces_here = inventory.SHARD_SPACES._handler

        async def hang_in_shard_1(services, board):
            await asyncio.sleep(5 * services.shards.own)
            return await spaces_here(services, board)

        monkeypatch.setattr(inventory.SHARD_SPACES, "_handler", hang_in_shard_1)

    assert not (await region.define("xp", ALL, DAY, groups=[LEAGUE], public=True)).losses.items
    changed = await region.define("xp", ALL)
    assert (changed.changed, changed.losses.unknown_shards) == (True, [1])
    assert {UNKNOWN, ("scores", "deleted"), ("tiers", "unreadable")} <= by_kind(changed).keys()
    assert {each.members for each in changed.dropped_tiers} == {None}
    retired = await region.call(retire_board, board="xp")
    assert (retired.retired, UNKNOWN in by_kind(retired)) == (True, True)
    with pytest.raises(Unavailable):
        await region.call(delete_board, board="xp")
