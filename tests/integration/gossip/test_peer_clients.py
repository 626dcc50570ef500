"""Agents and commands call a peer with different HTTP clients, which come to the same answer."""

from __future__ import annotations

import asyncio
import re
from contextlib import suppress

import pytest

from agent.api.http.listener import HANDSHAKE_RECORD
from agent.config import GossipSection, TlsSection
from agent.errors import ExchangeRefused
from agent.gossip.client import Client
from agent.gossip.peer_connection import PeerConnection
from agent.limits import PEER_MESSAGE_BYTES_MAX
from agent.tls import Tls
from cluster.commands.common.peer_client import call_peer

SECRET = (b"a secret of the ring",)
SILENCE_S = 2.0  # long enough to read the largest answer on a busy machine
OURS = b"HTTP/1.1 200 OK\r\nContent-Type: application/x-tallyring\r\nContent-Length: %d\r\n\r\n"


async def refusals(url: str) -> list[str]:
    """Why each client was refused, or could not call."""
    reasons = []
    client = Client(GossipSection(request_timeout_s=SILENCE_S))
    try:
        await client.call(PeerConnection(url), SECRET, b"call")
    except ExchangeRefused as error:
        reasons.append(error.reason)
    finally:
        await client.close()
    try:
        await asyncio.to_thread(call_peer, url, SECRET, b"call", SILENCE_S)
    except ExchangeRefused as error:
        reasons.append(error.reason)
    return reasons


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (b"", "unreachable"),  # it takes the call, and is silent
        (OURS % 100 + b"it ends early", "unreachable"),
        (OURS % 100 + bytes(100), "malformed"),
        (OURS % (PEER_MESSAGE_BYTES_MAX + 1) + bytes(PEER_MESSAGE_BYTES_MAX + 1), "too_large"),
        (b"HTTP/1.1 404 Not Found\r\nContent-Length: 9\r\n\r\nnot here!", "refused"),
        (b"HTTP/1.1 502 Oh\r\nContent-Length: 9000\r\n\r\n" + bytes(9000), "too_large"),
        (b"HTTP/1.1 302 Found\r\nLocation: /\r\nContent-Length: 0\r\n\r\n", "refused"),
        (b"SSH-2.0-OpenSSH_9.2\r\n", "unreachable"),
    ],
)
async def test_a_server_that_is_no_agent_is_refused_alike(answer: bytes, reason: str) -> None:
    ended = asyncio.Semaphore(0)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        # Closing before the body has arrived would reset the connection and discard the response.
        head = await reader.readuntil(b"\r\n\r\n")
        await reader.readexactly(int(re.search(rb"Content-Length: (\d+)", head)[1]))
        writer.write(answer)
        if not answer:
            await reader.read()  # until the client gives up
        writer.close()
        with suppress(ConnectionError):  # it has not read all of it
            await writer.wait_closed()
        ended.release()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    async with server:
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        assert await refusals(url) == [reason, reason]
        for _ in range(2):  # else a connection would outlive this test
            await ended.acquire()
    assert await refusals(url) == ["unreachable", "unreachable"]  # the server has ended


async def test_an_address_that_no_resolver_takes_is_unreachable() -> None:
    assert await refusals("http://eu..example") == ["unreachable", "unreachable"]


@pytest.mark.parametrize(("is_allowed", "first_byte"), [(False, HANDSHAKE_RECORD), (True, b"P")])
async def test_a_peer_cannot_make_an_agent_send_plaintext(is_allowed, first_byte):
    """The membership may hold any URL, such as that of an agent that allows plaintext."""
    received = asyncio.Queue()

    async def serve(reader, writer):
        await received.put(await reader.read(1))
        writer.close()

    client = Client(GossipSection(), tls=Tls(TlsSection(allow_plaintext=is_allowed)))
    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        # The resolver reads this name as 127.0.0.1, but an agent does not know it as loopback.
        url = f"http://0x7f000001:{server.sockets[0].getsockname()[1]}"
        with pytest.raises(ExchangeRefused) as caught:
            await client.call(PeerConnection(url), SECRET, b"scores")
        await client.close()
    assert received.get_nowait() == first_byte
    assert ("tls.allow_plaintext" in caught.value.detail) == (not is_allowed)
