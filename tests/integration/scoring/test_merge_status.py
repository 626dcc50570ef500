"""Moderation reports that a member was merged, whichever shard and board has the evidence."""

import asyncio

import pytest
from msgspec import UNSET

from agent.service import merge_status
from agent.service.bans import put_ban, put_ban_everywhere
from agent.service.disqualifications import disqualify
from agent.service.erasures import erase_member
from agent.service.finals.standings import show_final
from agent.service.member_merges import MergeRequest, merge_member
from agent.shards import shard_of
from tests.integration.fixtures.deletion_rig import two_regions

pytestmark = pytest.mark.virtual_time

DAY = "day:2026-12-01"  # the clock starts at its noon
SCORES = {"guest": 40, "bob": 30, "ann": 20, "dee": 10}


@pytest.fixture
async def regions(tmp_path):
    """The guest has won a day of `cup` that is now certified."""
    assert [shard_of(member.encode(), 2) for member in SCORES] == [0, 1, 0, 1]
    async with two_regions(tmp_path, 2) as regions:
        await regions.define("cup", {"name": "day", "grace": "0s"})
        await regions.define("laps", {"name": "all"})
        await regions.play("cup", SCORES)
        await regions.wait(days=1)
        yield regions


async def merge(regions, guest, user, boards=None):
    await regions.call(merge_member, member=guest, merge=MergeRequest(user, boards))
    await regions.wait()


async def review(regions, at="b"):
    page = (await regions.call(show_final, at, board="cup", window=DAY, merges=True)).page
    return [row.merged for row in page.entries]


async def test_the_status_of_winners_who_merge_after_the_close(regions, monkeypatch):
    await check_incomplete_searches(regions, monkeypatch)
    assert await review(regions) == [None] * 4
    await merge(regions, "guest", "bob")  # moves no score
    assert await review(regions) == ["out", "in", None, None]
    await regions.play("laps", {"bob": 5})
    await merge(regions, "bob", "ann", boards=["laps"])
    assert await review(regions) == ["out", "both", "in", None]

    for member, status in (("guest", "out"), ("ann", "in"), ("dee", None)):
        responses = [
            await regions.call(put_ban_everywhere, "b", member=member),
            await regions.call(put_ban, "b", member=member, board="cup"),
            await regions.call(disqualify, "b", member=member, board="cup", window=DAY),
            await regions.call(erase_member, "b", member=member, dry_run=True),
        ]
        assert [each.merged for each in responses] == [status] * 4
    assert (await regions.call(erase_member, member="guest")).merged == "out"

    await regions.wait()
    await regions.rings[1].stop("b")
    assert await review(regions) == [UNSET, "unknown", "in", "unknown"]


async def check_incomplete_searches(regions, monkeypatch):
    async def hang(*_):
        await asyncio.Event().wait()

    with monkeypatch.context() as patch:
        patch.setattr(merge_status, "STEP_PROBES", 1)
        assert await review(regions) == [None] * 4
        patch.setattr(merge_status, "SEARCH_S", 0)
        assert await review(regions) == [None, None, "unknown", "unknown"]
    with monkeypatch.context() as patch:
        patch.setattr(merge_status.SEARCH, "ask", hang)
        patch.setattr(merge_status, "TIMEOUT_S", 0.1)
        assert await review(regions) == [None, "unknown", None, "unknown"]
