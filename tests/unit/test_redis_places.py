"""Commands to Redis wait for a place, and only Redis's own time counts toward their timeout.

The agent's client and the direct reader run in virtual time, against a simulated server.
"""

import asyncio
from collections import Counter
from contextlib import suppress
from dataclasses import replace

import hiredis
import pytest
from redis.exceptions import ConnectionError as RedisConnectionError
from tallyring import RankStoreDown, TallyringError
from tallyring.redis import connection as reader_connection

from agent.ranks import places
from agent.ranks.client import RankClient
from agent.ranks.places import IN_BATCH, Places, QueueTimeoutError
from agent.ranks.primary import Finder

pytestmark = pytest.mark.virtual_time

TIMEOUT_S, PLACES = 5.0, 4
SEND = RankClient._send  # virtual time replaces it with one that stops the clock


class Server:
    """Replies to a command after `reply_s`, unless it is frozen or the command is "lost"."""

    def __init__(self):
        self.reply_s = 1.0
        self.is_frozen = self.is_dead = False
        self.connects = 0
        self.received = []

    async def connect(self, protocol_factory, *_address, **_options):
        self.connects += 1
        await asyncio.sleep(0.001)
        if self.is_dead:
            raise ConnectionRefusedError
        protocol = protocol_factory()
        protocol.connection_made(Transport(self, protocol))

    async def evaluate(self, _redis, script, _keys, _arguments):
        """Stands in for redis-py in the direct reader."""
        self.received.append(script)
        if self.is_dead:
            await asyncio.sleep(0.001)
            raise RedisConnectionError
        await asyncio.sleep(3_600 if self.is_frozen or script == "lost" else self.reply_s)
        return b"OK"


class Transport:
    def __init__(self, server, protocol):
        self._server, self._protocol, self._is_closed = server, protocol, False

    def write(self, data):
        parser = hiredis.Reader(encoding="ascii")
        parser.feed(data)
        name, *_ = parser.gets()
        self._server.received.append(name)
        if not self._server.is_frozen and name != "lost":
            asyncio.get_running_loop().call_later(self._server.reply_s, self._become_readable)

    def _become_readable(self):
        """Like uvloop, deliver the reply only after the timers that are due."""
        asyncio.get_running_loop().call_soon(self._deliver)

    def _deliver(self):
        if not self._is_closed:
            self._protocol.data_received(b"+OK\r\n")

    def is_closing(self):
        return self._is_closed

    def abort(self):
        self._is_closed = True
        asyncio.get_running_loop().call_soon(self._protocol.connection_lost, None)


@pytest.fixture(autouse=True)
async def server(monkeypatch):
    server, loop = Server(), asyncio.get_running_loop()
    monkeypatch.setattr(RankClient, "_send", SEND)
    monkeypatch.setattr(loop, "create_connection", server.connect)
    monkeypatch.setattr(reader_connection, "_evaluate", server.evaluate)
    return server


@pytest.fixture
async def client():
    client = RankClient("redis://127.0.0.1:1", TIMEOUT_S, PLACES)
    client.endpoint = replace(client.endpoint, client_name=None)  # so that it sends only commands
    yield client
    await client.close()


@pytest.fixture(params=["agent", "direct reader"])
async def send(request, client):
    """Sends one command with either client."""
    reader = reader_connection.Connection(
        f"redis://127.0.0.1:1?max_connections={PLACES}", TIMEOUT_S
    )
    yield client.command if request.param == "agent" else lambda name: reader.run(name, ())
    await reader.close()


async def outcomes(calls):
    """Count the calls that succeed, fail because of Redis, or are rejected as overload."""
    counts = Counter()
    for result in await asyncio.gather(*calls, return_exceptions=True):
        if isinstance(result, TimeoutError | RedisConnectionError | RankStoreDown):
            counts["down"] += 1
        elif isinstance(result, QueueTimeoutError | TallyringError):
            counts[getattr(result, "code", "busy")] += 1
        else:
            assert result == b"OK"
            counts["ok"] += 1
    return counts


def start(calls):
    return asyncio.create_task(outcomes(calls))


async def in_batch(client, name):
    IN_BATCH.set(True)
    return await client.command(name)


async def test_waiting_for_a_place_does_not_use_up_the_timeout(send):
    assert await outcomes(send("GET") for _ in range(9 * PLACES)) == {"ok": 9 * PLACES}


