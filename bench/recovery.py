"""Measures how soon ranks return after a lost Redis, after a restart, and in a new region.

It observes agents only through HTTP and Redis, so it also runs in a checkout of an older version.
"""

from __future__ import annotations

import asyncio
import shutil
import time
from collections.abc import AsyncIterator, Awaitable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

import aiohttp
from redis.asyncio import Redis

from agent.crdt.cell import Row, row_of
from agent.crdt.slot import Kind, slot_of_replica
from bench import requests, workload
from bench.design_load import large_shard
from bench.design_load.kept import kept
from bench.figures import Aim, Figure
from bench.filling import state_in
from bench.load import LoadError
from bench.requests import place_of, placed_at
from bench.rig import Rig
from bench.usage import cpu_s_of, tree_cpu_s
from bench.workload import BOARD, POLL_S, START_S, call
from cluster.local_ring.agent import LocalAgent
from cluster.local_ring.ring import LocalRing

FORMAT = 1  # part of the kept folder's name; increase it when the data changes
HOME, JOINING, SMALL_BOARD = "eu", "us", "small"
WINDOWS = ("season:1", "season:2", "season:3", "season:4")
PAST_WINDOWS, READ_WINDOW = WINDOWS[:2], WINDOWS[-1]
SETTINGS = large_shard.SETTINGS | {"keeping": {"clock_settle_s": 86_400}}  # certify nothing
WRITES_PER_S = 20
SCORE_GAP = 100  # between adjacent ranks, so that the writes change no rank
PAGE = 10
REBUILD_COST = "Redis rebuild per score"
REBUILD_REDIS_COST = f"{REBUILD_COST}, Valkey CPU"


async def kept_windows(data_dir: Path, members: int) -> Path:
    """Return the data folder of a stopped agent with both boards, which is built on first use."""
    return await kept(data_dir / f"recovery-{members}-v{FORMAT}", partial(_build, members)) / HOME


async def _build(members: int, folder: Path) -> None:
    past = {"end": time.strftime("%Y-%m-%dT00:00:00Z", time.gmtime(time.time() - 86_400))}
    windows = [
        workload.SEASON | {"name": name} | (past if name in PAST_WINDOWS else {})
        for name in WINDOWS
    ]
    async with Rig(folder / "work") as rig:
        definition = workload.DEFINITION | {"windows": windows}
        ring = await workload.start_ring(rig, (HOME,), definition, SETTINGS)
        await workload.define(ring[HOME], SMALL_BOARD, {"rule": "sum"})
        entry = {"member": requests.member(0), "add": SCORE_GAP}
        await workload.write(ring[HOME], entry, SMALL_BOARD)
        await workload.fill_shards(ring, HOME, partial(_rows, members))
        ring[HOME].data_dir.rename(folder / HOME)
    shutil.rmtree(folder / "work")


