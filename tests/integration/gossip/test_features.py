"""Agents advertise their features in their membership record."""

import pytest

from agent.crdt.member_status import Status
from agent.replica.features import FEATURES, OMISSION_MARKS
from agent.replica.ring_changes import Announce, ChangeAgent
from tests.integration.fixtures.gossip_rig import running
from tests.waiting import eventually

pytestmark = pytest.mark.virtual_time


async def test_agents_lacking_a_feature_are_named_until_upgraded_or_removed(tmp_path):
    async with running(tmp_path, "old", calls=False) as old:
        await old.do(Announce("old", old.url, features=frozenset()))
        async with running(tmp_path, "new", [old.url]) as new:

            def lacking(feature=OMISSION_MARKS):
                return new.queue.state.ring.agents_lacking(feature)

            await eventually(lambda: lacking() == ["old"])
            await old.do(Announce("old", old.url))
            await eventually(lambda: lacking() == [])
            await new.do(ChangeAgent("old", url=f"{old.url}/moved"))
            assert lacking() == []
            assert lacking("future") == ["new", "old"]
            await new.do(ChangeAgent("old", Status.REMOVED))
            assert lacking("future") == ["new"]


async def test_agent_corrects_a_record_with_wrong_features(tmp_path):
    async with running(tmp_path, "a") as a:
        receipt = await a.queue.submit(Announce("a", a.url, features=frozenset({"future"})))
        assert receipt.changed
        await eventually(lambda: a.queue.state.ring.agent("a").features == FEATURES)


async def test_agent_restores_the_uploads_that_an_older_agent_dropped(tmp_path):
    async with running(tmp_path, "a") as a:
        receipt = await a.queue.submit(Announce("a", a.url))
        assert receipt.state.ring.agent("a").uploads is None
        await eventually(lambda: a.queue.state.ring.agent("a").uploads == ())
