"""Measures the latency of a game's mix at a fixed rate while the agent does background work.

Audits, scrubs and catch-ups proceed page by page, so they run on a tenth of the players, which
only shortens them. The flush uses all players. finals.py measures certification in the same way.
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field

from redis.asyncio import Redis

from bench import workload
from bench.delayed_ring import REGIONS, delay_links
from bench.figures import Figure
from bench.load import Clients, Load, LoadError
from bench.mix import Mix, Played, play, pooled
from bench.rig import Rig
from bench.scale import Scale
from bench.systems import target_of
from bench.workload import POLL_S, START_S, call, metric
from cluster.local_ring.agent import LocalAgent
from cluster.local_ring.ring import LocalRing

RESULTS_PER_S = 250
WARM_UP_S = 1.0
SCRUB_TURN, SCRUB_REST = 5, 30  # in multiples of `Scale.seconds`; the rest is between passes


class Intervals(dict[str, tuple[float, float]]):
    """By name, when each piece of work began and ended, in `time.monotonic`."""

    @contextmanager
    def timing(self, name: str) -> Iterator[None]:
        """Record the interval of this context."""
        began_s = time.monotonic()
        yield
        self[name] = began_s, time.monotonic()

    def figures(self, played: Played, load: str) -> Iterator[Figure]:
        """Yield each interval's duration, and the p99 of each kind of request that it has."""
        for name, (first_s, last_s) in self.items():
            part = played.between(first_s, last_s)
            note = f"{load}, {part.failures} failed"
            yield Figure(f"{name}, duration", "s", (last_s - first_s,), note=note)
            for kind in filter(part.samples.get, part.samples):
                yield part.p99(f"{name}, p99 of {kind}", kind)


@dataclass(slots=True)
class MixLoad:
    """The mix on one agent, and the intervals of the work that is measured under it."""

    agent: LocalAgent
    players: int
    rate: int
    intervals: Intervals = field(default_factory=Intervals)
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
        for name, interval in self.intervals.items():
            print(f"  {name}: {played.between(*interval)}", file=sys.stderr)
        load = f"{self.rate} results/s, {self.players:,} players"
        self.figures += self.intervals.figures(played, load)

    async def until(self, name: str, finished: Callable[[], Awaitable[bool]]) -> None:
        """Record the interval from now until the work has finished."""
        with self.intervals.timing(name):
            async with asyncio.timeout(START_S):
                while not await finished():  # noqa: ASYNC110 -- another process
                    await asyncio.sleep(POLL_S)

    async def is_flushing(self) -> bool:
        """Whether the agent has begun a flush."""
        return len(workload.segments_of(self.agent)) > 1

    async def has_flushed(self) -> bool:
        """Whether that flush has ended."""
        return not await self.is_flushing()


async def background(rig: Rig) -> AsyncIterator[Figure]:
    """Measure p99 during each kind of background work."""
    for scenario in (_scrub_and_audit, _flush, _catch_up):
        async with rig.part(scenario.__name__) as part:
            load = await scenario(part)
        for figure in load.figures:
            yield figure


async def _populated(ring: LocalRing, players: int, scale: Scale) -> MixLoad:
    await workload.populate(ring, players, players)
    return MixLoad(ring[REGIONS[0]], players, scale.rate or RESULTS_PER_S)


async def _scrub_and_audit(rig: Rig) -> MixLoad:
    """The daily scan of Redis repeats continuously here, on top of the usual scrub of cells."""
    settings = {"projection": {"scan_s": 1.0}, "repair": {"rest_s": SCRUB_REST * rig.scale.seconds}}
    ring = await workload.start_ring(rig, REGIONS[:1], settings=settings)
    load = await _populated(ring, rig.scale.mix_population // 10, rig.scale)
    agent, audit = load.agent, f"{load.agent.url}/v1/audit"

    async def audited() -> bool:
        report = await call(audit)
        if report["state"] == "failed":
            raise LoadError(f"the audit failed: {report}")
        return bool(report["state"] == "done")

    async def scrubbed() -> bool:
        """A pass over few players is short, so the turn may fall between two."""
        return await metric(agent, "tallyring_repair_cells_total") > cells

    async with load.running():
        cells = await metric(agent, "tallyring_repair_cells_total")
        with load.intervals.timing("scrub"):
            await asyncio.sleep(SCRUB_TURN * rig.scale.seconds)
            await load.until("scrub", scrubbed)
        await call(audit, "POST", {})
        await load.until("audit", audited)
    return load


async def _flush(rig: Rig) -> MixLoad:
    """Wait for the flush that follows four minutes of load."""
    ring = await workload.start_ring(rig, REGIONS[:1])
    load = await _populated(ring, rig.scale.mix_population, rig.scale)
    await workload.flushed(load.agent)
    async with load.running():
        await load.until("between flushes", load.is_flushing)
        await load.until("flush", load.has_flushed)
    return load


async def _catch_up(rig: Rig) -> MixLoad:
    """The loaded region returns from a partition, in which its peer accepted a backlog."""
    ring = await workload.start_ring(rig, REGIONS[:2], links=True)
    load = await _populated(ring, rig.scale.mix_population // 10, rig.scale)
    agent, peer = ring.agents.values()
    delay_links(ring)
    ring.cut_off(agent.name)
    batches = (rig.scale.backlog or rig.scale.mix_population // 5) // workload.BATCH
    with Clients() as clients:
        backlog = Load(workload.batches, (load.players, 1, batches), connections=4, again=False)
        await clients.drive(backlog.at(peer.port, START_S))
    await workload.write(peer, {"member": "last", "add": 1})
    await workload.flushed(peer)
    redis = await rig.enter_async_context(Redis.from_url(agent.redis_url))

    async def caught_up() -> bool:
        return await redis.zscore((await target_of(agent)).key, "last") is not None

    async with load.running():
        ring.heal()
        await load.until(f"catch-up on {batches * workload.BATCH:,} results", caught_up)
    return load
