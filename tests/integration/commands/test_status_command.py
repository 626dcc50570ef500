"""`tallyring status` finds an agent that answers, and says what is wrong and what to do."""

from __future__ import annotations

import json
import socket
from functools import partial
from pathlib import Path

import pytest

from agent.ranks.client import RankClient
from agent.ranks.embedded import EmbeddedValkey
from agent.store.lock import DATABASE
from cluster.local_ring.agent import free_port
from cluster.local_ring.ring import LocalRing
from tests.alarms import alarms_at, following_advice
from tests.chaos import disks
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import SUM, add, define, show
from tests.integration.fixtures.projection_rig import valkey
from tests.waiting import eventually


async def until_status(command, prefix, *parts, never=()):
    """Run a command until its output starts with `prefix` and contains all `parts`."""

    async def matches():
        output = (await Cli().call(*command)).output
        assert not any(text in output for text in never), output
        return output.startswith(prefix) and all(part in output for part in parts)

    await eventually(matches, poll_s=0.1)


async def test_status_of_a_ring_whose_agents_end() -> None:
    async with LocalRing(("eu", "us")) as ring:
        line = Cli()
        by_url = ("status", "--url", ring["us"].url, "--url", ring["eu"].url)
        by_config = ("status", "--config", ring["us"].config)  # its seed is eu
        for command in (by_url, by_config):
            await until_status(command, "Healthy: 2 regions in sync, ranks ")

        ring.kill("us")
        for command in (by_url, by_config):
            result = await line.call(*command)
            assert result.exit_code == 1
            what, todo = result.output.splitlines()[:2]
            assert what == f"1 problem: cannot connect to {ring['us'].url}: Connection refused"
            assert "start it with 'tallyring agent --config FILE'" in todo
        result = await line.call(*by_url, "--json")
        document = json.loads(result.stdout)
        assert (result.exit_code, document["ok"]) == (1, False)
        assert document["agents"][ring["eu"].url]["agent"] == "eu"

        ring.kill("eu")
        for command in (by_url, by_config):
            result = await line.call(*command)
            assert result.exit_code == 2
            for name in ("eu", "us"):
                assert f"cannot connect to {ring[name].url}" in result.stderr


async def test_every_agent_names_the_region_that_has_a_problem(session, tmp_path: Path) -> None:
    line = Cli()
    async with (
        valkey(tmp_path / "redis") as redis,
        LocalRing(("eu", "us"), redis_urls={"us": redis.url}) as ring,
    ):
        asked = [("status", "--url", ring[name].url) for name in ("eu", "us")]

        async def all_say(begins: str, *parts: str) -> None:
            for command in asked:
                await until_status(command, begins, *parts, never=["has not responded"])

        alarms = partial(alarms_at, session, *ring["us"].urls)
        await define(session, ring, SUM)
        await all_say("Healthy")
        database = ring["us"].data_dir / DATABASE
        moved = database.rename(database.with_name("moved"))
        await all_say("1 problem: us rejects writes: ", "was removed")
        both = await line.call(*asked[0], *asked[1][1:])
        assert both.output.startswith("1 problem: us rejects writes: ")  # once
        async with following_advice("writes", "move the files back", alarms):
            moved.rename(database)
        await add(session, ring["us"], "ann", 1)
        await all_say("Healthy")

        database.unlink()
        async with following_advice("writes", "stop this agent with SIGTERM", alarms):
            await ring.stop("us")
            await ring.start("us")
        await add(session, ring["us"], "ann", 2)
        await show(session, ring, {"ann": 3})

        client = RankClient(redis.url, 30.0, 1)
        await client.command("CONFIG", "SET", "maxmemory", 2**30)
        await client.command("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
        await all_say("1 problem: the Redis of us can evict ranks", "'noeviction'")
        async with following_advice("redis_evicts", "set it to 'noeviction'", alarms):
            await client.command("CONFIG", "SET", "maxmemory-policy", "noeviction")
        await all_say("Healthy")

        await client.command("CONFIG", "SET", "maxmemory", 1)
        await client.command("FLUSHALL")
        async with following_advice("redis_full", "increase maxmemory", alarms):
            await client.command("CONFIG", "SET", "maxmemory", 2**30)
        await show(session, ring, {"ann": 3})
        await client.close()

        await redis.stop()
        await all_say("1 problem: us cannot write to Redis", "check that the server")
        await add(session, ring["us"], "ann", 4)
        restarted = EmbeddedValkey(tmp_path / "restarted", redis.port)
        try:
            async with following_advice("ranks", "the server at redis.url is running", alarms):
                await restarted.start()
            await show(session, ring, {"ann": 7})
        finally:
            await restarted.stop()


async def test_an_agent_that_hangs_is_not_to_be_started(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cluster.commands.everyday.status.SILENCE_S", 0.2)
    with socket.create_server(("127.0.0.1", 0)) as hangs:  # takes connections, answers nothing
        result = await Cli().call("status", "--url", f"http://127.0.0.1:{hangs.getsockname()[1]}")
    assert result.exit_code == 2
    assert "did not respond within" in result.stderr
    assert "overloaded" in result.stderr
    assert "start it with" not in result.stderr


async def test_an_agent_alone_says_that_it_waits_for_its_seeds() -> None:
    seed = f"http://127.0.0.1:{free_port()}"
    async with LocalRing(("eu",)) as ring:
        await until_status(("status", "--url", ring["eu"].url), "Healthy: 1 region")
        ring.change("eu", "ring", "seeds", [seed])
        for emptied in (False, True):
            await ring.stop("eu")
            if emptied:
                disks.empty(ring["eu"])
            ring.launch("eu")
            waiting = f"1 problem: eu has no peers and is waiting for its seeds: {seed}"
            command = ("status", "--url", ring["eu"].url)

            async def alarms(command=command):
                output = (await Cli().call(*command, "--json")).stdout
                return json.loads(output)["agents"][command[2]]["alarms"]

            await until_status(command, waiting)
            await eventually(alarms)  # raised seconds later, for the same cause
            assert (await Cli().call(*command)).output.startswith(waiting)


async def test_agents_with_different_secrets_are_named() -> None:
    async with LocalRing(("eu", "us")) as ring:
        command = ("status", "--url", ring["us"].url)
        await until_status(command, "Healthy: 2 regions")
        await ring.stop("us")
        secret = ring.folder / "other.secret"
        secret.write_text("of another ring, or mistyped")
        secret.chmod(0o600)
        ring.change("us", "ring", "secret_file", str(secret))
        await ring.start("us")
        await until_status(command, "1 problem: us and eu have different secrets", never=["remove"])
