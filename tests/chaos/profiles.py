"""Renames members in random regions, and checks that the latest write wins everywhere."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from functools import partial
from random import Random

import aiohttp
from redis.asyncio import Redis

from agent.projection.profiles import PROFILES
from agent.ranks.profiles import MARKER, profile_keys
from cluster.local_ring.agent import LocalAgent
from tests.chaos.clients import REQUEST_S, request
from tests.chaos.latest_wins import all_items, first_date_ms, judge_converged, lost_members
from tests.chaos.ledger import Ledger, Outcome

WRITES = (2, 5)  # per member
THINK_S = (0.0, 0.15)  # about the replication delay


@dataclass(slots=True)
class Renames:
    """By member, the time, name and outcome of each write. A deletion's name is None."""

    writes: dict[str, list[tuple[int, str | None, Outcome]]] = field(default_factory=dict)

    async def run(
        self, ledger: Ledger, urls: Mapping[str, str], seed: int, until: Callable[[], bool]
    ) -> None:
        """Write until `until()`. Writes are dated, because faults skew the agents' clocks."""
        chance, start_ms = Random(f"{seed} profiles"), first_date_ms()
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
        return problems

    async def judge(self, ledger: Ledger, agents: Iterable[LocalAgent]) -> list[str]:
        """Wait until every region's API and Redis have the same names, and check those."""
        readers = [partial(read, agent) for agent in agents for read in (_listed, _in_redis)]
        wrong = partial(self.wrong, lost=lost_members(ledger, PROFILES))
        return await judge_converged("profiles", readers, wrong)


async def _listed(agent: LocalAgent) -> dict[str, str]:
    async with aiohttp.ClientSession() as session:
        rows = await all_items(session, f"{agent.first_url}/v1/profiles", "profiles")
    return {row["member"]: row["name"] for row in rows}


async def _in_redis(agent: LocalAgent) -> dict[str, str]:
    names: dict[str, str] = {}
    async with Redis.from_url(agent.redis_url) as redis:
        for shard in range(agent.shards):
            fields = await redis.execute_command("HGETALL", profile_keys(shard).served)  # type: ignore[no-untyped-call]
            fields.pop(MARKER, None)
            names |= {member.decode(): json.loads(text)["name"] for member, text in fields.items()}
    return names
