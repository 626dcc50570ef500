"""The projector notices keys and writes that Redis lost, reports it, and repairs them."""

from __future__ import annotations

import asyncio
import os
import signal
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
import structlog
from redis._parsers.base import BaseParser
from redis.exceptions import RedisError

from agent.boards.rules.counting import BoardEntries
from agent.boards.windows.spec import WindowSpec
from agent.entry import Entry
from agent.errors import ConfigError, Unavailable
from agent.projection.status import Phase
from agent.ranks import client as client_module
from agent.ranks import embedded
from agent.ranks.client import RankClient, explain
from agent.ranks.embedded import USER, EmbeddedValkey, server_binary
from agent.ranks.identity_marker import read_identity_marker, write_identity_marker
from agent.ranks.keys import Keys
from agent.replica.entries import Write
from cluster.local_ring.proxy import Proxy
from tests.integration.fixtures.file_damage import edit
from tests.integration.fixtures.projection_rig import Rig, rig, valkey
from tests.waiting import eventually

KEYS = Keys()

BOARD = KEYS.board("points", "all")
META = KEYS.meta("points", "all")


async def down_with(agent: Rig, hint: str) -> None:
    async def check() -> bool:
        status = agent.projector.status()
        return status.phase == Phase.DOWN and hint in status.error

    await eventually(check)


@pytest.mark.parametrize("lost", [[BOARD], [META], [BOARD, META]])
async def test_a_board_that_redis_lost_is_filled_anew(agent: Rig, lost: list[str]) -> None:
    scores = agent.fill(100)
    agent.define("empty", rule="sum")
    async with agent.projecting():
        await agent.projected("points")
        assert await agent.redis.delete(*lost) == len(lost)
        await agent.serving(scores)
        counts = agent.projector.status().counts
        assert (counts.lost, counts.rebuilds) == (1, 1)
        await agent.moving(6)
        assert agent.projector.status().counts.lost == 1  # an empty board has no set: not lost


async def test_a_window_that_a_ban_emptied_is_not_lost(
    server: EmbeddedValkey, tmp_path: Path
) -> None:
    async with rig(tmp_path / "eu", server.url, check_s=3_600.0) as agent, agent.projecting():
        agent.define("points", rule="sum")
        await agent.projected("points")
        follower = agent.projector._follower
        assert follower is not None
        entries = (Entry("bob", add=1),)
        agent.committer.run([Write((BoardEntries("points", entries, (0,)),))], agent.now_ms())
        await follower.refill_lost()  # a member, and no set yet
        agent.ban("bob")
        await agent.projected("points")
        await follower.refill_lost()  # a ban, and no set any more
        assert agent.projector.status().counts.lost == 0
        await agent.redis.delete(META)
        await follower.refill_lost()
        assert agent.projector.status().counts.lost == 1


async def test_one_of_many_boards_is_found_too(agent: Rig) -> None:
    for number in range(80):
        agent.define(f"b{number}", rule="sum")
        agent.add(f"b{number}", {"a": number + 1})
    async with agent.projecting():
        await agent.projected("b79")
        for name in ("b0", "b40", "b79"):
            await agent.redis.delete(KEYS.board(name, "all"))

        async def whole() -> bool:
            return all([await agent.serves(f"b{n}", {"a": n + 1}) for n in (0, 40, 79)])

        await eventually(whole)
        assert agent.projector.status().counts.lost == 3


@pytest.mark.parametrize("followed", [False, True])
@pytest.mark.parametrize("damage", ["major = 'x'", "major = x'31'", "minor = x'31'", "body = 1"])
async def test_a_damaged_value_is_left_out(agent: Rig, damage: str, *, followed: bool) -> None:
    last = (WindowSpec("all"), WindowSpec("last:24h"))
    agent.define("sum", rule="sum", windows=last)
    agent.define("kept", rule="sum", results="keep", windows=(WindowSpec("day"),))
    agent.define("best", rule="best", windows=last)
    agent.define("latest", rule="latest")
    agent.define("trend", rule="trend")
    if followed:
        async with agent.projecting():
            await agent.projected("trend")
    for name in ("ann", "bob"):
        agent.add("sum", {name: 5})
        agent.add("trend", {name: 5})
        agent.write("kept", [Entry(name, add=5, key=name, at=agent.at_ms)])
        for board in ("best", "latest"):
            agent.write(board, [Entry(name, score=5)])
    await agent.async_store.flush()
    assert edit(agent.path, f"UPDATE cells SET {damage} WHERE member = x'616e6e'")
    assert edit(agent.path, "UPDATE totals SET score = 'x' WHERE member = x'616e6e'")
    async with agent.projecting():
        for board in ("sum", "kept", "best", "latest"):
            await agent.serving({"bob": 5}, board)
        for board in ("sum", "best"):
            await agent.serving({"bob": 5}, board, "last:24h")
        await agent.serving({"ann": 5, "bob": 5}, "trend")


