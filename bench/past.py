"""Measures `board import --past` on two regions of two shards, beside live writes.

One run is undisturbed. In the other, the importing region and the command are killed midway, and
the import is repeated in the other region. Both end by comparing every window with plain sums.
"""

from __future__ import annotations

import asyncio
import random
import sys
import time
from collections import Counter, defaultdict
from collections.abc import AsyncIterator
from datetime import UTC, date, datetime, timedelta
from math import ceil
from pathlib import Path
from statistics import quantiles
from typing import Any

import aiohttp

from bench.commands import measure
from bench.figures import Figure
from bench.load import LoadError
from bench.rig import Rig
from bench.usage import resident_bytes_of
from bench.workload import drain
from cluster.local_ring.ring import LocalRing

DAYS, SLIDING_DAYS = 672, 30
PLAYERS_PER_ITEM = 1_000  # the default population gives 1,000 items
PLAYERS_PER_DAY, DAYS_MIN = 50, 40  # only small runs have fewer than DAYS
ROWS_MIN = 32_000  # a smaller import can end before the kill
LIVE_INTERVAL_S = 0.02
BOARD = "/v1/boards/views"
SLIDING = f"last:{SLIDING_DAYS}d"
WINDOWS = [
    {"name": "all"},
    {"name": "day", "keep": "800d"},
    {"name": "month", "keep": "800d"},
    {"name": SLIDING},
]
SETTINGS: dict[str, dict[str, Any]] = {
    "agent": {"clock": "manual"},  # so that no day ends during a run
    "ring": {"shards": 2},
    "projection": {"sliding_s": 5.0},
}


