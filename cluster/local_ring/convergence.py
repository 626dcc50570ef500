"""Lists the replication, projection and flush work that a local ring has yet to finish."""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import aiohttp

from cluster.local_ring.ring import LocalRing


async def pending_work(
    ring: LocalRing, session: aiohttp.ClientSession, *names: str, flushed: bool = False
) -> list[str]:
    """Describe what these agents (default: all running) lack; empty once they have converged."""
    agents = [ring[name] for name in names] or [a for a in ring.agents.values() if a.process]
    addresses = [
        address
        for agent in agents
        for address in zip(agent.served, agent.urls, agent.databases, strict=True)
    ]
    shards = [await _read_shard(session, *address) for address in addresses]
    return [
        f"{shard.status['agent']}, shard {shard.number}: {work}"
        for shard in shards
        for work in _outstanding(shard, shards, flushed=flushed)
    ]


@dataclass
class _Shard:
    number: int
    database: Path
    status: dict[str, Any]
    lsn: int
    projected_lsn: int


async def _read_shard(
    session: aiohttp.ClientSession, number: int, url: str, database: Path
) -> _Shard:
    # Cursors first: the lsn read afterwards then includes everything that they cover.
    async with session.get(f"{url}/v1/ring?shard={number}") as response:
        status = await response.json()
    async with session.get(f"{url}/metrics") as response:
        metrics = dict(re.findall(r"^tallyring_(\w+) (\S+)$", await response.text(), re.MULTILINE))
    lsn, projected_lsn = (int(float(metrics[name])) for name in ("lsn", "projection_lsn"))
    return _Shard(number, database, status, lsn, projected_lsn)


def _outstanding(shard: _Shard, shards: list[_Shard], *, flushed: bool) -> Iterator[str]:
    cursors = {agent["name"]: agent["cursor"] for agent in shard.status["members"]}
    for peer in shards:
        name, head = peer.status["agent"], {"log": peer.status["identity"]["log"], "lsn": peer.lsn}
        if peer is not shard and peer.number == shard.number and cursors.get(name) != head:
            yield f"replicated {cursors.get(name)} of {head} from {name}"
    state = shard.status["ranks"]["state"]
    # A waiting agent shares its Redis with the agent that projects.
    if state != "waiting" and (state != "following" or shard.projected_lsn < shard.lsn):
        yield f"projected {shard.projected_lsn} of {shard.lsn} ({state})"
    if flushed:
        with closing(sqlite3.connect(f"{shard.database.as_uri()}?mode=ro", uri=True)) as database:
            (flushed_lsn,) = database.execute("SELECT lsn FROM state").fetchone()
        if flushed_lsn < shard.lsn:
            yield f"flushed {flushed_lsn} of {shard.lsn}"
