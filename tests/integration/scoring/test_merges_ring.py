"""Merges in two regions: crashes between the steps, closing windows and races."""

import asyncio

import pytest

from agent.boards.definition import Definition, check
from agent.boards.rules.base import BoardEntries
from agent.entry import Entry
from agent.errors import Indefinite, Refused, Unavailable
from agent.replica.board_changes import Define
from agent.replica.entries import Write
from agent.replica.features import FEATURES, MERGES
from agent.replica.ring_changes import Announce
from agent.service import member_merges
from agent.service.finals.standings import show_final
from agent.service.member_merges import MergeRequest, merge_member
from agent.shards import shard_of
from tests.integration.fixtures.deletion_rig import NAMES, two_regions
from tests.integration.fixtures.finals_rig import scores

pytestmark = pytest.mark.virtual_time

DAY = "day:2026-12-01"  # the clock starts at its noon
BOARDS = ("best", "sum")
MERGED = {"best": {"bob": 30}, "sum": {"bob": 50}}
both_layouts = pytest.mark.parametrize("regions", [1, 2], indirect=True)


@pytest.fixture
async def regions(request, tmp_path):
    shards = getattr(request, "param", 2)
    assert shard_of(b"guest", 2) != shard_of(b"bob", 2)
    async with two_regions(tmp_path, shards) as regions:
        for rule, field in zip(BOARDS, ("score", "add"), strict=True):
            await regions.define(rule, {"name": "day", "grace": "0s"}, rule=rule)
            for member, number in (("guest", 30), ("bob", 20)):
                write = Write((BoardEntries(rule, [Entry(member, **{field: number})], [0]),))
                await regions.rings[shard_of(member.encode(), shards)].agents["a"].do(write)
        await regions.wait()
        yield regions


def merge(regions, at="a", into="bob"):
    return regions.call(merge_member, at, member="guest", merge=MergeRequest(into))


async def certified(regions):
    await regions.wait(days=1)
    regions.assert_healthy()
    lists = {}
    for board in BOARDS:
        a, b = [await regions.call(show_final, at, board=board, window=DAY) for at in NAMES]
        assert a.page.entries == b.page.entries
        lists[board] = {row.member: row.score for row in a.page.entries}
    return lists


def reasons(merged):
    return [each.reason for each in merged.skipped]


@both_layouts
async def test_the_same_merge_on_both_sides_of_a_partition_counts_once(regions):
    await regions.stop("b")
    assert (await merge(regions, "a")).changed
    await regions.stop("a")
    await regions.start("b")
    assert (await merge(regions, "b")).changed
    await regions.start("a")
    assert await certified(regions) == MERGED
    assert reasons(await merge(regions)) == []


@both_layouts
async def test_a_closed_window_never_changes(regions):
    before = await certified(regions)
    merged = await merge(regions)
    assert (merged.changed, reasons(merged)) == (False, ["closed"] * 2)
    assert await certified(regions) == before
    assert before["sum"] == {"guest": 30, "bob": 20}


@pytest.mark.parametrize("repeats_in", NAMES)
async def test_a_repeat_finishes_a_merge_that_stopped_between_its_steps(regions, repeats_in):
    async def unreachable(*_):
        raise Unavailable("busy", "the shard has crashed")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(member_merges.WRITE, "run_in", unreachable)
        with pytest.raises(Indefinite):
            await merge(regions)
    await regions.stop("a")
    await regions.start("a")
    await regions.wait()
    moved = (await merge(regions, repeats_in)).moved
    assert [(each.amount, each.previous) for each in moved] == [(None, 20)] * 2
    assert await certified(regions) == MERGED


async def test_a_window_that_closes_between_the_steps_does_not_pay_both(regions):
    async def late(*arguments, run_in=member_merges.WRITE.run_in):
        await regions.wait(days=1)
        return await run_in(*arguments)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(member_merges.WRITE, "run_in", late)
        with pytest.raises(Indefinite):
            await merge(regions)
    assert reasons(await merge(regions)) == ["interrupted"] * 2
    assert await certified(regions) == {board: {"bob": 20} for board in BOARDS}


@both_layouts
async def test_only_one_transaction_may_merge_just_before_the_close(regions):
    regions.clock.ms += 12 * 3_600_000 - 1_000
    assert reasons(await merge(regions)) == ([] if len(regions.rings) == 1 else ["closed"] * 2)


@both_layouts
async def test_one_of_two_simultaneous_targets_is_rejected(regions):
    merges = merge(regions), merge(regions, into="ann")
    first, second = await asyncio.gather(*merges, return_exceptions=True)
    assert (first.changed, second.code) == (True, "already_merged")
    assert await certified(regions) == MERGED


async def test_nothing_leaves_while_the_shard_of_the_user_is_down(regions):
    await regions.rings[1].stop("a")
    with pytest.raises(Unavailable):
        await merge(regions)
    await regions.rings[1].start("a")
    assert (await certified(regions))["sum"] == {"guest": 30, "bob": 20}


async def test_an_older_agent_prevents_merges(regions):
    agent = regions.rings[1].agents["a"]  # the user's shard
    record = agent.queue.state.ring.agent("a")
    await agent.do(Announce(record.region, record.url, features=FEATURES - {MERGES}))
    with pytest.raises(Refused) as error:
        await merge(regions)
    assert error.value.code == "feature_unsupported"


async def test_a_board_that_one_shard_lacks_is_not_reported_as_closed(regions):
    agent = regions.rings[1].agents["a"]  # shard 0 does not copy its definitions
    await agent.do(Define("new", check(Definition(rule="best"))))
    await agent.do(scores("new", bob=1))
    with pytest.raises(Unavailable):
        await regions.call(merge_member, member="bob", merge=MergeRequest("ann"))