@pytest.mark.parametrize("after_s", [0, 0.5], ids=["while connecting", "before the reply"])
async def test_stalled_event_loop_does_not_fail_a_command(send, after_s):
    command = asyncio.create_task(send("GET"))
    await asyncio.sleep(after_s)
    asyncio.get_running_loop().now_s += 10 * TIMEOUT_S
    assert await command == b"OK"


@pytest.mark.parametrize("fault", ["is_frozen", "is_dead"])
async def test_waiting_commands_fail_with_the_first_in_an_outage(server, send, fault):
    setattr(server, fault, True)
    async with asyncio.timeout(1.01 * TIMEOUT_S):
        assert await outcomes(send("GET") for _ in range(100)) == {"down": 100}
    assert max(server.connects, len(server.received)) == PLACES

    setattr(server, fault, False)
    server.reply_s = 0.1
    assert await outcomes(send("GET") for _ in range(100)) == {"ok": 100}


async def test_frozen_server_is_detected_while_the_event_loop_keeps_stalling(server, send):
    server.is_frozen = True
    commands = start(send("GET") for _ in range(100))
    for _ in range(200):
        asyncio.get_running_loop().now_s += TIMEOUT_S
        await asyncio.sleep(0)
    assert commands.result() == {"down": 100}


async def test_one_lost_reply_fails_no_other_command(send):
    names = ["lost", *["GET"] * 7 * PLACES]
    assert await outcomes(map(send, names)) == {"down": 1, "ok": 7 * PLACES}


async def test_wait_behind_a_slow_server_ends_as_overload(server, send, monkeypatch):
    monkeypatch.setattr(reader_connection, "WAIT_S", places.WAIT_S)
    server.reply_s = 0.4 * places.WAIT_S
    counts = await outcomes(send("GET") for _ in range(100))
    assert counts == {"ok": 3 * PLACES, "busy": 100 - 3 * PLACES}
    assert len(server.received) == 3 * PLACES


async def test_single_reads_and_batches_take_turns(server, client):
    batch = [in_batch(client, "batch") for _ in range(20)]
    await asyncio.gather(*batch, *(client.command("single") for _ in range(4)))
    assert server.received[PLACES:] == ["single", "batch"] * 4 + ["batch"] * 12


async def test_backlog_is_per_queue_and_excludes_an_outage(server, client):
    server.reply_s = 0.1
    batch = start(in_batch(client, "GET") for _ in range(100))
    await asyncio.sleep(1)
    assert client.backlog_s(in_batch=True) == pytest.approx(1, abs=0.01)
    assert client.backlog_s(in_batch=False) == 0
    server.is_frozen = True
    await asyncio.sleep(1)
    assert client.backlog_s(in_batch=True) == 0
    assert (await batch).keys() == {"ok", "down"}


async def test_cancelled_commands_free_their_places(server, send):
    commands = [asyncio.create_task(send("lost")) for _ in range(3 * PLACES)]
    await asyncio.sleep(1)
    for command in commands:
        command.cancel()
    await asyncio.wait(commands)
    async with asyncio.timeout(1.5 * server.reply_s):
        assert await outcomes(send("GET") for _ in range(PLACES)) == {"ok": PLACES}


@pytest.mark.parametrize("event", ["granted", "failed"])
async def test_cancellation_at_the_end_of_a_wait_keeps_the_number_of_places(event):
    pool = Places(1)
    assert pool.take_free()
    waiting = asyncio.create_task(pool.wait())
    await asyncio.sleep(0)
    if event == "failed":
        pool.fail_waiting(TimeoutError())
    pool.release()
    waiting.cancel()
    with suppress(asyncio.CancelledError):
        await waiting
    assert [pool.take_free(), pool.take_free()] == [True, False]


async def test_close_ends_the_waiting_commands(server, client):
    commands = start(client.command("lost") for _ in range(100))
    await asyncio.sleep(1)
    await client.close()
    assert (await commands, server.connects) == ({"down": 100}, PLACES)


async def test_cluster_discovery_is_bounded_too(monkeypatch):
    requests = []

    async def never_respond(_finder, address):
        requests.append(address)
        await asyncio.Future()

    monkeypatch.setattr(Finder, "_request", never_respond)
    client = RankClient("redis+cluster://127.0.0.1:1", TIMEOUT_S, PLACES)
    assert await outcomes(client.by_node([0]) for _ in range(100)) == {"down": 100}
    assert len(requests) == PLACES
