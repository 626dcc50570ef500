"""Exchanges are batched under sustained writes, but never while a request waits for one."""

from dataclasses import replace

import pytest

from agent.gossip import schedule
from agent.replica.exchange import NO_BOOT, Chunk, Reply, Request, Sender
from tests.integration.fixtures import gossip_rig
from tests.virtual_time import idle

HOUR_S = 3_600


def chunk(rows, *, head=True):
    return Chunk(1, 0, rows, head, (None,) * rows)


@pytest.mark.parametrize(
    ("pushed", "pulled", "pokes"),
    [
        (chunk(0), chunk(0), 0),
        (chunk(1), chunk(0), 0),
        (chunk(4), chunk(4), 4),
        (chunk(0), chunk(500), 8),
        (chunk(500, head=False), chunk(0), 0),
        (chunk(0), chunk(500, head=False), 0),
        (None, chunk(500), 0),
        (chunk(500), None, 0),
    ],
)
def test_delay_grows_with_the_rows_and_spares_backlogs(pushed, pulled, pokes):
    for caller, called in ("ab", "ba"):
        request = Request(Sender(caller, 1, 1, NO_BOOT), b"", None, b"", None, pushed)
        reply = Reply(Sender(called, 2, 2, NO_BOOT), b"", None, pulled, None, 0)
        # Whoever called last, b waits longer, so that the calls do not keep crossing.
        assert schedule.batching_s(request, reply, 1.0, "a") == pokes
        assert schedule.batching_s(request, reply, 1.0, "b") == 1.4 * pokes


@pytest.fixture
def endless_batching(monkeypatch):
    monkeypatch.setattr(schedule, "batching_s", lambda *_: HOUR_S)


@pytest.mark.virtual_time
@pytest.mark.usefixtures("endless_batching")
async def test_delay_ends_after_one_interval(tmp_path):
    async with (
        gossip_rig.running(tmp_path, "a", calls=False) as a,
        gossip_rig.running(tmp_path, "b", [a.url]) as b,
    ):
        for total in (1, 2):
            await b.add("ann", 1)
            await idle()
            assert await a.total("ann") == total


@pytest.mark.virtual_time
@pytest.mark.usefixtures("endless_batching")
async def test_waiting_for_replication_ends_the_delay(tmp_path, monkeypatch):
    config_of = gossip_rig.config_of

    def rarely(*arguments):
        config = config_of(*arguments)
        return replace(config, gossip=replace(config.gossip, interval_s=HOUR_S))

    monkeypatch.setattr(gossip_rig, "config_of", rarely)
    async with (
        gossip_rig.running(tmp_path, "a", calls=False) as a,
        gossip_rig.running(tmp_path, "b", [a.url]) as b,
    ):
        await b.add("ann", 1)
        assert await b.peers.replicated(b.queue.state.inc, b.queue.state.seq, 30)
        await b.add("ann", 1)
        await idle()
        assert await a.total("ann") == 1
        assert await b.peers.replicated(b.queue.state.inc, b.queue.state.seq, 30)
        assert await a.total("ann") == 2
        assert b.peers.waiters == 0
