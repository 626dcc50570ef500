"""The wait for the peers' logs after a start lasts while it is useful, and always ends."""

import asyncio

import pytest

from agent.errors import ExchangeRefused, Unavailable
from agent.gossip.backlogs import Backlogs
from agent.gossip.peer_connection import PeerConnection
from agent.replica.exchange import Chunk

pytestmark = pytest.mark.virtual_time

PATIENCE_S = 10


def read(backlogs, peer, lsn, newest, *, merged=None, requested_s=None):
    chunk = Chunk(1, 0, lsn, lsn == newest, (), newest=0 if lsn == newest else newest)
    now_s = asyncio.get_running_loop().time()
    backlogs.record(peer, chunk, lsn if merged is None else merged, requested_s or now_s)


@pytest.mark.parametrize(
    ("written_per_s", "read_per_s", "expected_s"),
    [(0, 100, 30), (50, 100, 60), (100, 100, 30), (900, 100, 38), (50, 0, PATIENCE_S + 1)],
    ids=["idle", "steady writes", "never shrinks", "grows", "no progress"],
)
async def test_duration_for_a_backlog_of_3000_rows(written_per_s, read_per_s, expected_s):
    backlogs, links, seconds = Backlogs(PATIENCE_S), {"us": PeerConnection("url")}, 0
    while backlogs.remain(links):
        seconds += 1
        await asyncio.sleep(1.001)
        newest = 3_000 + written_per_s * seconds
        read(backlogs, "us", min(read_per_s * seconds, newest), newest)
    assert seconds == pytest.approx(expected_s, abs=1)


async def test_writes_of_one_peer_do_not_prolong_the_wait_for_a_frozen_one():
    backlogs, links = Backlogs(PATIENCE_S), {"us": PeerConnection("url"), "ap": None}
    for lsn in range(1, PATIENCE_S):
        read(backlogs, "us", lsn, lsn)
        assert backlogs.remain(links)
        await asyncio.sleep(1.2)
    assert not backlogs.remain(links)


async def test_unreachable_peer_is_not_awaited_even_after_it_returns():
    backlogs, link = Backlogs(PATIENCE_S), PeerConnection("url")
    link.failed(Unavailable("busy", "the local queue is full"), 0)
    assert backlogs.remain({"us": link})
    link.failed(ExchangeRefused("unreachable", "connection refused"), 0)
    assert not backlogs.remain({"us": link})
    link.succeeded(0, 0)
    read(backlogs, "us", 10, 3_000)
    assert not backlogs.remain({"us": link})


async def test_only_a_merged_head_that_was_requested_since_the_restart_ends_the_wait():
    backlogs, links = Backlogs(PATIENCE_S), {"us": PeerConnection("url")}
    before_s = asyncio.get_running_loop().time()
    await asyncio.sleep(1)
    backlogs.restart()
    read(backlogs, "us", 10, 10, requested_s=before_s)
    read(backlogs, "us", 20, 20, merged=10)
    assert backlogs.remain(links)
    read(backlogs, "us", 20, 20)
    assert not backlogs.remain(links)


async def test_wait_after_a_pause_survives_one_failed_call():
    backlogs, link = Backlogs(PATIENCE_S), PeerConnection("url")
    backlogs.restart_after_pause()
    for remains in (True, False):
        link.failed(ExchangeRefused("unreachable", "timed out"), 0)
        assert backlogs.remain({"us": link}) == remains


@pytest.mark.parametrize(("links", "wait_s"), [({}, 0), ({"us": None}, PATIENCE_S + 1)])
async def test_wait_after_a_pause_ends_without_a_responding_peer(links, wait_s):
    backlogs = Backlogs(PATIENCE_S)
    backlogs.restart_after_pause()
    assert backlogs.remain(links) == bool(links)
    await asyncio.sleep(wait_s)
    assert not backlogs.remain(links)