def _rows(members: int, database: Path, _: workload.Owns) -> Iterator[Row]:
    state = state_in(database)
    board, slot = state.catalog.board(BOARD), slot_of_replica(Kind.UP, state.inc)
    for window in WINDOWS:
        place = board.place(board.resolve(window, time.time_ns() // 1_000_000))
        space, at_ms = place.space, place.window.start_ms
        for number in range(members):
            name = requests.member(number)
            score = SCORE_GAP * (members - placed_at(number, members))
            yield row_of((space, name.encode(), slot, score, at_ms, b"", state.inc, state.seq + 1))


def _is_right(page: dict[str, Any], members: int) -> bool:
    """Check the page that starts in the middle of a window."""
    expected = [
        (ahead + 1, requests.member(place_of(ahead, members)), members - ahead)
        for ahead in range(members // 2, members)[:PAGE]
    ]
    rows = [(row["rank"], row["member"], row["score"] // SCORE_GAP) for row in page["entries"]]
    return (page["total"], rows) == (members, expected)


@dataclass(slots=True)
class _Stage:
    """One recovery. Its times count from `began_s`."""

    name: str
    ring: LocalRing
    session: aiohttp.ClientSession
    members: int
    began_s: float = field(default_factory=time.monotonic)

    async def start(self) -> AsyncIterator[Figure]:
        self.ring.launch(HOME)
        async for figure in self._recover(self.ring[HOME], {}):
            yield figure

    async def flush(self) -> AsyncIterator[Figure]:
        agent, scores = self.ring[HOME], len(WINDOWS) * self.members
        async with Redis.from_url(agent.redis_url, socket_timeout=START_S) as redis:
            valkey = (await redis.info())["process_id"]
            await redis.execute_command("FLUSHALL", "SYNC")  # type: ignore[no-untyped-call]

        def spent_s() -> tuple[float, float, float]:
            tree_s, valkey_s = tree_cpu_s(workload.pid_of(agent)), cpu_s_of(valkey)
            return time.monotonic(), tree_s - valkey_s, valkey_s

        before, self.began_s = spent_s(), time.monotonic()
        async for figure in self._recover(agent, {}):
            yield figure
        names = REBUILD_COST, f"{REBUILD_COST}, agent CPU", REBUILD_REDIS_COST
        for name, first_s, last_s in zip(names, before, spent_s(), strict=True):
            yield Figure(name, "µs", ((last_s - first_s) * 1e6 / scores,))

    async def restart(self) -> AsyncIterator[Figure]:
        yield await self._timed("the stop", self.ring.stop(HOME))
        self.began_s = time.monotonic()
        self.ring.launch(HOME)
        async for figure in self._recover(self.ring[HOME], {"a read with after": self._read_own()}):
            yield figure

    async def join(self) -> AsyncIterator[Figure]:
        agent = await self.ring.add(JOINING, start=False)
        self.ring.launch(JOINING)
        arrived = workload.poll(f"{agent.url}/v1/ring", lambda ring: ring["identity"]["complete"])
        async for figure in self._recover(agent, {"data arrived": arrived}):
            yield figure

    async def _recover(
        self, agent: LocalAgent, waits: dict[str, Awaitable[None]]
    ) -> AsyncIterator[Figure]:
        """Under writes, time the two windows that clients read, `waits`, and then all windows."""
        waits = waits | {
            "a small board": self._served(agent, SMALL_BOARD, "all"),
            "the large window that clients read": self._served(agent, BOARD, READ_WINDOW),
        }
        timers = [asyncio.create_task(self._timed(*each)) for each in waits.items()]
        writes: list[asyncio.Task[float]] = []
        writer = asyncio.create_task(self._write_steadily(writes))
        try:
            for timer in asyncio.as_completed(timers, timeout=START_S):
                yield await timer
            yield await self._timed("all windows", self._all_served(agent))
            writer.cancel()
            latencies_ms = sorted(await asyncio.gather(*writes)) or [await self._write_ms(0)]
        finally:
            for task in (writer, *timers, *writes):
                task.cancel()
        p99_ms, note = latencies_ms[len(latencies_ms) * 99 // 100], f"{len(latencies_ms):,} writes"
        aim = Aim(100, at_least=False)
        yield Figure(f"{self.name}: p99 of a write", "ms", (p99_ms,), aim, note=note)

    async def _timed(self, name: str, wait: Awaitable[object]) -> Figure:
        await wait
        return Figure(f"{self.name}: {name}", "s", (time.monotonic() - self.began_s,))

    async def _served(self, agent: LocalAgent, board: str, window: str, **query: str) -> None:
        """Poll until a window is right. Only a joining region may admit to lacking data."""
        members, is_joining = self.members if board == BOARD else 1, agent.name == JOINING
        url = f"{agent.url}/v1/boards/{board}/entries"
        query |= {"window": window, "offset": str(members // 2), "limit": str(PAGE)}
        while agent.process and agent.process.returncode is None:
            with suppress(aiohttp.ClientConnectionError):
                async with self.session.get(url, params=query) as response:
                    page = await response.json()
                if response.ok and _is_right(page, members):
                    return
                if response.status != 503 and (not is_joining or page.get("as_of", {}).get(HOME)):
                    raise LoadError(f"{self.name}: wrong response for {board} {window}: {page}")
            await asyncio.sleep(POLL_S)
        raise LoadError(f"agent {agent.name} exited\n{agent.end_of_log}")

    async def _all_served(self, agent: LocalAgent) -> None:
        """Wait for readiness before reading, because a read raises a window's priority."""
        async with asyncio.timeout(START_S):
            await call(f"{agent.url}/readyz?for=ranks")
            for window in WINDOWS:
                await self._served(agent, BOARD, window)

    async def _read_own(self) -> None:
        await self._served(self.ring[HOME], BOARD, READ_WINDOW, after=await self._write(0))

    async def _write_steadily(self, writes: list[asyncio.Task[float]]) -> None:
        await call(f"{self.ring[HOME].url}/readyz")
        for number in count():
            writes.append(asyncio.create_task(self._write_ms(number)))
            await asyncio.sleep(1 / WRITES_PER_S)

    async def _write_ms(self, number: int) -> float:
        began_s = time.monotonic()
        await self._write(number)
        return 1_000 * (time.monotonic() - began_s)

    async def _write(self, number: int) -> str:
        """Add a point in both open windows, and return the write's position."""
        entry = {"member": requests.member(placed_at(number, self.members)), "add": 1}
        return str((await workload.write(self.ring[HOME], entry))["position"])


STAGES = {each.__name__: each for each in (_Stage.start, _Stage.flush, _Stage.restart, _Stage.join)}


async def recovery(rig: Rig) -> AsyncIterator[Figure]:
    """Run the chosen stages, or all of them, on one agent with an embedded Valkey."""
    source = await kept_windows(rig.scale.data_dir, rig.scale.population)
    chosen = rig.scale.stages or STAGES
    ring = await workload.enter_ring(rig, LocalRing((), folder=rig.folder, settings=SETTINGS))
    agent = await ring.add(HOME, start=False)
    await asyncio.to_thread(shutil.copytree, source, agent.data_dir)
    session = aiohttp.ClientSession(headers={"Cache-Control": "no-cache"})
    await rig.enter_async_context(session)
    if "start" not in chosen:
        await ring.start(HOME, START_S)
    for name, measure in STAGES.items():
        if name in chosen:
            async for figure in measure(_Stage(name, ring, session, rig.scale.population)):
                yield figure