async def past(rig: Rig) -> AsyncIterator[Figure]:
    """Import the history of one item per 1,000 players."""
    days = min(DAYS, max(DAYS_MIN, rig.scale.population // PLAYERS_PER_DAY))
    items = max(ceil(ROWS_MIN / days), rig.scale.population // PLAYERS_PER_ITEM)
    for kills in (False, True):
        for figure in await migrate(rig.folder / f"kills-{kills}", items, days, kills=kills):
            yield figure


async def migrate(folder: Path, items: int, days: int, *, kills: bool) -> list[Figure]:
    """Run one import on a new ring. Raises LoadError if a region ends with a wrong score."""
    async with (
        LocalRing(("eu", "us"), folder=folder, settings=SETTINGS) as ring,
        aiohttp.ClientSession(raise_for_status=True) as session,
    ):
        site = _Site(ring, session, items)
        await site.define()
        command = site.save_history(folder / "views.csv", days)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(site.write_live())
            tasks.create_task(site.watch_memory())
            started_s = time.perf_counter()
            if kills:
                await site.interrupt(command)
            run = await measure(*command, "--url", ring["us"].url)
            await drain(*ring.agents.values(), board="views")
            total_s = time.perf_counter() - started_s
            site.is_live = False
        if kills and not run.output["imported"]:
            raise LoadError(f"the kill did not interrupt the import: {run.output}")
        await site.verify()
    name = f"{days} days of {items:,} items" + (", through a kill" if kills else "")
    write_ms = 1_000 * quantiles(site.latencies_s, n=100)[-1]
    return [
        Figure(f"{name}: until both regions rank it", "s", (total_s,)),
        Figure(f"{name}: the command that finishes", "s", (run.seconds,)),
        Figure(f"{name}: its peak memory", "MiB", (run.peak_mib,)),
        Figure(f"{name}: peak memory of its region", "MiB", (site.peak_bytes / 2**20,)),
        Figure(f"{name}: p99 of live writes there", "ms", (write_ms,)),
    ]


class _Site:
    """A site's pages, and their views as plain sums by window."""

    def __init__(self, ring: LocalRing, session: aiohttp.ClientSession, items: int) -> None:
        self._ring, self._session = ring, session
        self._pages = [f"page-{number:06}" for number in range(items)]
        self._random = random.Random(items)
        self._today = datetime.now(UTC).date() + timedelta(days=2)  # a manual clock only advances
        self._sums = defaultdict[str, Counter[str]](Counter)
        self.latencies_s: list[float] = []
        self.peak_bytes = 0
        self.is_live = True

    async def _call(self, region: str, method: str, path: str, body: object = None) -> Any:
        url = self._ring[region].url + path
        async with self._session.request(method, url, json=body) as response:
            return await response.json()

    def _count(self, day: date, page: str, views: int) -> None:
        windows = ["all", f"day:{day}", f"month:{day:%Y-%m}"]
        if (self._today - day).days < SLIDING_DAYS:
            windows.append(SLIDING)
        for window in windows:
            self._sums[window][page] += views

    async def define(self) -> None:
        """Set the clocks, and define the board."""
        for region in self._ring.agents:
            await self._call(region, "POST", "/v1/clock", {"now": f"{self._today}T12:00:00Z"})
        definition = {"rule": "sum", "members": "items", "ties": "member", "windows": WINDOWS}
        await self._call("eu", "PUT", BOARD, definition)
        await drain(*self._ring.agents.values(), board="views")

    def save_history(self, path: Path, days: int) -> list[str]:
        """Write the file, up to and including today; returns the command that imports it."""
        with path.open("w") as file:
            file.write("date,page,views\n")
            for age in reversed(range(days)):
                day = self._today - timedelta(days=age)
                for page in self._pages:
                    views = self._random.randrange(1, 5_000)
                    file.write(f"{day},{page},{views}\n")
                    self._count(day, page, views)
        columns = "--member-column", "page", "--score-column", "views"
        return ["board", "import", "views", str(path), "--results", "--past", *columns]

    async def write_live(self) -> None:
        """Count views in `us`, one at a time."""
        while self.is_live:
            page, started_s = self._random.choice(self._pages), time.perf_counter()
            await self._call("us", "POST", f"{BOARD}/entries", {"member": page, "add": 1})
            self.latencies_s.append(time.perf_counter() - started_s)
            self._count(self._today, page, 1)
            await asyncio.sleep(LIVE_INTERVAL_S)

    async def watch_memory(self) -> None:
        """Sample the processes of `us`, including its Valkey."""
        while self.is_live:
            resident = await asyncio.to_thread(resident_bytes_of, self._ring.pids("us")[0])
            self.peak_bytes = max(self.peak_bytes, resident)
            await asyncio.sleep(1)

    async def interrupt(self, command: list[str]) -> None:
        """Import in `eu`, kill both once a third of the pages is there, and restart `eu`."""
        url = self._ring["eu"].url
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-m", "cluster.cli", *command, "--url", url
        )
        history = f"{BOARD}/history/{self._pages[len(self._pages) // 3]}?window=day&limit=2"
        try:
            while not (await self._call("eu", "GET", history))["periods"][0]["score"]:
                if process.returncode is not None:
                    raise LoadError(f"the first import exited with {process.returncode}")
                await asyncio.sleep(LIVE_INTERVAL_S)
            self._ring.kill("eu")
        finally:
            if process.returncode is None:
                process.kill()
            await process.wait()
        await self._ring.start("eu")

    async def verify(self) -> None:
        """Compare the ranks of every window in both regions, and check that nothing is paid."""
        now = datetime.now(UTC).isoformat(timespec="milliseconds")
        for region in self._ring.agents:
            for window, expected in self._sums.items():
                if await self._ranked(region, window, now) != expected:
                    raise LoadError(f"{window} in {region} differs from the plain sums")
            if (await self._call(region, "GET", "/v1/finals"))["finals"]:
                raise LoadError(f"{region} has certified a window of the past")

    async def _ranked(self, region: str, window: str, since: str) -> dict[str, int]:
        """A window's ranked scores, once they include all regions' writes up to a time."""
        scores: dict[str, int] = {}
        while True:
            query = f"window={window}&limit=1000&offset={len(scores)}"
            page = await self._call(region, "GET", f"{BOARD}/entries?{query}")
            if any((at or "") < since for at in page["as_of"].values()):
                await asyncio.sleep(0.1)
                continue
            scores |= {row["member"]: row["score"] for row in page["entries"]}
            if len(scores) >= page["total"]:
                return scores