@pytest.mark.parametrize("error", [OSError(12, "no memory"), ConfigError("redis.url", "none")])
async def test_a_server_that_can_not_start_again_yet_does_later(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    async with valkey(tmp_path) as server:
        launch, failures = embedded.server_binary, [error, error]

        def binary() -> str:
            if failures:
                raise failures.pop()
            return launch()

        monkeypatch.setattr(embedded, "server_binary", binary)
        assert server.pid is not None
        os.kill(server.pid, signal.SIGKILL)

        async def restarted() -> bool:
            return server.restarts == 1

        await eventually(restarted)
        assert not failures


async def test_a_running_agent_keeps_its_identity_marker(agent: Rig, tmp_path: Path) -> None:
    key = KEYS.identity_marker("eu-1")
    assert key == "tr:{s0}:agent:eu-1"
    assert await read_identity_marker(agent.client, "eu-1") is None
    await write_identity_marker(agent.client, "eu-1", 0xABC, 12)
    assert await agent.redis.get(key) == b"abc:12"
    assert await read_identity_marker(agent.client, "eu-1") == (0xABC, 12)
    agent.fill(10)
    mine = (agent.committer.state.log, 1)
    async with agent.projecting():
        await agent.projected("points")
        await agent.moving(6)
        assert await read_identity_marker(agent.client, "eu-1") == (0xABC, 12)  # not overwritten
        await agent.redis.flushall()

        async def written() -> bool:
            return await read_identity_marker(agent.client, "eu-1") == mine

        await eventually(written)
        url = agent.config.redis.url
        async with rig(tmp_path / "eu-2", url, agent="eu-2") as waiting, waiting.projecting():
            waiting.pull(agent)

            async def too() -> bool:
                found = await read_identity_marker(agent.client, "eu-2")
                return found == (waiting.committer.state.log, 1)

            await eventually(too)
        async with rig(tmp_path / "us", url, region="us", agent="us-1") as other:
            async with other.projecting():
                await other.in_phase(Phase.REFUSED)
            assert await read_identity_marker(agent.client, "us-1") is None
    for broken in ("", "abc", "xyz:1", "abc:y"):
        await agent.redis.set(key, broken)
        assert await read_identity_marker(agent.client, "eu-1") is None


async def test_a_full_redis_says_what_to_do_and_heals(agent: Rig) -> None:
    scores = agent.fill(50)
    with structlog.testing.capture_logs() as logs:
        await _full_and_mended(agent, scores)
    assert agent.projector.status().counts.rebuilds == 1
    told = [(line["event"], line["log_level"]) for line in logs if "available" in line["event"]]
    # Each text is logged once. Redis words the error differently for a script and a plain command.
    errors = {line["error"] for line in logs if line["event"] == "redis_unavailable"}
    assert {error.partition(":")[0] for error in errors} == {"OutOfMemoryError"}
    assert len(errors) <= 2
    assert told == [("redis_unavailable", "warning")] * len(errors) + [("redis_available", "info")]


async def _full_and_mended(agent: Rig, scores: dict[str, int]) -> None:
    async with agent.projecting():
        await agent.projected("points")
        before = await agent.redis.hgetall(KEYS.watermark)
        await agent.redis.config_set("maxmemory", "1")
        agent.add("points", {"more": 1})
        await down_with(agent, "maxmemory: raise it")
        assert not await agent.projector.wait_for(
            "points", "all", 0.05, lsn=agent.committer.state.lsn
        )
        found = await agent.redis.hgetall(KEYS.watermark)
        assert found[b"lsn"] == before[b"lsn"]
        assert await agent.redis.zscore(BOARD, "more") is None

        async def tried_again() -> bool:
            assert agent.projector.outage, "it is not over because Redis answers"
            return agent.projector.status().counts.failures >= 4

        await eventually(tried_again)
        await agent.redis.config_set("maxmemory", "0")
        await agent.serving(scores | {"more": 1})

        async def over() -> bool:
            return not agent.projector.outage

        await eventually(over)


async def test_a_replica_says_what_to_do_and_heals(agent: Rig) -> None:
    scores = agent.fill(50)
    async with agent.projecting():
        await agent.projected("points")
        await agent.redis.execute_command("REPLICAOF", "127.0.0.1", "1")
        agent.add("points", {"more": 1})
        await down_with(agent, "promote it")
        assert "more" not in await agent.scores("points")
        await agent.redis.execute_command("REPLICAOF", "NO", "ONE")
        await agent.serving(scores | {"more": 1})
    assert agent.projector.status().counts.rebuilds == 1


async def test_a_wrong_password_says_what_to_do_and_heals(
    agent: Rig, server: EmbeddedValkey
) -> None:
    scores = agent.fill(50)
    async with agent.projecting():
        await agent.projected("points")
        admin = RankClient(server.url, 5.0, 1)
        await admin.command("ACL", "SETUSER", USER, ">secret")
        await admin.command("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")
        agent.add("points", {"more": 1})
        await down_with(agent, "password in redis.url")
        with pytest.raises(Unavailable) as refused:
            await agent.page("points")
        assert refused.value.code == "rank_store_down"
        await admin.command("ACL", "SETUSER", USER, "nopass")
        await agent.serving(scores | {"more": 1})
        await admin.close()


class LostByPeer(ConnectionError):
    """An error that says nothing."""


@pytest.mark.parametrize(
    ("answer", "hint"),
    [
        ("OOM command not allowed when used memory > 'maxmemory'.", "raise it"),
        ("READONLY You can't write against a read only replica.", "promote it"),
        ("LOADING Redis is loading the dataset in memory", "ranks resume"),
        ("NOAUTH Authentication required.", "password in redis.url"),
        ("NOPERM this user has no permissions", "+evalsha"),
        ("BUSY Redis is busy running a script.", "SCRIPT KILL"),
        ("NOREPLICAS Not enough good replicas to write.", "min-replicas"),
        ("MISCONF Redis is configured to save RDB snapshots", "check its log"),
        ("MASTERDOWN Link with MASTER is down", "restore replication"),
        ("CLUSTERDOWN The cluster is down", "has lost a primary"),
        ("MOVED 3999 127.0.0.1:6381", "redis+cluster://"),
        ("CROSSSLOT Keys in request don't hash to the same slot", "redis+cluster://"),
        ("ERR unknown command 'EVALSHA'", "its version"),
    ],
)
def test_every_refusal_has_a_hint(answer: str, hint: str) -> None:
    error = BaseParser.parse_error(answer)  # type: ignore[no-untyped-call]  # redis-py's own
    assert hint in explain(error)


def test_a_failed_connection_has_a_hint() -> None:
    assert "reachable" in explain(ConnectionRefusedError("refused"))
    assert explain(TimeoutError()).startswith("TimeoutError: timed out (check that")
    assert explain(LostByPeer()).startswith("LostByPeer (check that")


async def test_a_failover_to_a_replica_that_lost_the_tail(
    server: EmbeddedValkey, tmp_path: Path
) -> None:
    async with valkey(tmp_path / "replica") as replica:
        address = ("127.0.0.1", server.port)
        primary = RankClient(server.url, 5.0, 1)
        second = RankClient(replica.url, 5.0, 1)
        async with Proxy(address) as proxy:
            url = f"redis://127.0.0.1:{proxy.address[1]}/0"
            async with rig(tmp_path / "eu", url) as agent:
                scores = agent.fill(2_000)
                async with agent.projecting():
                    await agent.projected("points")
                    await primary.command("CONFIG", "SET", "repl-diskless-sync-delay", 0)
                    await second.command("REPLICAOF", *address)

                    async def in_sync() -> bool:
                        there = await second.command("HGET", KEYS.watermark, "lsn")
                        return bool(there == str(agent.committer.state.lsn).encode())

                    await eventually(in_sync)
                    agent.add("points", {"kept": 1})
                    await eventually(in_sync)
                    # The link breaks: what comes now, the replica never gets.
                    await second.command("REPLICAOF", "127.0.0.1", "1")
                    lost = {f"player-{number:06}": 3 for number in range(0, 2_000, 7)}
                    agent.add("points", lost)
                    agent.define("lost", rule="sum")
                    agent.add("lost", {"a": 1})
                    await agent.projected("lost")
                    state = agent.committer.state
                    behind = int(await second.command("HGET", KEYS.watermark, "lsn"))
                    assert behind < state.lsn
                    assert await second.existing([KEYS.meta("lost", "all")]) == [False]
                    # The address leads to the replica before it is promoted, and then it is.
                    proxy.upstream = ("127.0.0.1", replica.port)
                    proxy.cut()
                    proxy.heal()
                    await down_with(agent, "promote it")
                    assert not await agent.projector.wait_for("points", "all", 0.05, lsn=state.lsn)
                    view = await agent.ranks.page(agent.placed("points"), 0, 1)
                    assert view.lsn == behind  # served, as old as it says
                    await second.command("REPLICAOF", "NO", "ONE")
                    for name, amount in lost.items():
                        scores[name] += amount
                    await agent.serving(scores | {"kept": 1})
                    await agent.projected("lost")
                    assert await agent.scores("lost") == {"a": 1}
                counts = agent.projector.status().counts
                assert (counts.rebuilds, counts.take_overs) == (1, 0)
        await primary.close()
        await second.close()


async def test_a_flush_in_the_middle_of_a_take_over_heals(
    server: EmbeddedValkey, tmp_path: Path
) -> None:
    async with rig(tmp_path / "eu", server.url) as agent:
        scores = agent.fill(3_000)
        async with agent.projecting():
            await agent.projected("points")
    async with rig(tmp_path / "eu", server.url, new_log=True) as agent:
        async with agent.projecting():

            async def begun() -> bool:
                return agent.projector.status().counts.take_overs == 1

            await eventually(begun)
            await agent.redis.flushall()
            agent.add("points", {"player-000001": 1})
            scores["player-000001"] += 1
            await agent.serving(scores)
            await asyncio.sleep(0)
        assert agent.projector.status().counts.rebuilds == 1


async def test_a_redis_behind_a_unix_socket_is_one_as_well() -> None:
    with TemporaryDirectory() as folder:  # the path of a socket has at most 107 bytes
        path = Path(folder) / "redis.sock"
        line = (server_binary(), "--port", "0", "--unixsocket", str(path), "--save", "")
        server = await asyncio.create_subprocess_exec(*line, stdout=asyncio.subprocess.DEVNULL)
        client = RankClient(f"unix://{path}", 5.0, 1)

        async def answers() -> bool:
            with suppress(RedisError, OSError):  # a socket is there before it is listened on
                return bool(await client.command("DBSIZE") == 0)
            return False

        try:
            await eventually(answers)
        finally:
            await client.close()
            server.terminate()
            await server.wait()


async def test_an_acl_that_forbids_to_ask_for_time_and_memory_stops_no_ranks(
    tmp_path: Path,
) -> None:
    async with valkey(tmp_path / "valkey") as server:
        admin = RankClient(server.url, 5.0, 1)
        rules = ("on", ">pw", "~*", "&*", "+@all", "-time", "-info")
        await admin.command("ACL", "SETUSER", "tallyring", *rules)
        await admin.close()
        url = server.url.replace("redis://", "redis://tallyring:pw@")
        async with rig(tmp_path / "eu", url) as agent:
            agent.fill(3)
            async with agent.projecting():
                await agent.projected("points")
                assert agent.projector.status().phase == Phase.FOLLOWING
                assert agent.projector.server_clock.offset_ms is None


async def test_only_the_first_command_waits_long_for_a_silent_server(
    server: EmbeddedValkey, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client_module, "AFTER_TIMEOUT_S", 0.01)
    client = RankClient(server.url, 0.5, 2)
    assert server.pid is not None
    os.kill(server.pid, signal.SIGSTOP)
    for _ in range(3):
        with pytest.raises(TimeoutError):
            await client.command("PING")
        monkeypatch.setattr(client, "_timeout_s", 3_600.0)  # only the short limit can expire
    os.kill(server.pid, signal.SIGCONT)

    async def answers() -> bool:
        with suppress(RedisError, OSError):
            return bool(await client.command("PING"))
        return False

    await eventually(answers)
    await client.close()
