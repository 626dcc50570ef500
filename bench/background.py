"""Measures the latency of a game's mix at a fixed rate while the agent does background work.

Audits, scrubs and catch-ups proceed page by page, so they run on a tenth of the players, which
only shortens them. The flush uses all players. finals.py measures certification in the same way.
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path

from redis.asyncio import Redis

from bench import requests, workload
from bench.delayed_ring import REGIONS, delay_links
from bench.figures import Aim, Figure
from bench.load import Clients, Load, LoadError
from bench.mix import P99_LIMITS_MS, Mix, play, pooled
from bench.scale import Scale
from bench.systems import target_of
from bench.workload import POLL_S, START_S, call, metric
from cluster.local_ring.agent import LocalAgent
from cluster.local_ring.ring import LocalRing

RESULTS_PER_S = 250
WARM_UP_S = 1.0
SCRUB_TURN = 5  # in multiples of `Scale.seconds`


@dataclass(slots=True)
class MixLoad:
    """The mix on one agent, and the intervals of the work that is measured under it."""

    agent: LocalAgent
    players: int
    rate: int
    intervals: dict[str, tuple[float, float]] = field(default_factory=dict)
    figures: list[Figure] = field(default_factory=list)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Send the mix within this context; `figures` is filled at its end."""
        stop_file = self.agent.folder / "stop-load"
        mix = Mix((await target_of(self.agent),), self.players, self.rate, START_S, stop_file)
        with Clients() as clients:
            await clients.run(pooled, ())  # start its process and import the client
            playing = asyncio.create_task(clients.run(play, mix))
            try:
                await asyncio.sleep(WARM_UP_S)
                yield
                if playing.done():
                    raise LoadError(f"the agent could not keep up: {playing.result()}")
            finally:
                stop_file.touch()
                played = await playing
        for name, (first_s, last_s) in self.intervals.items():
            part = played.between(first_s, last_s)
            print(f"  {name}: {part}", file=sys.stderr)
            note = f"{self.rate} results/s, {self.players:,} players, {part.failures} failed"
            self.figures.append(Figure(f"{name}, duration", "s", (last_s - first_s,), note=note))
            self.figures += (
                Figure(
                    f"{name}, p99 of {kind}",
                    "ms",
                    (part.latency_ms(kind, 0.99),),
                    Aim(limit_ms, at_least=False),
                )
                for kind, limit_ms in P99_LIMITS_MS.items()
                if kind in part.samples
            )

    async def until(self, name: str, finished: Callable[[], Awaitable[bool]]) -> None:
        """Record the interval from now until the work has finished."""
        began_s = time.monotonic()
        async with asyncio.timeout(START_S):
            while not await finished():  # noqa: ASYNC110 -- another process
                await asyncio.sleep(POLL_S)
        self.intervals[name] = began_s, time.monotonic()


async def background(folder: Path, scale: Scale) -> AsyncIterator[Figure]:
    """Measure p99 during each kind of background work."""
    for scenario in (_scrub_and_audit, _flush, _catch_up):
        async with AsyncExitStack() as stack:
            load = await scenario(stack, folder / scenario.__name__, scale)
        for figure in load.figures:
            yield figure


async def _populated(ring: LocalRing, players: int, scale: Scale) -> MixLoad:
    await workload.populate(ring, players, players, time.time_ns() // 1_000_000)
    return MixLoad(ring[REGIONS[0]], players, scale.rate or RESULTS_PER_S)


async def _scrub_and_audit(stack: AsyncExitStack, folder: Path, scale: Scale) -> MixLoad:
    """The daily scan of Redis repeats continuously here, on top of the usual scrub of cells."""
    settings = {"projection": {"scan_s": 1.0}}
    ring = await workload.start_ring(stack, folder, REGIONS[:1], settings=settings)
    load = await _populated(ring, scale.mix_population // 10, scale)
    agent, audit = load.agent, f"{load.agent.url}/v1/audit"

    async def audited() -> bool:
        report = await call(audit)
        if report["state"] == "failed":
            raise LoadError(f"the audit failed: {report}")
        return bool(report["state"] == "done")

    async with load.running():
        cells, began_s = await metric(agent, "tallyring_repair_cells_total"), time.monotonic()
        await asyncio.sleep(SCRUB_TURN * scale.seconds)
        load.intervals["scrub"] = began_s, time.monotonic()
        if await metric(agent, "tallyring_repair_cells_total") == cells:
            raise LoadError("the scrubber did not run")
        await call(audit, "POST", {})
        await load.until("audit", audited)
    return load


async def _flush(stack: AsyncExitStack, folder: Path, scale: Scale) -> MixLoad:
    """Wait for the flush that follows four minutes of load."""
    ring = await workload.start_ring(stack, folder, REGIONS[:1])
    load = await _populated(ring, scale.mix_population, scale)
    agent = load.agent
    await workload.flushed(agent)

    async def flushing() -> bool:
        return len(workload.segments_of(agent)) > 1

    async def flushed() -> bool:
        return not await flushing()

    async with load.running():
        await load.until("between flushes", flushing)
        await load.until("flush", flushed)
    return load


def _backlog(players: int, batches: int) -> Iterator[bytes]:
    return islice(requests.Results(workload.BOARD, workload.BATCH, players, 1).requests(), batches)


async def _catch_up(stack: AsyncExitStack, folder: Path, scale: Scale) -> MixLoad:
    """The loaded region returns from a partition, in which its peer accepted a backlog."""
    ring = await workload.start_ring(stack, folder, REGIONS[:2], links=True)
    load = await _populated(ring, scale.mix_population // 10, scale)
    agent, peer = ring.agents.values()
    delay_links(ring)
    ring.cut_off(agent.name)
    batches = (scale.backlog or scale.mix_population // 5) // workload.BATCH
    with Clients() as clients:
        backlog = Load(_backlog, (load.players, batches), connections=4, again=False)
        await clients.drive(backlog.at(peer.port, START_S))
    entries = f"/v1/boards/{workload.BOARD}/entries"
    await call(f"{peer.url}{entries}", "POST", {"member": "last", "add": 1})
    await workload.flushed(peer)
    redis = await stack.enter_async_context(Redis.from_url(agent.redis_url))

    async def caught_up() -> bool:
        return await redis.zscore((await target_of(agent)).key, "last") is not None

    async with load.running():
        ring.heal()
        await load.until(f"catch-up on {batches * workload.BATCH:,} results", caught_up)
    return load
