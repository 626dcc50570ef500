"""Measures latency and throughput during faults, with the default deadlines."""

from __future__ import annotations

import asyncio
import os
import signal
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import aiohttp
from tallyring import AsyncClient, Unreachable

from agent.ranks.embedded import EmbeddedValkey
from bench.figures import Figure
from bench.world import Scale
from cluster.chaos import run as chaos
from cluster.chaos.faults import available
from cluster.expected import BoardSpec
from cluster.local_ring.latency import PROBE_BOARD, Prober
from cluster.local_ring.ring import LocalRing, RingError

BOARD = BoardSpec("b", "sum", ties="member")
PROBES_PER_S = 20.0
CLIENT_TIMEOUT_S = 0.5
CHAOS_SEED, CHAOS_S = 28, 20.0
ROUNDS_MAX, ROUND_TIMEOUT_S = 3, 300.0
POLL_S = 0.01


async def faults(folder: Path, scale: Scale) -> list[Figure]:
    """Time each fault on a new ring per round, then measure throughput under chaos."""
    samples_ms: dict[str, list[float]] = defaultdict(list)
    for number in range(min(ROUNDS_MAX, scale.rounds)):
        for name, ms in (await _round(folder / str(number), scale)).items():
            samples_ms[name].append(ms)
    report = await chaos.run(
        chaos.Options(CHAOS_SEED, CHAOS_S, faults=tuple(available()), shards=1)
    )
    if not report.right:
        raise RingError(f"the chaos run failed: {report.findings}")
    run = f"during a {CHAOS_S:g} s chaos plan"
    return [
        *(Figure(name, "ms", tuple(values)) for name, values in samples_ms.items()),
        Figure(f"writes acknowledged {run}", "writes", (report.judgement.acknowledged,)),
        Figure(f"reads {run}", "reads", (report.ledger.reads,)),
    ]


async def _round(folder: Path, scale: Scale) -> dict[str, float]:
    valkey = EmbeddedValkey(folder / "valkey", 0)
    await valkey.start()
    assert valkey.pid is not None
    shared = {"eu": valkey.url, "eu-2": valkey.url}
    try:
        async with (
            asyncio.timeout(ROUND_TIMEOUT_S),
            LocalRing(("eu", "us", "ap"), folder=folder / "ring", redis_urls=shared) as ring,
            aiohttp.ClientSession() as session,
        ):
            await ring.define([BOARD, PROBE_BOARD])
            scenarios = _Scenarios(ring, session)
            await scenarios.cached_page()
            await scenarios.hung_agent(scale.seconds)
            await scenarios.hung_redis(valkey.pid)
            await scenarios.projector_failover()
            await scenarios.shutdown()
            return scenarios.durations_ms
    finally:
        await valkey.stop()


class _Scenarios:
    def __init__(self, ring: LocalRing, session: aiohttp.ClientSession) -> None:
        self._ring, self._session = ring, session
        self.durations_ms: dict[str, float] = {}

    @contextmanager
    def _timed(self, name: str) -> Iterator[None]:
        started_s = time.perf_counter()
        yield
        self.durations_ms[name] = (time.perf_counter() - started_s) * 1_000

    async def cached_page(self) -> None:
        async with AsyncClient(self._ring["eu"].url) as client:

            async def is_visible() -> bool:
                return any(entry.member == "new" for entry in await client.top(BOARD.name))

            await is_visible()  # caches the page
            await client.add(BOARD.name, "new")
            with self._timed("write visible in a cached top-N page"):
                await _until(is_visible)

    async def hung_agent(self, seconds: float) -> None:
        ring = self._ring
        ring.pause("ap")
        end_s = time.monotonic() + seconds
        async with Prober([ring["eu"], ring["us"]]) as prober:
            probes = await prober.run(("eu", "us"), PROBES_PER_S, lambda: time.monotonic() > end_s)
        if probes.lost:
            raise RingError(f"{probes.lost} probes were lost while a third region hung")
        self.durations_ms["slowest replication while a third region hangs"] = max(probes.ms)
        async with AsyncClient(ring["ap"].url, timeout_s=CLIENT_TIMEOUT_S) as client:
            name = f"client call to a hung agent, timeout_s={CLIENT_TIMEOUT_S}"
            with self._timed(name), suppress(Unreachable):
                await client.top(BOARD.name)
        ring.resume("ap")

    async def hung_redis(self, pid: int) -> None:
        os.kill(pid, signal.SIGSTOP)
        try:
            async with AsyncClient([self._ring["eu"].url, self._ring["us"].url]) as client:
                for which in ("first", "second"):
                    written = await client.add(BOARD.name, "ann")
                    with self._timed(f"{which} client read while the nearest Redis hangs"):
                        await client.rank(BOARD.name, "ann", after=written)
        finally:
            os.kill(pid, signal.SIGCONT)

    async def projector_failover(self) -> None:
        ring = self._ring
        await self._ranks_in_state("eu", "following")
        await ring.add("eu-2", start=False)
        ring.change("eu-2", "agent", "region", "eu")
        await ring.start("eu-2")
        await self._ranks_in_state("eu-2", "waiting")
        with self._timed("projector failover after SIGTERM"):
            await ring.stop("eu")
            await self._ranks_in_state("eu-2", "following")
        await ring.start("eu")
        await self._ranks_in_state("eu", "waiting")
        with self._timed("projector failover after SIGKILL"):
            ring.kill("eu-2")
            await self._ranks_in_state("eu", "following")

    async def shutdown(self) -> None:
        url = f"{self._ring['us'].url}/v1/boards/{BOARD.name}/live"
        async with self._session.get(url, raise_for_status=True):
            with self._timed("shutdown with an open live stream"):
                await self._ring.stop("us")

    async def _ranks_in_state(self, name: str, state: str) -> None:
        async def reached() -> bool:
            async with self._session.get(f"{self._ring[name].url}/v1/ring") as response:
                return bool((await response.json())["ranks"]["state"] == state)

        await _until(reached)


async def _until(condition: Callable[[], Awaitable[bool]]) -> None:
    while not await condition():  # noqa: ASYNC110 -- another process has no event to await
        await asyncio.sleep(POLL_S)
