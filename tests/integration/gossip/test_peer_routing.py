"""A peer's shard is called at its own port when possible, and otherwise at the base port."""

import socket
from contextlib import asynccontextmanager

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from agent.config import GossipSection
from agent.errors import ExchangeRefused
from agent.gossip import frame, proof
from agent.gossip.client import Client
from agent.gossip.peer_call import CONTENT_TYPE
from agent.gossip.peer_connection import PeerConnection
from cluster.local_ring.agent import free_port

SECRET = b"a secret of the ring"


@asynccontextmanager
async def peer(port, rejection=None):
    """A server that signs its responses; yields the paths that it has served."""
    paths = []

    async def handle(request):
        paths.append(request.path)
        context = proof.reply_context(frame.unframe(await request.read()).proof)
        payload = frame.pack_refusal(ExchangeRefused(rejection, "no")) if rejection else b"reply"
        body = proof.seal(SECRET, context, payload, frame.FLAG_REFUSED if rejection else 0)
        return web.Response(body=body, content_type=CONTENT_TYPE)

    async with RawTestServer(handle, port=port):
        yield paths


@pytest.fixture
def base():
    return free_port(count=2)


@pytest.fixture
async def call(base):
    # Longer than the test's timeout: the fallback must not depend on these.
    client = Client(GossipSection(connect_timeout_s=600, request_timeout_s=600), shard=1)
    link = PeerConnection(f"http://127.0.0.1:{base + 1}")
    yield lambda: client.call(link, (SECRET,), b"call")
    await client.close()


async def test_the_working_route_is_kept_until_it_fails(base, call):
    async with peer(base) as forwarded, peer(base + 1, "other_ring") as direct:
        await call()
        await call()
    assert (direct, forwarded) == (["/v1/peer"], ["/v1/peer/1"] * 2)
    async with peer(base + 1) as direct:
        await call()
        async with peer(base) as forwarded:
            await call()
    assert (direct, forwarded) == (["/v1/peer"] * 2, [])


async def test_a_rejection_by_the_shard_is_not_retried(base, call):
    async with peer(base) as forwarded, peer(base + 1, "removed"):
        with pytest.raises(ExchangeRefused) as caught:
            await call()
    assert (caught.value.reason, caught.value.proven, forwarded) == ("removed", True, [])


async def test_a_port_that_drops_packets_is_skipped(base, call):
    address = ("127.0.0.1", base + 1)
    with socket.create_server(address, backlog=0), socket.create_connection(address):
        with pytest.raises(TimeoutError):  # the full backlog acts like a firewall
            socket.create_connection(address, timeout=0.05)
        async with peer(base) as forwarded:
            await call()
    assert forwarded == ["/v1/peer/1"]
