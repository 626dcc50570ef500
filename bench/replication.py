"""Measures what replicating keyed results costs a peer, and a ring of three active regions."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from dataclasses import replace
from functools import partial
from pathlib import Path

from bench import workload
from bench.delayed_ring import REGIONS, start_agent_of
from bench.figures import Aim, Figure
from bench.rig import Rig
from bench.usage import tree_cpu_s
from bench.workload import BATCH, CHECKOUT, drain, match_results

PEER_RESULTS_PER_S = 2_000  # low enough for every released version to keep up
PEER_TURN, REGIONS_TURN = 6, 15  # in multiples of `Scale.seconds`


async def peer(rig: Rig) -> AsyncIterator[Figure]:
    """Measure the receiver's CPU time, from the HTTP request to its flush and projection."""
    cost_s = await _receiver_cost_s(rig, "this", CHECKOUT)
    yield Figure("CPU per keyed result at the receiving peer", "µs", (cost_s * 1e6,))
    if rig.scale.compare_with is not None:
        other_s = await _receiver_cost_s(rig, "other", rig.scale.compare_with)
        name, other = "keyed results merged from a peer", rig.scale.compare_with.name
        yield Figure(name, "per CPU second", (1 / cost_s,), Aim(1), {other: (1 / other_s,)}, other)


async def _receiver_cost_s(rig: Rig, name: str, tree: Path) -> float:
    async with rig.part(name) as part:
        clients = part.clients()
        ring = await workload.start_ring(part, ("writer",))
        ring.use_redis("peer", (await part.valkey("peer")).url)
        receiver = await ring.add("peer", start=False)
        process = await start_agent_of(part, tree, receiver)
        await workload.call(f"{receiver.url}/readyz")
        await drain(*ring.agents.values())
        before_s = tree_cpu_s(process.pid)
        load = replace(match_results(rig.scale.population, 1), per_s=PEER_RESULTS_PER_S / BATCH)
        driven = await clients.drive(load.at(ring["writer"].port, PEER_TURN * rig.scale.seconds))
        unflushed = set(workload.segments_of(receiver))
        await drain(*ring.agents.values())
        unflushed |= {path for path in workload.segments_of(receiver) if path.stat().st_size > 4096}
        while unflushed.intersection(workload.segments_of(receiver)):  # noqa: ASYNC110
            await asyncio.sleep(workload.POLL_S)
        return (tree_cpu_s(process.pid) - before_s) / (driven.requests * BATCH)


async def regions(rig: Rig) -> AsyncIterator[Figure]:
    """Load three regions at once; one result in each batch is also sent to another region."""
    clients = rig.clients(len(REGIONS))
    agents = [*(await workload.start_ring(rig, REGIONS)).agents.values()]
    stopped = partial(int, time.time() * 1000)  # a retry repeats its `at`
    players, turn_s, loads = rig.scale.population, REGIONS_TURN * rig.scale.seconds, []
    for seed, agent in enumerate(agents):
        load = match_results(players, seed, clock=stopped, retries=(seed + 1) % len(agents))
        loads.append(load.at(agent.port, turn_s))
    driven = await asyncio.gather(*map(clients.drive, loads))
    lag_s = await drain(*agents)
    seconds = max(each.seconds for each in driven) + lag_s
    yield Figure(
        "results with three regions on one machine and 1% retries",
        "results/s",
        (sum(each.requests for each in driven) * BATCH / seconds,),
        note=f"from an empty board; includes {lag_s:.1f} s until all regions had all results",
    )
