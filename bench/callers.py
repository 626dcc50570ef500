"""The ways in which a Python game server makes the game's calls. callers.mjs has those of Node.js.

The official clients have default settings. Each has a hand-written counterpart that only sends the
request and parses the JSON: it has no retries, failover, validation or result types.
"""

from __future__ import annotations

import asyncio
import json
import secrets
import socket
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from concurrent.futures import Future
from contextlib import ExitStack, asynccontextmanager, contextmanager
from functools import partial
from random import randrange
from typing import Any, Generic, NamedTuple, TypeVar

import aiohttp
import msgspec
import urllib3
from tallyring import AsyncClient, Client
from tallyring._http.messages import ResponseReader, encode_request

from bench.requests import member

NEIGHBORS, PAGE_LIMIT = 2, 100
_JSON = {"Content-Type": "application/json"}

Result = TypeVar("Result")


class Setup(msgspec.Struct):
    """What a caller connects to.

    concurrency: the threads of a blocking caller, and the connections of a hand-written one.
    page_age_s: how long the top page is kept. With 0, only concurrent calls share a request. With
        None, a hand-written caller does not share it at all.
    """

    caller: str
    url: str
    board: str
    players: int
    concurrency: int
    page_age_s: float | None


class Calls(NamedTuple, Generic[Result]):
    """The game's calls. `add` and `rank` choose a random player."""

    add: Callable[[], Result]
    rank: Callable[[], Result]
    top: Callable[[], Result]


def player(setup: Setup) -> str:
    """Choose a random player."""
    return member(randrange(setup.players))


def client_calls(game: AsyncClient | Client, setup: Setup) -> Calls[Any]:
    """Return the game's calls through an official Python client."""
    page_options: dict[str, Any] = {"max_age_s": setup.page_age_s} if setup.page_age_s else {}
    return Calls(
        add=lambda: game.add(setup.board, player(setup), 1),
        rank=lambda: game.rank(setup.board, player(setup), around=NEIGHBORS),
        top=lambda: game.top(setup.board, limit=PAGE_LIMIT, **page_options),
    )


def _http_calls(send: Callable[[str, str, bytes | None], Result], setup: Setup) -> Calls[Result]:
    path = f"/v1/boards/{setup.board}/entries"

    def add() -> Result:
        key, at_ms = secrets.token_hex(8), time.time_ns() // 1_000_000
        entry = {"member": player(setup), "add": 1, "key": key, "at": at_ms}
        return send("POST", path, json.dumps(entry).encode())

    return Calls(
        add=add,
        rank=lambda: send("GET", f"{path}/{player(setup)}?neighbors={NEIGHBORS}", None),
        top=partial(send, "GET", f"{path}?limit={PAGE_LIMIT}", None),
    )


@asynccontextmanager
async def async_client(setup: Setup) -> AsyncIterator[Calls[Awaitable[object]]]:
    """Call through `AsyncClient`."""
    async with AsyncClient(setup.url) as game:
        yield client_calls(game, setup)


@contextmanager
def blocking_client(setup: Setup) -> Iterator[Calls[object]]:
    """Call through one `Client`, from any thread."""
    with Client(setup.url) as game:
        yield client_calls(game, setup)


@asynccontextmanager
async def bare_aiohttp(setup: Setup) -> AsyncIterator[Calls[Awaitable[object]]]:
    """Call through an aiohttp session."""
    connector = aiohttp.TCPConnector(limit=setup.concurrency)
    async with aiohttp.ClientSession(setup.url, connector=connector) as session:

        async def send(method: str, path: str, body: bytes | None) -> object:
            headers = _JSON if body else None
            async with session.request(method, path, data=body, headers=headers) as response:
                response.raise_for_status()
                return json.loads(await response.read())

        calls: Calls[Awaitable[object]] = _http_calls(send, setup)
        if setup.page_age_s is not None:
            calls = calls._replace(top=_shared_by_tasks(calls.top, setup.page_age_s))
        yield calls


@contextmanager
def bare_urllib3(setup: Setup) -> Iterator[Calls[object]]:
    """Call through a urllib3 pool, from any thread."""
    with urllib3.connection_from_url(setup.url, maxsize=setup.concurrency, timeout=60) as pool:

        def send(method: str, path: str, body: bytes | None) -> object:
            response = pool.urlopen(method, path, body, _JSON if body else None, retries=False)
            if response.status != 200:
                raise OSError(f"status {response.status}")
            return json.loads(response.data)

        yield _blocking_calls(send, setup)


@contextmanager
def bare_httptools(setup: Setup) -> Iterator[Calls[object]]:
    """Call through a socket and the clients' own HTTP parser, with one connection per thread."""
    own, host = threading.local(), setup.url.removeprefix("http://")
    with ExitStack() as connections:

        def send(method: str, path: str, body: bytes | None) -> object:
            if not hasattr(own, "socket"):
                address, port = host.split(":")
                connection = socket.create_connection((address, int(port)), timeout=60)
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                own.socket, own.response = connections.enter_context(connection), ResponseReader()
            response, headers = own.response, {"Host": host, **(_JSON if body else {})}
            response.reset()
            own.socket.sendall(encode_request(method, path, headers, body or b""))
            while not response.is_complete:
                response.feed(own.socket.recv(2**16))
            if response.status != 200:
                raise OSError(f"status {response.status}")
            return json.loads(b"".join(response.chunks))

        yield _blocking_calls(send, setup)


def _blocking_calls(
    send: Callable[[str, str, bytes | None], object], setup: Setup
) -> Calls[object]:
    calls = _http_calls(send, setup)
    if setup.page_age_s is None:
        return calls
    return calls._replace(top=_shared_by_threads(calls.top, setup.page_age_s))


def _shared_by_tasks(
    read: Callable[[], Awaitable[object]], age_s: float
) -> Callable[[], Awaitable[object]]:
    """Share a read while it is in flight, and until `age_s` after it began."""
    page: asyncio.Future[object] | None = None
    expires_s = 0.0

    def shared() -> Awaitable[object]:
        nonlocal page, expires_s
        if page is None or (page.done() and time.monotonic() >= expires_s):
            page, expires_s = asyncio.ensure_future(read()), time.monotonic() + age_s
        return page

    return shared


def _shared_by_threads(read: Callable[[], object], age_s: float) -> Callable[[], object]:
    """As `_shared_by_tasks`. The thread that finds the page expired reads it."""
    page: Future[object] | None = None
    expires_s, lock = 0.0, threading.Lock()

    def shared() -> object:
        nonlocal page, expires_s
        with lock:
            is_reader = False
            if page is None or (page.done() and time.monotonic() >= expires_s):
                page, expires_s, is_reader = Future(), time.monotonic() + age_s, True
            joined = page
        if is_reader:
            try:
                joined.set_result(read())
            except Exception as error:  # noqa: BLE001 -- every waiting thread raises it
                joined.set_exception(error)
        return joined.result()

    return shared


ASYNC_CALLERS = {"async": async_client, "aiohttp": bare_aiohttp}
BLOCKING_CALLERS = {"threads": blocking_client, "urllib3": bare_urllib3, "http": bare_httptools}
