"""After a failover behind one address the projector follows the new primary."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import pytest

from agent.errors import Unavailable
from agent.ranks import client as connection
from agent.ranks.client import RankClient
from agent.ranks.embedded import EmbeddedValkey
from agent.ranks.keys import Keys
from cluster.local_ring.proxy import Proxy
from tests.integration.fixtures.projection_rig import Rig, rig, valkey
from tests.waiting import eventually

KEYS = Keys()


@dataclass
class Pair:
    """A primary with a replica in step, and an agent that knows one address for both."""

    old: EmbeddedValkey
    new: EmbeddedValkey
    to_old: RankClient
    to_new: RankClient
    proxy: Proxy
    agent: Rig


@pytest.fixture
async def pair(tmp_path: Path) -> AsyncIterator[Pair]:
    async with valkey(tmp_path / "old") as old, valkey(tmp_path / "new") as new:
        to_old, to_new = RankClient(old.url, 5.0, 1), RankClient(new.url, 5.0, 1)
        async with Proxy(("127.0.0.1", old.port)) as proxy:
            url = f"redis://127.0.0.1:{proxy.address[1]}/0"
            async with rig(tmp_path / "eu", url) as agent:
                agent.fill(300)
                async with agent.projecting():
                    await agent.projected("points")
                    await to_old.command("CONFIG", "SET", "repl-diskless-sync-delay", 0)
                    await to_new.command("REPLICAOF", "127.0.0.1", old.port)

                    async def in_step() -> bool:
                        lsn = await to_new.command("HGET", KEYS.watermark, "lsn")
                        return bool(lsn == str(agent.committer.state.lsn).encode())

                    await eventually(in_step)
                    yield Pair(old, new, to_old, to_new, proxy, agent)
        await to_old.close()
        await to_new.close()


class Player:
    """Scores a point again and again, and looks for each in the ranks."""

    def __init__(self, agent: Rig) -> None:
        self._agent = agent
        self.score = self.seen = self.refused = 0

    async def run(self) -> None:
        agent = self._agent
        while True:
            agent.add("points", {"player": 1})
            self.score += 1
            lsn = agent.committer.state.lsn
            while not await agent.projector.wait_for("points", "all", 1.0, lsn=lsn):
                pass
            with suppress(Unavailable):
                view = await agent.ranks.member(agent.placed("points"), "player", 0)
                assert view.member is not None
                assert view.member.score == self.score  # what was waited for is never missing
                self.seen += 1

    @asynccontextmanager
    async def playing(self) -> AsyncIterator[None]:
        with suppress(asyncio.CancelledError):
            async with asyncio.TaskGroup() as group:
                task = group.create_task(self.run())
                await self.further()
                try:
                    yield
                    await self.further()
                finally:
                    task.cancel()

    async def further(self) -> None:
        """Wait until newer points than now are seen in the ranks."""
        seen = self.seen + 20

        async def check() -> bool:
            return self.seen >= seen

        await eventually(check)


async def test_a_planned_failover_is_followed(pair: Pair) -> None:
    """There with the address being late, and back with the address being early."""
    agent, to_old, to_new = pair.agent, pair.to_old, pair.to_new
    player = Player(agent)
    async with player.playing():
        await to_old.command("FAILOVER", "TO", "127.0.0.1", pair.new.port)

        async def demoted() -> bool:
            return bool((await to_old.command("ROLE"))[0] == b"slave")

        await eventually(demoted)
        failures = agent.projector.status().counts.failures

        async def refused() -> bool:
            return agent.projector.status().counts.failures > failures

        await eventually(refused)
        await agent.page("points")  # connects to the server that is no primary any more
        pair.proxy.upstream = ("127.0.0.1", pair.new.port)
        await player.further()
        pair.proxy.upstream = ("127.0.0.1", pair.old.port)
        await to_old.command("REPLICAOF", "NO", "ONE")
        await to_new.command("REPLICAOF", "127.0.0.1", pair.old.port)
    assert float(await to_old.command("ZSCORE", KEYS.board("points", "all"), "player")) > 40
    assert pair.proxy.traffic.reset_connections == 0  # the old ones stayed open
    assert agent.projector.status().counts.rebuilds == 1


async def test_an_old_server_that_still_answers_is_left(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "CONNECTION_S", 0.2)
    player = Player(pair.agent)
    async with player.playing():
        await pair.to_new.command("REPLICAOF", "NO", "ONE")
        pair.proxy.upstream = ("127.0.0.1", pair.new.port)

        async def left() -> bool:
            there = await pair.to_new.command("HGET", KEYS.watermark, "lsn")
            return int(there) >= pair.agent.committer.state.lsn - 1

        await eventually(left)
