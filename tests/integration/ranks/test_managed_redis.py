"""Ranks behind loopback proxies that apply the documented rules of managed services."""

import asyncio
import re
import socket
import ssl
from contextlib import asynccontextmanager
from datetime import UTC, datetime

import hiredis
import pytest
from redis.exceptions import RedisError
from tallyring import RankStoreDown
from tallyring.redis import AsyncReader

from agent.boards.groupings import Grouping
from agent.boards.windows.spec import WindowSpec
from agent.entry import Entry
from agent.ranks.embedded import as_agent
from agent.repair.redis_compare import WindowComparer
from cluster.commands.operations.certificate_authority import create_authority, issue
from tests.integration.api.test_tls import write_pair
from tests.integration.fixtures.projection_rig import rig
from tests.integration.ranks.test_connection import client_of, copy, listening
from tests.waiting import eventually

ARGUMENTS_MAX = 3_999  # of ElastiCache Serverless
GREEDY_TAG = re.compile(rb".*\{(?P<tag>.*)\}.*")  # the standard hashing policy of Redis Enterprise
HOST = "cache.example"
BRACES = {"views:/users/{id}": 1, "}": 2, "{": 3, "a{s0}": 4, "{}": 0, "7d": 6}


def proxy(server, reply_to, **options):
    """Forward each command, unless `reply_to` returns a Lua expression for its reply."""

    async def forward(reader, writer):
        parser = hiredis.Reader()
        try:
            while data := await reader.read(65_536):
                parser.feed(data)
                while command := parser.gets():
                    if reply := reply_to(command):
                        command = ["EVAL", f"return {reply}", 0]
                    writer.write(hiredis.pack_command(tuple(command)))
        finally:
            writer.close()

    async def handle(reader, writer):
        upstream = await asyncio.open_connection("127.0.0.1", server.port)
        await asyncio.gather(forward(reader, upstream[1]), copy(upstream[0], writer))

    return listening(handle, **options)


def enterprise(command):
    keys = command[1:] if command[0] == b"MGET" else []
    if command[0] in (b"EVAL", b"EVALSHA"):
        keys = command[3 : 3 + int(command[2])]
    if len({GREEDY_TAG.match(key)["tag"] for key in keys}) > 1:
        return 'redis.error_reply("CROSSSLOT Keys in request don\'t hash to the same slot")'
    return None


async def counters(url, names):
    async with AsyncReader(url) as reader:
        return {name: await reader.counter(name) for name in names}


async def differences(agent, board):
    placed, log = agent.placed(board), agent.committer.state.log
    comparer = WindowComparer(agent.async_store, agent.rank_store.reads, placed, log)
    result = await comparer.compare_all()
    return result.reason or result.count


async def in_ranks(agent, board):
    """Wait for all commits; fail at the projector's first error."""
    window = agent.placed(board).window.id
    while not await agent.projector.wait_for(board, window, 0.05, lsn=agent.committer.state.lsn):
        assert not agent.projector.status().counts.failures, agent.projector.status().error
    await agent.rebuilt()


@pytest.mark.parametrize("rules", [enterprise, lambda _: None], ids=["greedy", "ordinary"])
async def test_braces_in_names_do_not_stop_ranks(server, tmp_path, rules):
    async with (
        proxy(server, rules) as port,
        rig(tmp_path / "eu", url := f"redis://127.0.0.1:{port}", details=True) as agent,
    ):
        agent.define("b", rule="sum", groups=(Grouping("clan"),))
        agent.write("b", [Entry(name, add=1, groups={"clan": name}) for name in BRACES])
        agent.add("counters", dict.fromkeys(BRACES, 9))
        async with agent.projecting():
            await in_ranks(agent, "counters")
            agent.add("counters", {name: value - 9 for name, value in BRACES.items()})
            agent.ban("a{s0}", "counters")
            await in_ranks(agent, "counters")
            assert await agent.scores("b") == dict.fromkeys(BRACES, 1)
            assert await counters(url, [*BRACES, "{new}"]) == BRACES | {"{new}": 0}
            assert await differences(agent, "counters") == 0
            # The readers of earlier releases know only this key.
            plain = await agent.redis.get("ct:{s0}:views:/users/{id}")
            assert plain == (None if rules is enterprise else b"1")
            agent.reset("counters")
            await eventually(lambda: agent.redis.keys("ct:*"), equals=[])


