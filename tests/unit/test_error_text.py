"""Messages for operators contain no Python literals."""

import asyncio
import errno
import os
import socket

import aiohttp
import pytest

from agent.boards.definition import Definition, changeable
from agent.boards.score_format import Column
from agent.errors import Conflict, words_of
from agent.gossip.client import why_unreachable
from agent.tls import describe

REFUSED = errno.ECONNREFUSED


async def test_a_refused_connection_is_named():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        host, port = closed.getsockname()
        url = f"http://{host}:{port}"
        async with aiohttp.ClientSession() as session:
            with pytest.raises(aiohttp.ClientConnectorError) as by_aiohttp:
                await session.get(url)
        with pytest.raises(ConnectionRefusedError) as by_asyncio:
            await asyncio.open_connection(host, port)
    assert why_unreachable(by_aiohttp.value, url) == "Connection refused"
    assert words_of(by_aiohttp.value) == "Connection refused"
    assert describe(by_asyncio.value) == "Connection refused"


@pytest.mark.parametrize(
    ("error", "text"),
    [
        (
            OSError(
                f"Multiple exceptions: [Errno {REFUSED}] Connect call failed ('::1', 80, 0, 0),"
                f" [Errno {REFUSED}] Connect call failed ('127.0.0.1', 80)"
            ),
            "Connection refused at [::1]:80, Connection refused at 127.0.0.1:80",
        ),
        (
            OSError(errno.EADDRINUSE, "cannot bind on address ('127.0.0.1', 80): in use"),
            "cannot bind on address 127.0.0.1:80: in use",
        ),
        (OSError(errno.EIO, os.strerror(errno.EIO), "a.db"), "Input/output error: 'a.db'"),
        (socket.gaierror(-2, "Name or service not known"), "Name or service not known"),
        (ValueError("bad frame", 7), "bad frame: 7"),
        (aiohttp.ServerDisconnectedError(("partial", "headers")), "connection closed by the peer"),
        (TimeoutError(), "timed out"),
    ],
)
def test_library_errors_are_plain_text(error, text):
    assert words_of(error) == text


@pytest.mark.parametrize(
    ("old", "new", "text"),
    [
        ({}, {"decimals": 2}, "decimals: cannot be changed from its default;"),
        ({"columns": (Column("wins", 0, 9),)}, {}, 'from [{"name":"wins","min":0,"max":9}];'),
        ({}, {"order": "low"}, "order: cannot be changed from 'high';"),
    ],
)
def test_a_fixed_option_is_quoted_as_in_a_definition(old, new, text):
    with pytest.raises(Conflict) as caught:
        changeable(Definition(rule="sum", **old), Definition(rule="sum", **new), "b")
    assert text in caught.value.detail
