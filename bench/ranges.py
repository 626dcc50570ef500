"""Measures the first read of a range of 30 days, beside ZUNIONSTORE of the same sorted sets.

Every member has a score on every day. Each round reads another range of those days, so that it is
computed again, and the result is compared with plain sums.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Iterator
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import count
from pathlib import Path
from statistics import median, quantiles
from typing import Any

import aiohttp
from redis.asyncio import Redis

from agent.boards.windows.zones import DAY_MS
from agent.crdt.cell import Row, row_of
from agent.crdt.slot import Kind, slot_of_replica
from agent.ranks.keys import Keys
from bench import requests, workload
from bench.figures import Aim, Figure
from bench.filling import state_in
from bench.load import LoadError
from bench.rig import Rig
from bench.workload import AGENT, BOARD, START_S
from cluster.local_ring.agent import LocalAgent

DAYS, ROUNDS, READS = 30, 5, 300
MEMBERS_MIN = 10
LIVE_INTERVAL_S, LIVE_S = 0.01, 8.0  # writes run for this many time units
DEFINITION = {"rule": "sum", "windows": [{"name": "day", "keep": "60d", "certify": False}]}
UNION = "ZUNIONSTORE"


async def ranges(rig: Rig) -> AsyncIterator[Figure]:
    """Rank a tenth and a hundredth of the players."""
    members = max(10 * MEMBERS_MIN, rig.scale.population // 10)
    async with rig.part("small") as part:
        small = await (await _start(part, members // 10)).first_reads()
    yield small
    board = await _start(rig, members)
    large = await board.first_reads()
    yield large
    yield Figure("ten times the members", "times", (large.middle / small.middle,), Aim(12, False))
    yield await board.later_reads()
    for query, name in (("", "a write"), ("?rank=true", "a write with its rank")):
        yield await board.live_writes(name, query, LIVE_S * rig.scale.seconds)


def _day(age: int) -> str:
    return f"day:{datetime.now(UTC).date() - timedelta(days=age)}"


def _score(number: int, age: int) -> int:
    return 1 + (number * 7_919 + age * number // 7 + age * 104_729) % 5_003


def _rows(members: int, days: list[str], database: Path, _: workload.Owns) -> Iterator[Row]:
    state = state_in(database)
    board, slot = state.catalog.board(BOARD), slot_of_replica(Kind.UP, state.inc)
    names = [requests.member(number).encode() for number in range(members)]
    for age, day in enumerate(days):
        window = board.window_or_range(day, 0)
        space, start_ms = window.space, window.window.start_ms
        for number, name in enumerate(names):
            value = _score(number, age), start_ms + number * 104_729 % DAY_MS, b""
            yield row_of((space, name, slot, *value, state.inc, state.seq + 1))


async def _start(rig: Rig, members: int) -> _Board:
    days = [_day(age) for age in range(1, DAYS + 1)]
    ring = await workload.start_ring(rig, definition=DEFINITION)
    await workload.fill_shards(ring, AGENT, partial(_rows, members, days))
    await ring.start(AGENT, START_S)
    session = await rig.enter_async_context(aiohttp.ClientSession())
    return _Board(ring[AGENT], session, members, days)


class _Board:
    """A board whose `days`, newest first, have `members` members each."""

    def __init__(
        self, agent: LocalAgent, session: aiohttp.ClientSession, members: int, days: list[str]
    ) -> None:
        self._agent, self._session, self._members, self._days = agent, session, members, days
        self._url = f"{agent.url}/v1/boards/{BOARD}/entries"
        self._first_ages = count(DAYS)
        self._range = ""

    async def _get(self, path: str) -> tuple[float, Any]:
        """The seconds until a read succeeds, and its response."""
        started_s = time.perf_counter()
        while True:
            async with self._session.get(self._url + path) as response:
                body = await response.json()
            if response.ok:
                return time.perf_counter() - started_s, body
            if body["code"] != "rebuilding":
                raise LoadError(f"{path}: {body}")

    async def _first_read(self) -> float:
        """Read a new range. It differs from the others only in days that are empty."""
        self._range = f"{_day(next(self._first_ages))}..{self._days[0]}"
        seconds, _ = await self._get(f"?window={self._range}&limit=10")
        return seconds

    async def first_reads(self) -> Figure:
        """Alternate the first reads of ranges with ZUNIONSTORE."""
        keys = [Keys().board(BOARD, day) for day in self._days]
        own_s, union_s = list[float](), list[float]()
        async with Redis.from_url(self._agent.redis_url, socket_timeout=START_S) as redis:
            for _ in range(ROUNDS):
                own_s.append(await self._first_read())
                started_s = time.perf_counter()
                await redis.zunionstore("union", keys)
                union_s.append(time.perf_counter() - started_s)
                await redis.delete("union")
        await self._verify()
        name = f"first read of {DAYS} days of {self._members:,} members"
        return Figure(name, "s", (*own_s,), Aim(3, False), {UNION: (*union_s,)}, UNION)

    async def _verify(self) -> None:
        sums = {
            requests.member(number): sum(_score(number, age) for age in range(DAYS))
            for number in range(self._members)
        }
        _, page = await self._get(f"?window={self._range}&limit=1000")
        best = sorted(sums.values(), reverse=True)[:1_000]
        rows = [(row["score"], sums[row["member"]]) for row in page["entries"]]
        if (page["total"], rows) != (self._members, [*zip(best, best, strict=True)]):
            raise LoadError(f"{self._range} differs from the plain sums")

    async def later_reads(self) -> Figure:
        """Read ranks with neighbors, alternately in the range and in one day."""
        medians: dict[str, list[float]] = {self._range: [], self._days[0]: []}
        for round_ in range(ROUNDS):
            for window, rounds in medians.items():
                numbers = ((round_ * READS + at) * 7_919 % self._members for at in range(READS))
                paths = (f"/{requests.member(it)}?window={window}&neighbors=2" for it in numbers)
                rounds.append(1_000 * median([(await self._get(path))[0] for path in paths]))
        own, day = map(tuple, medians.values())
        return Figure("a later read of a rank", "ms", own, Aim(1, False), {"a day": day}, "a day")

    async def live_writes(self, name: str, query: str, seconds: float) -> Figure:
        """The p99 of writes at a fixed rate, while one range after another is computed."""

        async def write(number: int) -> float:
            entry, started_s = {"member": requests.member(number), "add": 1}, time.perf_counter()
            async with self._session.post(self._url + query, json=entry) as response:
                response.raise_for_status()
                if query and "rank" not in (await response.json())["entries"][0]:
                    raise LoadError("a write has returned no rank")
            return time.perf_counter() - started_s

        async def p99_ms() -> float:
            writes = []
            for number in range(max(2, int(seconds / LIVE_INTERVAL_S))):
                writes.append(asyncio.create_task(write(number)))
                await asyncio.sleep(LIVE_INTERVAL_S)
            return 1_000 * quantiles(await asyncio.gather(*writes), n=100, method="inclusive")[-1]

        idle_ms, writing = await p99_ms(), asyncio.create_task(p99_ms())
        reads_s = [await self._first_read()]
        while len(reads_s) < ROUNDS and not writing.done():
            reads_s.append(await self._first_read())
        name = f"p99 of {name} while ranges are computed"
        return Figure(
            name,
            "ms",
            (await writing,),
            Aim(100, False),
            {"idle": (idle_ms,)},
            note=f"the first of those reads took {reads_s[0]:.1f} s",
        )
