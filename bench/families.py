"""Measures a family with a million boards, beside an ordinary board with as many scores.

Each track has three laps, except for one with a lap per ten tracks. A player has 20 records. The
two agents take turns, each with an external Valkey and a manual clock.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from itertools import count, islice
from random import Random
from statistics import median
from typing import Any

import aiohttp
from redis.asyncio import Redis

from agent.boards.windows.zones import DAY_MS
from bench import workload
from bench.figures import Aim, Figure
from bench.load import percentile_ms
from bench.mix import P99_AIMS, WRITE
from bench.rig import Rig
from bench.usage import resident_bytes_of, tree_cpu_s
from bench.workload import AGENT, START_S, call
from cluster.local_ring.ring import LocalRing

DAY = {"name": "day", "keep": "1h", "certify": False}
DEFINITION = {"rule": "best", "order": "low", "windows": [{"name": "all"}, DAY]}
ORDINARY = "an ordinary board"
OWN_RECORDS = "a player's 20 records"  # the only figure that an ordinary board lacks
LAPS, RECORDS, BATCH = 3, 20, 2_000
READS, BANS = 300, 10
IDLE_TURN = 30  # in multiples of `Scale.seconds`
LARGE = -1  # the track with many laps
RATIO, REDIS_RATIO = Aim(1.5, at_least=False), Aim(3, at_least=False)


async def families(rig: Rig) -> AsyncIterator[Figure]:
    """Take each figure of the family, and then the same one of the ordinary board."""
    async with rig.part("family") as one, rig.part("ordinary") as other:
        family, ordinary = await _start(one, is_family=True), await _start(other, is_family=False)
        compared = ordinary.measure(rig.scale.seconds)
        async for figure in family.measure(rig.scale.seconds):
            if figure.name == OWN_RECORDS:
                yield figure
                continue
            beside = {ORDINARY: (await anext(compared)).values}
            ratio_to = ORDINARY if figure.aim in (RATIO, REDIS_RATIO) else None
            name, unit, values = figure.name, figure.unit, figure.values
            yield Figure(name, unit, values, figure.aim, beside, ratio_to, figure.note)


async def _start(rig: Rig, *, is_family: bool) -> _Game:
    settings: dict[str, dict[str, Any]] = {
        "agent": {"clock": "manual"},
        "api": {"cache_top_pages": False},
    }
    server = await rig.valkey(AGENT)
    urls = {AGENT: server.url}
    ring = LocalRing([AGENT], folder=rig.folder / "ring", redis_urls=urls, settings=settings)
    await workload.enter_ring(rig, ring)
    redis = await rig.enter_async_context(Redis.from_url(server.url))
    session = await rig.enter_async_context(aiohttp.ClientSession())
    return _Game(ring, redis, session, rig.scale.population, is_family=is_family)


class _Game:
    """One agent with all laps. On the ordinary board, each lap is that of another player."""

    def __init__(
        self,
        ring: LocalRing,
        redis: Redis,
        session: aiohttp.ClientSession,
        tracks: int,
        *,
        is_family: bool,
    ) -> None:
        self._ring, self._redis, self._session = ring, redis, session
        self._tracks, self._is_family = tracks, is_family
        self._players = max(RECORDS, tracks * LAPS // RECORDS)
        self._url, self._random = ring[AGENT].url, Random(0)
        self._faster = count(9_999_999, -1)

    def _board(self, track: int) -> str:
        if not self._is_family:
            return "laps"
        return "track.large" if track == LARGE else f"track.{track * 2_654_435_761 % 2**32:08x}"

    def _laps(self) -> Iterator[dict[str, object]]:
        small = self._tracks * LAPS
        for number in range(small + self._tracks // 10):
            yield {
                "board": self._board(number // LAPS if number < small else LARGE),
                "member": f"player-{number % self._players if self._is_family else number}",
                "score": 10_000_000 + number * 7_919 % 1_000_003,
            }

    async def _send(self, path: str, method: str = "GET", body: object = None) -> Any:
        async with self._session.request(method, self._url + path, json=body) as response:
            response.raise_for_status()
            return await response.json()

    async def _wait_for(self, position: str, window: str = "all") -> None:
        path = f"/v1/boards/{self._board(LARGE)}/entries?limit=1&window={window}"
        await call(f"{self._url}{path}&after={position}")

    async def _lap(self, track: int, member: str = "", query: str = "?rank=true") -> Any:
        member = member or f"player-{self._random.randrange(self._players)}"
        entry = {"member": member, "score": next(self._faster)}
        return await self._send(f"/v1/boards/{self._board(track)}/entries{query}", "POST", entry)

    async def measure(self, unit_s: float) -> AsyncIterator[Figure]:
        """Fill the agent, and take every figure."""
        agent, noon_ms = (
            self._ring[AGENT],
            (time.time_ns() // 10**6 // DAY_MS) * DAY_MS + DAY_MS // 2,
        )
        await call(f"{self._url}/v1/clock", "POST", {"now": noon_ms})
        await workload.define(agent, "track.*" if self._is_family else "laps", DEFINITION)
        laps, began_s, position = self._laps(), time.monotonic(), ""
        while entries := [*islice(laps, BATCH)]:
            written = await call(f"{self._url}/v1/entries", "POST", {"entries": entries})
            position = written["position"]
        await self._wait_for(position)
        yield Figure("writing and ranking all laps", "s", (time.monotonic() - began_s,))
        used_mb = (await self._redis.info("memory"))["used_memory"] / 1e6
        yield Figure("Redis memory", "MB", (used_mb,), REDIS_RATIO)

        await workload.flushed(agent)
        await self._ring.stop(AGENT)
        began_s = time.monotonic()
        await self._ring.start(AGENT, START_S)
        await self._wait_for(position)
        yield Figure("a restart, until ranks are served", "s", (time.monotonic() - began_s,), RATIO)
        pid, idle_s = workload.pid_of(agent), IDLE_TURN * unit_s
        await asyncio.sleep(idle_s / 3)
        before_s = tree_cpu_s(pid)
        await asyncio.sleep(idle_s)
        percent = 100 * (tree_cpu_s(pid) - before_s) / idle_s
        yield Figure("the agent's idle CPU", "% of a core", (percent,), RATIO)
        yield Figure("the agent's memory", "MB", (resident_bytes_of(pid) / 1e6,), RATIO)
        async for figure in self._requests():
            yield figure
        yield await self._midnight(noon_ms + DAY_MS, idle_s / 3)

        began_s, position = time.monotonic(), (await self._lap(LARGE))["position"]
        await self._redis.flushall()
        await self._wait_for(position)
        yield Figure("a rebuild of Redis", "s", (time.monotonic() - began_s,))

    async def _requests(self) -> AsyncIterator[Figure]:
        def top(track: int) -> Awaitable[Any]:
            return self._send(f"/v1/boards/{self._board(track)}/entries?limit=10")

        def any_track() -> int:
            return self._random.randrange(self._tracks)

        async def records() -> None:
            player = self._random.randrange(self._players)
            page = await self._send(f"/v1/ranks/player-{player}?prefix=track.")
            assert len(page["boards"]) >= RECORDS

        if self._is_family:
            yield await _median(OWN_RECORDS, records, READS, Aim(30, at_least=False))
        yield await _median("a lap with its rank", lambda: self._lap(any_track()), READS, RATIO)
        yield await _median("the same on the large track", lambda: self._lap(LARGE), READS, RATIO)
        yield await _median("a top page", lambda: top(any_track()), READS, RATIO)
        yield await _median("the top page of the large track", lambda: top(LARGE), READS, RATIO)
        players = count()

        async def ban() -> None:
            await self._wait_for(
                (await self._send(f"/v1/bans/player-{next(players)}", "PUT", {}))["position"]
            )

        async def erase() -> None:
            await self._send(f"/v1/members/player-{next(players)}", "DELETE")
            await self._wait_for((await self._lap(LARGE, "newcomer", ""))["position"])

        yield await _median("a ban, until Redis has it", ban, BANS)
        yield await _median("an erasure, until Redis has it", erase, BANS)

    async def _midnight(self, next_noon_ms: int, seconds: float) -> Figure:
        """Write while the day with all laps closes and expires."""
        await call(f"{self._url}/v1/clock", "POST", {"now": next_noon_ms})
        latencies_s, until_s = list[float](), time.monotonic() + seconds
        while (began_s := time.monotonic()) < until_s:
            await self._lap(self._random.randrange(self._tracks), "newcomer", "")
            latencies_s.append(time.monotonic() - began_s)
            await asyncio.sleep(0.01)
        p99_ms, note = percentile_ms(sorted(latencies_s), 0.99), f"{len(latencies_s)} writes"
        return Figure("p99 of a write at midnight", "ms", (p99_ms,), P99_AIMS[WRITE], note=note)


async def _median(
    name: str, request: Callable[[], Awaitable[object]], times: int, aim: Aim | None = None
) -> Figure:
    times_s = []
    for _ in range(times):
        began_s = time.monotonic()
        await request()
        times_s.append(time.monotonic() - began_s)
    return Figure(name, "ms", (1_000 * median(times_s),), aim)