async def test_counters_move_when_the_server_starts_to_match_greedily(server, tmp_path):
    rules = []
    async with (
        proxy(server, lambda command: rules and enterprise(command)) as port,
        rig(tmp_path / "eu", url := f"redis://127.0.0.1:{port}") as agent,
        agent.projecting(),
    ):
        agent.add("counters", {"{a}": 1, "{b}": 2})
        await in_ranks(agent, "counters")
        rules.append(enterprise)
        agent.add("counters", {"{a}": 2})
        await eventually(lambda: agent.redis.keys("ct:{s0}:*"), equals=[])
        await agent.serving({"{a}": 3, "{b}": 2}, "counters")
        assert await counters(url, ["{a}", "{b}"]) == {"{a}": 3, "{b}": 2}


@asynccontextmanager
async def longest_commands(server):
    """Yields the greatest length of each command, including those that scripts call."""
    lengths = {}
    reader, writer = await asyncio.open_connection("127.0.0.1", server.port, limit=2**26)
    writer.write(b"MONITOR\r\n")
    await reader.readline()

    async def watch():
        while b'"ECHO"' not in (line := await reader.readline()):
            name = line.split(b'"')[1].decode()
            lengths[name] = max(lengths.get(name, 0), line.count(b'" "') + 1)

    watching = asyncio.create_task(watch())
    try:
        yield lengths
    finally:
        async with client_of(server.url) as client:
            await client.command("ECHO", "end")
        await watching
        writer.close()


async def test_no_command_has_more_than_3999_arguments(server, tmp_path):
    scores = {f"m{number}": number + 1 for number in range(4_100)}
    groupings = [Grouping(name) for name in "abcd"]

    def regroup(prefix):
        groups = {name: {each.name: prefix + name for each in groupings} for name in scores}
        agent.write("b", [Entry(name, add=1, groups=groups[name]) for name in [*scores][:250]])

    async with (
        longest_commands(server) as lengths,
        rig(tmp_path / "eu", server.url, batch_members_max=5_000) as agent,
    ):
        agent.define("b", rule="sum", groups=tuple(groupings), windows=(WindowSpec("all"),))
        agent.add("counters", dict([*scores.items()][:1_000]))
        regroup("old")
        async with agent.projecting():
            await in_ranks(agent, "counters")
            agent.reset("counters")
            await in_ranks(agent, "counters")
            agent.add("counters", scores)
            regroup("new")
            await in_ranks(agent, "counters")
            names = [name.encode() for name in scores]
            view = await agent.ranks.among(agent.placed("counters"), names)
            assert {row.member: row.score for row in view.entries} == scores
            values = await agent.redis.eval("return #redis.call('KEYS', 'ct:*')", 0)
            assert values == len(scores)
            assert await differences(agent, "b") == 0
            assert agent.projector.status().counts.mismatches == 0
    assert {"EVALSHA", "ZADD", "HSET", "ZMSCORE"} <= {*lengths}
    assert {name: length for name, length in lengths.items() if length > ARGUMENTS_MAX} == {}


@pytest.fixture
def azure(server, tmp_path, monkeypatch):
    """Starts a cluster at HOST, which announces its node by IP address and on another port."""
    now, resolve = datetime.now(UTC), socket.getaddrinfo
    write_pair(tmp_path, "ca", authority := create_authority(now))
    monkeypatch.setattr(socket, "getaddrinfo", lambda _, *rest: resolve("127.0.0.1", *rest))

    @asynccontextmanager
    async def cluster(node_name):
        def node(name):
            write_pair(tmp_path, "node", issue(authority, "node", [name], now, 1))
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(tmp_path / "node.pem", tmp_path / "node.key")
            return proxy(server, reply_to, ssl=context)

        def reply_to(command):
            is_slots = b" ".join(command) == b"CLUSTER SLOTS"
            return is_slots and "{{0, 16383, {'127.0.0.1', " + str(port) + ", 'id'}}}"

        async with node(HOST) as seed_port, node(node_name) as port:
            yield f"rediss+cluster://{HOST}:{seed_port}?ssl_ca_certs={tmp_path}/ca.pem"

    return cluster


async def test_cluster_that_certifies_only_its_host_name(azure, server, tmp_path):
    async with (
        azure(HOST) as url,
        rig(tmp_path / "eu", url, plain_url=server.url) as agent,
        agent.projecting(),
    ):
        agent.add("counters", {"visits": 3})
        await in_ranks(agent, "counters")
        assert await agent.scores("counters") == {"visits": 3}
        async with AsyncReader(url, timeout_s=30) as reader:
            assert await asyncio.gather(*(reader.counter("visits") for _ in range(3))) == [3] * 3


async def test_announced_node_with_another_name_is_rejected(azure):
    async with azure("other.example") as url:
        async with client_of(as_agent(url)) as client:
            with pytest.raises(RedisError, match="mismatch"):
                await client.command("PING")
        with pytest.raises(RankStoreDown):
            await counters(url, ["visits"])
