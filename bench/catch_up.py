"""Measures how a region recovers from an outage, compared with an earlier version.

Two regions accept keyed results while the third is unreachable. CPU times include the flush and
the region's Valkey. Each run ends with a check of all totals against plain integers.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field
from itertools import count
from random import Random
from typing import Any

from agent.ranks.keys import TAGS
from bench import workload
from bench.delayed_ring import DELAYS_S, REGIONS, DelayedRing, Region, delayed_ring, extract_commit
from bench.figures import Aim, Figure
from bench.load import LoadError
from bench.rig import Rig
from cluster.local_ring.latency import Latencies, Prober

BASELINE = "4d0c380"
PLAYERS_MAX = 50_000
HOMES = 2  # the regions that stay connected, each with its share of the players
BATCH, SLICE = 1_000, 10_000  # results per request, and between waits for replication
FIRST_DATA_BYTES = 20_000  # more than probes and idle exchanges send in many seconds
RESULTS_PER_S = 1_500
OUTAGE = 15  # in multiples of `Scale.seconds`
# In multiples of the outage. A region that is slower than the load would otherwise never be fresh.
LOAD_AFTER_OUTAGE = 7
FRESH_S = 1.0
CLIENT_PAUSE_S = 0.25
POLL_S = 0.02

RATE = "catch-up rate"
CPU = "CPU per result in the returning region"
LIVE_CPU = "CPU per result in a region that accepts or replicates it live"
SOURCE_CPU = "CPU per result in both healthy regions during the catch-up"
BYTES = "bytes per result on all links during the catch-up"
WRITE = "slowest write in the returning region during the catch-up"
READ = "slowest read in the returning region during the catch-up"
FIRST_DATA = "from healing to the first data"
FRESH = f"time until fresh after an outage at {RESULTS_PER_S:,} results/s"
UNITS = {RATE: "results/s", BYTES: "bytes", FIRST_DATA: "s", FRESH: "s"}
UNITS |= dict.fromkeys((CPU, LIVE_CPU, SOURCE_CPU), "µs")
RATIO_AIMS = {RATE: Aim(2.5), FRESH: Aim(0.35, at_least=False)}


async def catch_up(rig: Rig) -> AsyncIterator[Figure]:
    """Measure this version, and then the baseline unless `Scale.backlog` is set."""
    trees = [workload.CHECKOUT]
    if rig.scale.backlog is None:
        trees.append(rig.scale.compare_with or extract_commit(BASELINE, rig.folder))
    backlog = rig.scale.backlog or max(BATCH, rig.scale.population // 5)
    runs = []
    for number, tree in enumerate(trees):
        async with rig.part(str(number)) as part:
            run = _Run(await delayed_ring(part, tree), min(backlog, PLAYERS_MAX))
            await run.populate()
            await run.measure_backlog(backlog)
            if rig.scale.backlog is None:
                await run.measure_visibility(2 * rig.scale.seconds)
                await run.measure_recovery(OUTAGE * rig.scale.seconds)
            await run.check_totals()
            runs.append(run.values)
    outage_s = OUTAGE * rig.scale.seconds
    notes = {
        RATE: f"{backlog:,} keyed results",
        FRESH: f"{outage_s:g} s of outage; the load stops {LOAD_AFTER_OUTAGE * outage_s:g} s later",
    }
    for name, values in runs[0].items():
        beside = {tree.name: run[name] for tree, run in zip(trees[1:], runs[1:], strict=True)}
        aim, ratio_to = None, None
        if name == FIRST_DATA:
            aim = Aim(2, at_least=False)
        elif name == CPU:
            aim, ratio_to = Aim(1, at_least=False), "live"
            beside["live"] = runs[0][LIVE_CPU]
        elif name in RATIO_AIMS and beside:
            aim, ratio_to = RATIO_AIMS[name], trees[1].name
        yield Figure(
            name, UNITS.get(name, "ms"), values, aim, beside, ratio_to, notes.get(name, "")
        )


@dataclass(slots=True)
class _Run:
    """The measurements on one ring. The last region is the one that is cut off."""

    ring: DelayedRing
    players: int
    values: dict[str, tuple[float, ...]] = field(default_factory=dict)
    _totals: Counter[str] = field(default_factory=Counter)
    _random: Random = field(default_factory=lambda: Random(1))

    async def populate(self) -> None:
        """Give every player a score in their home region, so that merges find stored cells."""
        regions = self.ring.regions
        homes = regions[:HOMES]
        for first in range(0, self.players, HOMES * SLICE):
            for home, region in enumerate(homes):
                numbers = range(first + home, min(first + HOMES * SLICE, self.players), HOMES)
                for at in range(0, len(numbers), BATCH):
                    entries = [{"member": f"player-{n}", "add": 1} for n in numbers[at:][:BATCH]]
                    await self._write(region, entries)
            await self._replicated(homes, regions)
        await workload.drain(*self.ring.links.agents.values())
        for region in regions:
            await workload.flushed(region.agent)

    async def measure_backlog(self, results: int) -> None:
        """Build a backlog without letting the healthy regions fall behind, then heal the links."""
        ring = self.ring
        *healthy, returning = ring.regions
        ring.links.cut_off(returning.agent.name)
        live_s = -sum(region.cpu_s for region in healthy)
        for number, first in enumerate(range(0, results, BATCH), 1):
            await self._play(number % HOMES, min(BATCH, results - first))
            if number * BATCH % SLICE == 0:
                await self._replicated(healthy, healthy)
        markers = await self._replicated(healthy, healthy)
        for region in healthy:
            await workload.flushed(region.agent)
        source_s, returning_s = sum(region.cpu_s for region in healthy), returning.cpu_s
        live_s += source_s
        sent = ring.links.wire_bytes
        await self._heal()
        began = time.monotonic()
        async with asyncio.TaskGroup() as tasks:
            client = tasks.create_task(self._use(returning))
            await self._ranked(markers, [returning])
            seconds = time.monotonic() - began
            client.cancel()
        await workload.drain(*ring.links.agents.values())  # includes reading the other logs
        await workload.flushed(returning.agent)
        self._note(RATE, results / seconds)
        self._note(CPU, (returning.cpu_s - returning_s) / results * 1e6)
        self._note(LIVE_CPU, live_s / len(healthy) / results * 1e6)
        self._note(SOURCE_CPU, (sum(each.cpu_s for each in healthy) - source_s) / results * 1e6)
        self._note(BYTES, (ring.links.wire_bytes - sent) / results)

    async def measure_visibility(self, seconds: float) -> None:
        """Measure the time from acknowledgement until a write is in the Valkey across each link."""
        async with Prober(self.ring.links.agents.values()) as prober:
            for pair, delay_s in DELAYS_S.items():
                latencies = await _probe(prober, pair, seconds)
                if latencies.lost:
                    raise LoadError(f"{latencies.lost} writes did not cross {' - '.join(pair)}")
                if latencies.failed:
                    raise LoadError(f"probes failed: {dict(latencies.failed)}")
                name = f"acknowledged to visible across {delay_s * 1000:.0f} ms"
                self._note(f"{name}, p50", latencies.quantile(0.5) or 0.0)
                self._note(f"{name}, p99", latencies.quantile(0.99) or 0.0)

    async def measure_recovery(self, outage_s: float) -> None:
        """Keep writing through an outage, until a new write is visible within FRESH_S again."""
        first, _, returning = self.ring.regions
        async with asyncio.TaskGroup() as tasks:
            load = tasks.create_task(self._play_steadily(tasks, (1 + LOAD_AFTER_OUTAGE) * outage_s))
            self.ring.links.cut_off(returning.agent.name)
            await asyncio.sleep(outage_s)
            healed, lag_s = time.monotonic(), float("inf")
            await self._heal()
            while lag_s > FRESH_S:
                began = time.monotonic()
                await self._replicated([first], [returning])
                lag_s = time.monotonic() - began
                if began - healed > workload.START_S:
                    raise LoadError(f"{returning.agent.name} did not become fresh")
            self._note(FRESH, time.monotonic() - healed)
            load.cancel()

    async def check_totals(self) -> None:
        """Compare the returning region's standings with the sums of everything that was written."""
        await workload.drain(*self.ring.links.agents.values())
        url = f"{self.ring.regions[-1].agent.url}/v1/boards/{workload.BOARD}/entries"
        query, missing = {"window": workload.SEASON["name"], "limit": "1000"}, dict(self._totals)
        for offset in count(0, 1000):
            async with self.ring.session.get(url, params={**query, "offset": offset}) as response:
                response.raise_for_status()
                entries = (await response.json())["entries"]
            if not entries:
                break
            for entry in entries:
                if missing.get(entry["member"]) == entry["score"]:
                    del missing[entry["member"]]
        if missing:
            raise LoadError(f"{len(missing):,} totals are wrong after the catch-up")

    def _note(self, name: str, value: float) -> None:
        """Record a figure; of repeated measurements, the highest."""
        self.values[name] = (max((*self.values.get(name, ()), value)),)

    async def _heal(self) -> None:
        """Heal the links, and wait until rows cross one to or from the returning region."""
        links = self.ring.links
        *healthy, returning = (links[name] for name in REGIONS)

        def sent() -> int:
            inbound = returning.proxies[0].traffic.forwarded_by_source.total()
            outbound = (each.proxies[0].traffic.forwarded_by_source for each in healthy)
            return inbound + sum(sizes[returning.source] for sizes in outbound)

        before, began = sent(), time.monotonic()
        links.heal()
        async with asyncio.timeout(workload.START_S):
            while sent() - before < FIRST_DATA_BYTES:  # noqa: ASYNC110 -- a counter has no event
                await asyncio.sleep(POLL_S)
        self._note(FIRST_DATA, time.monotonic() - began)

    async def _play(self, home: int, results: int) -> None:
        """Write keyed results of players in their home region."""
        random, at_ms = self._random, time.time_ns() // 1_000_000
        entries = [
            {
                "member": f"player-{random.randrange(home, self.players, HOMES)}",
                "add": random.randrange(1, 999),
                "key": random.randbytes(8).hex(),
                "at": at_ms,
            }
            for _ in range(results)
        ]
        await self._write(self.ring.regions[home], entries)

    async def _play_steadily(self, tasks: asyncio.TaskGroup, seconds: float) -> None:
        began = time.monotonic()
        for tick in range(int(seconds * RESULTS_PER_S / workload.BATCH)):
            await asyncio.sleep(began + tick * workload.BATCH / RESULTS_PER_S - time.monotonic())
            tasks.create_task(self._play(tick % HOMES, workload.BATCH))

    async def _use(self, region: Region) -> None:
        """Write and read in a region until cancelled; any rejection fails the run."""
        url = f"{region.agent.url}/v1/boards/{workload.BOARD}/entries"
        for number in count():
            for name, method, target, body in (
                (WRITE, "POST", url, {"member": f"local-{number}", "add": 1}),
                (READ, "GET", f"{url}/player-2?window={workload.SEASON['name']}&neighbors=2", None),
            ):
                began = time.monotonic()
                async with self.ring.session.request(method, target, json=body) as response:
                    if response.status != 200:
                        raise LoadError(f"{method} during the catch-up: {await response.text()}")
                self._note(name, (time.monotonic() - began) * 1000)
            await asyncio.sleep(CLIENT_PAUSE_S)

    async def _write(self, region: Region, entries: list[dict[str, Any]]) -> None:
        url = f"{region.agent.url}/v1/boards/{workload.BOARD}/entries"
        while True:
            async with self.ring.session.post(url, json={"entries": entries}) as response:
                if response.status != 503:
                    response.raise_for_status()
                    break
            await asyncio.sleep(workload.POLL_S)
        for entry in entries:
            self._totals[entry["member"]] += entry["add"]

    async def _replicated(self, writers: Sequence[Region], readers: Sequence[Region]) -> list[str]:
        """Write a new member in each writer and wait until the readers rank them; returns them."""
        markers = [f"marker-{self._random.randbytes(8).hex()}" for _ in writers]
        for writer, marker in zip(writers, markers, strict=True):
            await self._write(writer, [{"member": marker, "add": 1}])
        await self._ranked(markers, readers)
        return markers

    async def _ranked(self, members: Sequence[str], readers: Sequence[Region]) -> None:
        key = f"lb:{{{TAGS[0]}}}:{workload.BOARD}:{workload.SEASON['name']}"
        async with asyncio.timeout(workload.START_S):
            for reader in readers:
                while None in await reader.valkey.ask("ZMSCORE", key, *members):  # noqa: ASYNC110
                    await asyncio.sleep(POLL_S)


async def _probe(prober: Prober, pair: Sequence[str], seconds: float) -> Latencies:
    ends = time.monotonic() + seconds
    return await prober.run(pair, 20, lambda: time.monotonic() > ends)
