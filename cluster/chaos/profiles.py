"""Renames members in random regions, and checks that the latest write wins everywhere."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from random import Random

import aiohttp
from redis.asyncio import Redis
from redis.exceptions import RedisError

from agent.projection.profiles import PROFILES
from agent.ranks.profiles import MARKER, profile_keys
from cluster.chaos.clients import REQUEST_S, request
from cluster.chaos.ledger import Ledger, Outcome
from cluster.local_ring.agent import LocalAgent

WRITES = (2, 5)  # per member
THINK_S = (0.0, 0.15)  # about the replication delay
SETTLE_S = 30.0  # for Redis to be refilled, once the scores have converged
POLL_S = 0.1
SHOWN_MAX = 20


@dataclass(slots=True)
class Renames:
    """By member, the time, name and outcome of each write. A deletion's name is None."""

    writes: dict[str, list[tuple[int, str | None, Outcome]]] = field(default_factory=dict)

    async def run(
        self, ledger: Ledger, urls: Mapping[str, str], seed: int, until: Callable[[], bool]
    ) -> None:
        """Write until `until()`. Writes are dated, because faults skew the agents' clocks."""
        chance, start_ms = Random(f"{seed} profiles"), time.time_ns() // 10**6 - 2 * 86_400_000
        timeout = aiohttp.ClientTimeout(total=REQUEST_S)
        async with aiohttp.ClientSession(timeout=timeout) as session:
            while not until():
                member = f"profile-{len(self.writes)}"
                writes = self.writes[member] = []
                for offset in chance.sample(range(1_000), chance.randint(*WRITES)):
                    agent, at_ms = chance.choice([*urls]), start_ms + offset
                    url = f"{urls[agent]}/v1/profiles/{member}"
                    name = None if chance.random() < 0.2 else f"name-{offset}"
                    if name is None:
                        outcome, _ = await request(session, "DELETE", f"{url}?at={at_ms}")
                    else:
                        outcome, _ = await request(session, "PUT", url, {"name": name, "at": at_ms})
                    ledger.count(agent, outcome)
                    writes.append((at_ms, name, outcome))
                    if until():
                        return
                    await asyncio.sleep(chance.uniform(*THINK_S))

    def wrong(self, names: Mapping[str, str], lost: Collection[str]) -> list[str]:
        """Check the final names. Members in `lost` had a write that only a lost disk held."""
        problems = [f"{member} has an invented profile" for member in names.keys() - self.writes]
        for member, writes in self.writes.items():
            stored = [at_ms for at_ms, _, outcome in writes if outcome is Outcome.OK]
            floor = None if member in lost else max(stored, default=None)
            allowed = {
                name
                for at_ms, name, outcome in writes
                if outcome is not Outcome.REFUSED and (floor is None or at_ms >= floor)
            }
            if names.get(member) not in (allowed if floor else {None, *allowed}):
                problems.append(f"the profile of {member} is {names.get(member)}, not in {allowed}")
        return problems[:SHOWN_MAX]

    async def judge(self, ledger: Ledger, agents: Iterable[LocalAgent]) -> list[str]:
        """Wait until every region's API and Redis have the same names, and check those."""
        lost = {name for loss in ledger.losses for board, name in loss.members if board == PROFILES}
        deadline_s, agents = time.monotonic() + SETTLE_S, [*agents]
        while True:
            try:
                views = [await read(agent) for agent in agents for read in (_listed, _in_redis)]
                if all(view == views[0] for view in views):
                    return self.wrong(views[0], lost)
                why = f"API and Redis of each region have {[*map(len, views)]} profiles"
            except (aiohttp.ClientError, RedisError, TimeoutError) as error:
                why = f"{type(error).__name__}: {error}"
            if time.monotonic() > deadline_s:
                return [f"the profiles did not converge: {why}"]
            await asyncio.sleep(POLL_S)


async def _listed(agent: LocalAgent) -> dict[str, str]:
    names: dict[str, str] = {}
    query: dict[str, str | int] = {"limit": 1_000}
    async with aiohttp.ClientSession(raise_for_status=True) as session:
        while True:
            async with session.get(f"{agent.url}/v1/profiles", params=query) as response:
                page = await response.json()
            names |= {row["member"]: row["name"] for row in page["profiles"]}
            if page["next"] is None:
                return names
            query["cursor"] = page["next"]


async def _in_redis(agent: LocalAgent) -> dict[str, str]:
    names: dict[str, str] = {}
    async with Redis.from_url(agent.redis_url) as redis:
        for shard in range(agent.shards):
            fields = await redis.execute_command("HGETALL", profile_keys(shard).served)  # type: ignore[no-untyped-call]
            fields.pop(MARKER, None)
            names |= {member.decode(): json.loads(text)["name"] for member, text in fields.items()}
    return names
