"""A shard resumes copying shard 0's bans and erasures where it stopped."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

from agent.region import policy_copies
from agent.region.policy_copies import PolicyAsked, PolicyCopies
from agent.replica.moderation import Erase, SetBan
from tests.integration.fixtures.gossip_rig import running


async def test_a_restarted_shard_copies_only_new_changes(tmp_path, monkeypatch):
    monkeypatch.setattr(policy_copies, "CHECKPOINT_LSNS", 10)
    copied = []
    async with running(tmp_path, "a", calls=False) as first:

        async def ask(_shards, _shard, asked):
            source = PolicyCopies(SimpleNamespace(own=0), first.queue, first.async_store)
            answer = await source.answer(asked)
            copied.append({row.member for row in answer.rows})
            return answer

        async def start_and_copy():
            async with running(tmp_path, "b", calls=False) as second:
                await PolicyCopies(SimpleNamespace(own=1), second.queue, second.async_store)._turn()
                return second.queue.state

        monkeypatch.setattr(policy_copies, "SHARD_POLICY", SimpleNamespace(ask=ask))
        for number in range(20):
            await first.do(Erase(b"p%d" % number, bytes(16)))
        await first.async_store.flush()
        await start_and_copy()
        await first.do(SetBan(b"bot", "", None, "", "ops"))
        state = await start_and_copy()
    assert len(copied[0]) >= 20
    assert copied[1] == {b"bot"}
    assert (len(state.erased), state.bans.hidden("")) == (20, [b"bot"])


async def test_change_waits_for_a_remote_shard_that_has_not_polled_yet(tmp_path, monkeypatch):
    monkeypatch.setattr(policy_copies, "LOST_S", 600)
    monkeypatch.setattr(policy_copies, "HOLD_S", 0)
    async with running(tmp_path, "a", calls=False) as agent:
        shards, state = SimpleNamespace(own=0, local=(0,), count=2, read_s=300), agent.queue.state
        copies = PolicyCopies(shards, agent.queue, agent.async_store)
        await copies.run()
        waiting = asyncio.create_task(copies.copied())
        await asyncio.sleep(0)
        assert not waiting.done()
        await copies.answer(PolicyAsked(1, state.log, agent.queue.state.lsn))
        await waiting
