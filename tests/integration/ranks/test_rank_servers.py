"""Ranks on a cluster and behind Sentinels: the same as on one server, also while servers fail."""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import pytest

from agent.errors import Unavailable
from agent.projection.status import Phase
from agent.ranks.primary import Servers
from agent.replica.ring_changes import Announce, CaughtUp
from bench.rank_servers import KINDS, RankServers, Server
from tests.integration.fixtures.projection_rig import Rig, rig
from tests.integration.fixtures.rank_servers_rig import fail, hand_over, move_slot, strict_scripts  # noqa: F401 -- strict_scripts is a fixture

# What holds on one server holds on these as well.
from tests.integration.ranks.test_projection import (  # noqa: F401
    test_a_change_of_ties_refills_and_other_changes_do_not,
    test_a_late_duplicate_of_a_batch_is_refused,
    test_a_reader_with_a_plain_client_can_decode,
    test_order_equals_a_plain_sort,
    test_reset_starts_a_new_generation,
    test_retire_removes_the_keys_and_a_new_definition_starts_anew,
    test_sums_go_up_and_down_and_counters_are_strings,
)
from tests.waiting import eventually

pytestmark = pytest.mark.slow


@pytest.fixture(params=KINDS)
async def servers(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[RankServers]:
    async with KINDS[request.param](tmp_path / "servers") as started:
        yield started


@pytest.fixture
async def agent(servers: RankServers, tmp_path: Path) -> AsyncIterator[Rig]:
    plain = (await servers.primary()).url
    async with rig(tmp_path / "eu", servers.url, plain_url=plain) as made:
        yield made


class Counts:
    """A writer that adds 1 all the time, and a reader of what the ranks say at each moment."""

    def __init__(self, agent: Rig) -> None:
        self._agent = agent
        self._at_ms: list[int] = []  # when each addition was stored
        self.want: dict[str, int] = {}
        self.refused = self.shown = 0
        self.over = False

    async def write(self) -> None:
        """Count until it is over."""
        number = 0
        while not self.over:
            name = f"m{number % 50}"
            self._agent.add("points", {name: 1})
            self.want[name] = self.want.get(name, 0) + 1
            self._at_ms.append(self._agent.system_ms())
            number += 1
            await asyncio.sleep(0)

    async def read(self) -> None:
        """Read until it is over: the ranks include all up to their `as_of`, or are refused."""
        placed = self._agent.placed("points")
        while not self.over:
            try:
                view = await self._agent.ranks.page(placed, 0, 100)
            except Unavailable:
                self.refused += 1
            else:
                least = bisect_left(self._at_ms, view.as_of.get("eu") or 0)
                shown = sum(entry.score for entry in view.entries)
                assert least <= shown <= len(self._at_ms)
                self.shown += least > 0
            await asyncio.sleep(0)


@pytest.mark.parametrize("event", [fail, hand_over, move_slot])
async def test_ranks_move_to_another_primary_under_writes(
    agent: Rig, servers: RankServers, event: Callable[[RankServers], Awaitable[None]]
) -> None:
    if event is move_slot and Servers.of(servers.url).kind != "cluster":
        return  # there are no slots
    agent.run(Announce("eu", "http://127.0.0.1:1"), CaughtUp())  # else it knows no as_of
    agent.define("points", rule="sum", ties="member")
    counts = Counts(agent)
    async with agent.projecting(), asyncio.TaskGroup() as group:
        await agent.in_phase(Phase.FOLLOWING)
        group.create_task(counts.write())
        group.create_task(counts.read())
        await agent.projected("points")
        old = await servers.primary()
        await event(servers)

        async def taken_over() -> bool:
            return (await servers.primary()) is not old

        await eventually(taken_over)
        await agent.projected("points")
        await eventually(lambda: counts.shown)
        counts.over = True
    async with agent.projecting():
        await agent.serving(counts.want)


async def scripts_run(server: Server) -> int:
    """How many scripts a server was asked to run; what it copies from a primary is none."""
    stats = await server.ask("INFO", "commandstats")
    return int(stats.get("cmdstat_evalsha", {"calls": 0})["calls"])


async def test_reads_from_a_replica_say_how_old_they_are(
    servers: RankServers, tmp_path: Path
) -> None:
    async with rig(tmp_path / "eu", servers.url, replica=True) as agent:
        scores = agent.fill(200)
        async with agent.projecting():
            await agent.projected("points")
            await agent.serving(scores)
            primary = await servers.primary()
            replicas = [server for server in servers.servers if server is not primary]
            before = [await scripts_run(server) for server in (primary, *replicas)]
            for _ in range(20):
                assert await agent.scores("points") == scores
            after = [await scripts_run(server) for server in (primary, *replicas)]
            assert sum(after[1:]) >= sum(before[1:]) + 20, "replicas have answered"
            agent.add("points", {"player-000001": 5})
            await agent.projected("points")
            agent.ranks.sets.require_newest()  # as a read with `after` does
            assert (await agent.scores("points"))["player-000001"] == scores["player-000001"] + 5


async def test_a_replica_that_lost_its_primary_is_not_served(
    servers: RankServers, tmp_path: Path
) -> None:
    async with rig(tmp_path / "eu", servers.url, replica=True) as agent:
        agent.define("points", rule="sum")
        agent.add("points", {"ann": 1})
        async with agent.projecting():
            await agent.serving({"ann": 1})
            primary = await servers.primary()

            async def cut_off() -> bool:
                """Whether its replicas no longer follow it, as after a change of the password."""
                for _, port, _ in (await primary.ask("ROLE"))[2]:
                    (replica,) = (each for each in servers.servers if each.port == int(port))
                    await replica.ask("CONFIG", "SET", "masterauth", "old")
                    await replica.ask("CONFIG", "SET", "masteruser", "nobody")
                    await primary.ask("CLIENT", "KILL", "TYPE", "replica")
                roles = [await each.ask("ROLE") for each in servers.servers]
                followers = [role for role in roles if role[2] == primary.port]
                return bool(followers) and all(role[3] != b"connected" for role in followers)

            await eventually(cut_off)
            agent.add("points", {"ann": 1})
            await agent.projected("points")
            agent._skew_ms += 60_000
            await agent.serving({"ann": 2})
            for _ in range(20):
                assert await agent.scores("points") == {"ann": 2}
