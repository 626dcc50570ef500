"""Redis with blocked commands, with a minimal ACL, and with servers that stop responding."""

import os
import signal
from contextlib import AsyncExitStack
from random import Random

import pytest
from redis.asyncio import Redis
from redis.exceptions import NoPermissionError

from agent.boards.windows.spec import WindowSpec
from agent.ranks.identity_marker import read_identity_marker
from agent.ranks.outliers import read_outliers
from agent.ranks.primary import Servers
from agent.repair.redis_compare import WindowComparer, compare_keys
from bench.rank_servers import KINDS, start_server
from tests.integration.fixtures.projection_rig import rig
from tests.waiting import eventually

pytestmark = pytest.mark.slow


async def use_everything(agent):
    """Project, read and compare; no command of the projector may fail."""
    agent.define(
        "points", rule="sum", ties="shared", windows=(WindowSpec("all"), WindowSpec("day"))
    )
    agent.define("laps", rule="sum", order="low")
    scores = {f"m{number}": number + 1 for number in range(30)}
    boards = ("points", "laps", "counters")
    for board in boards:
        agent.add(board, scores)
    async with agent.projecting():
        await agent.serving(scores)
        agent.ban("m0")
        client = agent.rank_store.reads
        for board in boards:
            await agent.projected(board)
            agent.ranks.sets.require_newest()
            placed = agent.placed(board)
            assert (await agent.ranks.member(placed, "m5", 1)).member.score == 6
            assert (await agent.ranks.among(placed, [b"m1", b"m2"])).total == 2
            assert (await read_outliers(agent.ranks, placed, 0, 5)).total == 29
            comparer = WindowComparer(agent.async_store, client, placed, agent.committer.state.log)
            assert (await comparer.compare_all()).count == 0
            assert (await comparer.compare_sample(Random(1))).count == 0
            windows = agent.projector.windows
            assert await compare_keys(client, windows.find((board, "all")), windows) == []
        assert await read_identity_marker(client, agent.config.name)
        await agent.moving(3)
        assert agent.projector.status().counts.failures == 0


async def test_ranks_need_no_administrative_command(tmp_path):
    blocked = ("CLIENT", "TIME", "INFO", "ROLE", "CONFIG", "SCRIPT", "KEYS", "HELLO", "COMMAND")
    config = tmp_path / "redis.conf"
    config.write_text("".join(f'rename-command {name} ""\n' for name in blocked))
    async with AsyncExitStack() as stack:
        server = await start_server(stack, tmp_path / "redis", str(config))
        async with rig(tmp_path / "eu", server.url, replica=True) as agent:
            await use_everything(agent)
            assert agent.client.renewal.since_s < 0, "no connection was discarded"
            assert await agent.rank_store.replica.command("PING")


@pytest.mark.parametrize(
    ("scheme", "db", "clock"), [("redis", 3, "system"), ("redis+cluster", 0, "manual")]
)
async def test_the_recommended_acl_suffices_and_protects_other_data(tmp_path, scheme, db, clock):
    async with AsyncExitStack() as stack:
        if db:
            server = await start_server(stack, tmp_path / "redis")
            servers = [server]
        else:
            servers = (await stack.enter_async_context(KINDS["cluster"](tmp_path / "c"))).servers
        url = f"{scheme}://127.0.0.1:{servers[-1].port}/{db}"
        async with rig(tmp_path / "eu", url, replica=True, clock=clock) as agent:
            await use_everything(agent)
            for server in servers:
                denied = {
                    entry[entry.index(b"object") + 1]
                    for entry in await server.ask("ACL", "LOG", 128)
                }
                assert denied == set()
            for command in ("FLUSHALL", "FLUSHDB", "SWAPDB 0 1", "SCRIPT FLUSH", "GET other"):
                with pytest.raises(NoPermissionError):
                    await agent.client.command(*command.split())


@pytest.mark.parametrize("kind", KINDS)
async def test_failover_is_followed_when_the_first_address_is_frozen(tmp_path, kind):
    async with KINDS[kind](tmp_path / "servers") as servers:
        primary, url = await servers.primary(), servers.url
        frozen = [primary.process.pid]
        if kind == "cluster":  # the other nodes have to be discovered
            url = f"redis+cluster://127.0.0.1:{primary.port}"
        else:
            for _, port in reversed(Servers.of(url).addresses):
                async with Redis(host="127.0.0.1", port=port, protocol=2) as sentinel:

                    async def knows_the_others(sentinel=sentinel):
                        return (await sentinel.info())["master0"]["sentinels"] == 3

                    await eventually(knows_the_others)
                    first_pid = (await sentinel.info())["process_id"]
            frozen.append(first_pid)
        async with rig(tmp_path / "eu", url) as agent, agent.projecting():
            scores = agent.fill(5)
            await agent.serving(scores)
            for pid in frozen:
                os.kill(pid, signal.SIGSTOP)
            agent.add("points", {"late": 1})
            await agent.serving(scores | {"late": 1})
            assert await servers.primary() is not primary
