"""The review timer uses the report of every shard, not only that of shard 0, where it runs.

Shard 1 is a stub. A real one cannot be partitioned alone, because peers reach it through shard 0.
"""

from contextlib import asynccontextmanager

import msgspec
import pytest

from agent.boards.definition import Definition, check
from agent.errors import Unavailable
from agent.finals.parts import part_of
from agent.finals.removed import Effect
from agent.finals.shard_calls import Progress
from agent.replica.board_changes import Define
from agent.replica.moderation import SetBan
from agent.service.admin.ring_changes import RemoveRequest, remove
from agent.service.finals.review import Approval, approve_final
from tests.alarms import following_advice
from tests.integration.fixtures.finals_rig import CLOSED, final, scores, space_of
from tests.integration.fixtures.operator_rig import alarm_reader, call
from tests.integration.fixtures.ring_rig import DAY, DAY_ID, ring_of
from tests.waiting import eventually

pytestmark = pytest.mark.virtual_time

CUP = {
    "rule": "best",
    "review": "12h",
    "bands": [{"name": "winner", "top": 1}],
    "windows": [{"name": "day", "keep": "9d", "certify_after": "2d"}],
}


class SecondShard:
    """What shard 1 reports to shard 0. `is_outdated` is the result of the next dry run."""

    def __init__(self):
        self.heard, self.is_down, self.is_outdated = {}, False, False
        self.lsn = self.boots = self.erasures = 0

    async def ask_others(self, _shards, spaces):
        if self.is_down:
            raise Unavailable("busy", "shard 1 is unreachable")
        changed = dict.fromkeys(spaces, self.lsn)
        return [Progress({**self.heard}, changed, (self.boots, self.erasures))]

    async def revision_effect(self, *_):
        return Effect.PRIZES if self.is_outdated else Effect.NOTHING


@pytest.fixture
def shard(monkeypatch):
    monkeypatch.setattr("agent.finals.review_loop.SHARD_PROGRESS", stub := SecondShard())
    return stub


@asynccontextmanager
async def held_cup(folder, shard, definition=CUP):
    """Yields a ring that has certified and checked a held day, and the ring's first agent."""
    async with ring_of(folder) as ring:
        for agent in ring.agents.values():
            agent.services.reviews.revision_effect = shard.revision_effect
        a = ring.agents["a"]
        await a.do(Define("cup", check(msgspec.convert(definition, Definition))))
        await a.do(scores(eve=9, ann=5))
        await ring.idle()
        ring.clock.ms = CLOSED
        await ring.idle()
        review = await a.services.reviews.current({space_of(a): await final(a)})
        assert review[space_of(a)].blocked_by == ("needs_revision" if shard.is_outdated else None)
        yield ring, a


async def assert_held_past_deadline(ring, agent):
    ring.clock.ms += DAY
    await ring.advance(5)
    marks = await final(agent)
    assert marks.release_ms < ring.clock.ms
    assert (marks.approvals, marks.overrides) == ({}, {})


async def approved_versions(agent):
    """Wait for the timer's decision: [0] is a release, and [1] a revision."""

    async def versions():
        return [*(await final(agent)).approvals]

    await eventually(versions)
    return await versions()


async def test_timer_waits_until_every_shard_has_heard_from_every_agent(tmp_path, shard):
    async with held_cup(tmp_path, shard) as (ring, a):
        shard.heard["c"] = a.peers.now_ms() - 1
        await assert_held_past_deadline(ring, a)
        shard.heard["c"] = a.peers.now_ms()
        assert await approved_versions(a) == [0]


@pytest.mark.parametrize("remedy", ["restore", "remove", "approve"])
async def test_late_release_follows_each_remedy_for_an_absent_agent(tmp_path, shard, remedy):
    without_deadline = CUP | {"windows": [{"name": "day", "keep": "9d"}]}
    async with held_cup(tmp_path, shard, without_deadline) as (ring, a):
        await ring.stop("c")
        await ring.advance(1)
        await assert_held_past_deadline(ring, a)
        advice = f"restore or remove c, or run 'tallyring approve cup {DAY_ID} --generation 0'"
        async with following_advice("release_late", advice, alarm_reader(a)):
            if remedy == "restore":
                await ring.start("c")
            elif remedy == "remove":
                await call(a, remove, name="c", options=RemoveRequest(force=True))
            else:
                approval = Approval((await final(a)).in_force.hash.hex())
                await call(
                    a, approve_final, board="cup", window=DAY_ID, generation=0, approval=approval
                )
        assert await approved_versions(a) == [0]


async def test_timer_starts_no_revision_while_a_shard_is_down(tmp_path, shard):
    async with held_cup(tmp_path, shard) as (ring, a):
        shard.is_down = True
        await a.do(SetBan(b"eve", "cup", None, "cheat", "op"))
        await assert_held_past_deadline(ring, a)
        shard.is_down = False
        assert await approved_versions(a) == [1]


async def test_certify_after_leaves_out_an_agent_that_one_shard_cannot_reach(tmp_path, shard):
    async with held_cup(tmp_path, shard) as (ring, a):
        part = part_of(space_of(a), a.queue.state, 0, has_entries=False, unreachable=["c"])

        async def parts(queries):
            return [[part] for _ in queries]

        a.services.reviews._host.parts, shard.heard["c"] = parts, 0
        await assert_held_past_deadline(ring, a)
        ring.clock.ms += 2 * DAY
        assert await approved_versions(a) == [0]


@pytest.mark.parametrize(("counter", "version"), [("lsn", 1), ("boots", 1), ("erasures", 0)])
async def test_change_in_another_shard_invalidates_the_dry_run(tmp_path, shard, counter, version):
    shard.is_outdated = version == 0
    async with held_cup(tmp_path, shard) as (ring, a):
        shard.is_outdated = version == 1
        setattr(shard, counter, 1)
        ring.clock.ms += DAY
        assert await approved_versions(a) == [version]
