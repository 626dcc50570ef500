"""Calls to another shard: how they share requests, and answers that take long."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import msgspec
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer, TestServer

from agent.config import parse
from agent.errors import Indefinite, Unavailable
from agent.region import shard_client
from agent.region.consistency import Freshness
from agent.region.counting import SHARD_COUNT, Counted, ShardEntries
from agent.region.shard_client import CALLS_BYTES_MAX, Failure, Shards
from tests.waiting import eventually


@asynccontextmanager
async def other_shard(
    answer: Callable[[web.Request], Awaitable[web.StreamResponse]], read_s: float = 60.0
) -> AsyncIterator[Shards]:
    """A client of a shard 1 that answers every request with a function."""
    app = web.Application(client_max_size=CALLS_BYTES_MAX * 4)
    app.router.add_route("*", "/{path:.*}", answer)
    async with TestServer(app) as server:
        assert server.port is not None
        document = {
            "agent": {"name": "a", "region": "a", "run": "0", "listen": "127.0.0.1:9"},
            "ring": {
                "name": "r",
                "secret_file": "secret",
                "shards": 2,
                "machines": [f"http://127.0.0.1:{server.port - 1}"],
            },
            "redis": {"url": "redis://127.0.0.1"},
            "api": {"shard_read_s": read_s},
        }
        shards = Shards(parse(document, Path("/nowhere"), {}), lambda: [b"secret"])
        probing = asyncio.create_task(shards.silent.run())
        try:
            yield shards
        finally:
            probing.cancel()
            await asyncio.wait([probing])
            await shards.close()


async def test_large_calls_do_not_share_a_request() -> None:
    received: list[int] = []

    async def answer(request: web.Request) -> web.Response:
        """Answer each call with its length; refuse the second request."""
        calls = msgspec.msgpack.decode(await request.read())
        received.append(sum(map(len, calls)))
        if len(received) == 2:
            return web.Response(status=503)
        return web.Response(body=msgspec.msgpack.encode([(True, len(call)) for call in calls]))

    async with other_shard(answer) as shards:
        third = CALLS_BYTES_MAX // 3
        sizes = [third, third, third + 99, 2 * CALLS_BYTES_MAX - 99, 5]
        calls = [shards.ask(1, "echo", msgspec.msgpack.encode(b"x" * size)) for size in sizes]
        answers = await asyncio.gather(*calls, return_exceptions=True)
    assert [size // third for size in received] == [2, 1, 5, 0], answers
    refused = answers.pop(2)
    assert isinstance(refused, Unavailable), "callers tell it from other refusals"
    assert refused.code == "busy"
    lengths = [msgspec.msgpack.decode(each) for each in answers if isinstance(each, msgspec.Raw)]
    assert lengths == [*sizes[:2], *sizes[3:]]


async def test_after_an_unexpected_error_a_write_may_have_been_counted() -> None:
    async def fail(_: web.Request) -> web.Response:
        return web.Response(status=500)

    async with other_shard(fail) as shards:
        with pytest.raises(Indefinite):
            await shards.ask(1, "echo", msgspec.msgpack.encode("write"))


async def test_however_many_calls_wait_another_one_is_answered() -> None:
    waiting, over = list[object](), asyncio.Event()
    many = 120  # more than aiohttp's limit, and less than a server's backlog

    async def answer(request: web.Request) -> web.Response:
        calls = msgspec.msgpack.decode(await request.read())
        if calls == ["wait"]:
            waiting.append(calls)
            await over.wait()
        return web.Response(body=msgspec.msgpack.encode([(True, call) for call in calls]))

    async with other_shard(answer) as shards, asyncio.TaskGroup() as tasks:
        wait, plain = map(msgspec.msgpack.encode, ("wait", "plain"))
        for _ in range(many):
            tasks.create_task(shards.ask(1, "echo", wait, waits=True))
        await eventually(lambda: len(waiting) == many)
        assert bytes(memoryview(await shards.ask(1, "echo", plain))) == plain
        over.set()


async def test_calls_that_waited_behind_a_hanging_one_are_refused_unsent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    received, goes_on = list[object](), asyncio.Event()

    async def answer(request: web.Request) -> web.Response:
        received.append(msgspec.msgpack.decode(await request.read()))
        await goes_on.wait()
        return web.Response(status=500)

    async with other_shard(answer) as shards, asyncio.TaskGroup() as tasks:

        async def ask(name: str) -> BaseException | None:
            try:
                await shards.ask(1, "echo", msgspec.msgpack.encode(name))
            except (Indefinite, Unavailable) as error:
                return error
            return None

        first = tasks.create_task(ask("first"))
        await eventually(lambda: received)
        monkeypatch.setattr(shard_client, "WAITED_S", 0.0)
        others = [tasks.create_task(ask(name)) for name in "ab"]
        await asyncio.sleep(0)
        goes_on.set()
    assert isinstance(first.result(), Indefinite)
    assert [type(other.result()) for other in others] == [Unavailable] * 2
    assert received == [["first"]]


async def test_a_shard_of_another_version_gives_a_retryable_error():
    async def unknown_call(_):
        return web.Response(status=404)

    async with other_shard(unknown_call) as shards:
        with pytest.raises(Unavailable, match="version"):
            await shards.ask(1, "echo", msgspec.msgpack.encode("write"))


async def test_silent_shard_is_not_called_until_it_responds_to_a_probe():
    calls, probes, resumed = [], [], asyncio.Event()

    async def answer(request):
        (probes if request.method == "GET" else calls).append(request.path)
        await resumed.wait()
        return web.Response(body=msgspec.msgpack.encode([(True, "answered")]))

    async with other_shard(answer, read_s=0.2) as shards:

        async def ask(**options):
            with suppress(Unavailable):
                return await shards.ask(1, "echo", msgspec.msgpack.encode("call"), **options)

        resumed.set()
        assert await ask()
        resumed.clear()
        hung = asyncio.create_task(ask())
        timed_out = asyncio.create_task(ask(waits=True))
        await eventually(lambda: len(calls) == 3)
        timed_out.cancel()
        await eventually(lambda: len(probes) > 1)
        assert [await ask(), await ask(waits=True)] == [None, None]
        assert (len(calls), hung.done()) == (3, False)
        resumed.set()
        assert await hung
        await eventually(ask)


@pytest.mark.parametrize("error", [Unavailable("busy", "leaving"), Indefinite("failed")])
async def test_reader_tries_another_machine_only_if_nothing_was_stored(error):
    def machine(result):
        async def respond(_request):
            return web.Response(body=msgspec.msgpack.encode([result]))

        return RawTestServer(respond)

    counted = Counted([], [], "position", Freshness({}, 0))
    async with machine((False, Failure.of(error))) as first, machine((True, counted)) as second:
        urls = [f"http://127.0.0.1:{each.port}" for each in (first, second)]
        document = {
            "agent": {"region": "a"},
            "ring": {"name": "r", "secret_file": "secret", "shards": 2, "machines": urls},
            "api": {"shard_read_s": 60.0},
        }
        shards = Shards(parse(document, Path("/nowhere"), {}), lambda: [b"s"], is_reader=True)
        request = ShardEntries([], "", partial=False, replicated=False)
        (outcome,) = await asyncio.gather(
            SHARD_COUNT.ask(shards, 0, request), return_exceptions=True
        )
        await shards.close()
    assert type(outcome) is (Counted if error.definite else Indefinite)
    assert shards.candidates(0)[0] == urls[error.definite]
