"""Measures the same scores on few boards and on many, as in a game with a board per level.

Each day of a manual clock, every board gets a score, and midnight passes while one client writes
and reads. Only the HTTP API and the log are used, so the previous release can be measured too.
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import AsyncIterator, Awaitable
from dataclasses import dataclass, replace
from typing import Any

from bench import workload
from bench.figures import Figure
from bench.load import percentile_ms
from bench.local_reader import LocalReader
from bench.mix import P99_AIMS, RANK, WRITE
from bench.rig import Rig
from bench.scale import Scale
from bench.usage import tree_cpu_s
from bench.workload import POLL_S, call
from cluster.local_ring.agent import LocalAgent
from cluster.local_ring.ring import LocalRing

LAYOUTS = {"agent": "one agent", "ring": "two regions of two shards"}
WINDOWS = [{"name": "all"}, {"name": "day"}, {"name": "week"}]
DEFINITION = {"rule": "best", "order": "low", "windows": WINDOWS}
SCORES, BATCH, BANS = 30_000, 1_000, 10
DEFINED_AT_ONCE = 16
GUEST_BOARDS = 5
DAY_MS, WEEK_MS = 86_400_000, 604_800_000
MONDAY_NOON_MS = 9 * DAY_MS // 2  # the first in Unix time
IDLE_TURN = 10  # in multiples of `Scale.seconds`
PROBE_PAUSE_S = 0.05


@dataclass(slots=True)
class Levels:
    """A running ring with a board per level.

    pids: the roots of all its process trees, including Valkey.
    """

    count: int
    agents: list[LocalAgent]
    read_url: str
    pids: list[int]

    def cpu_s(self) -> float:
        """Return the CPU time of all processes so far."""
        return tree_cpu_s(*self.pids)

    async def set_clock(self, now_ms: int) -> None:
        """Advance the clock of every region."""
        body = {"now": now_ms}
        await asyncio.gather(*(call(f"{each.url}/v1/clock", "POST", body) for each in self.agents))

    async def define(self) -> None:
        """Define the boards."""
        urls = [f"{self.agents[0].url}/v1/boards/level-{n}" for n in range(self.count)]
        for first in range(0, self.count, DEFINED_AT_ONCE):
            part = urls[first : first + DEFINED_AT_ONCE]
            await asyncio.gather(*(call(url, "PUT", DEFINITION) for url in part))

    async def write(self, scores: int, seed: int) -> str:
        """Spread scores evenly over the boards; returns the last write's position."""
        response: dict[str, Any] = {}
        for first in range(0, scores, BATCH):
            entries = [
                {
                    "board": f"level-{n % self.count}",
                    "member": f"p{n // self.count}",
                    "score": workload.first_score(n + seed),
                }
                for n in range(first, min(scores, first + BATCH))
            ]
            response = await call(f"{self.agents[0].url}/v1/entries", "POST", {"entries": entries})
        return str(response["position"])

    async def wait_for(self, position: str) -> None:
        """Wait until the ranks of every region include a position."""
        for agent in self.agents:
            await call(f"{agent.url}/v1/boards/level-0/entries/p0?after={position}")

    async def wait_for_finals(self, count: int) -> None:
        """Wait until every region has certified so many windows. Polling the API would cost CPU."""
        for agent in self.agents:
            certified, tail = 0, b""
            with agent.log.open("rb") as log:
                while certified < count:
                    await asyncio.sleep(POLL_S)
                    lines, _, tail = (tail + log.read()).rpartition(b"\n")
                    certified += lines.count(b"final_certified")

    async def midnight(self, now_ms: int, finals: int) -> dict[str, list[float]]:
        """Start a day, and probe until there are `finals`."""
        return await self.probe(
            asyncio.gather(self.set_clock(now_ms), self.wait_for_finals(finals))
        )

    async def merge(self, guest: str, user: str) -> float:
        """Merge two members; returns the seconds that took."""
        began_s = time.monotonic()
        await call(f"{self.agents[0].url}/v1/members/{guest}/merge", "POST", {"into": user})
        return time.monotonic() - began_s

    async def probe(self, work: asyncio.Future[Any]) -> dict[str, list[float]]:
        """Write and read until `work` is done; returns the latencies in seconds, by kind."""
        latencies_s: dict[str, list[float]] = {WRITE: [], RANK: []}

        async def timed(kind: str, request: Awaitable[object]) -> None:
            began_s = time.monotonic()
            await request
            latencies_s[kind].append(time.monotonic() - began_s)

        async with asyncio.timeout(workload.START_S):
            while not work.done():
                await timed(WRITE, self.write(1, len(latencies_s[WRITE])))
                await timed(RANK, call(f"{self.read_url}/v1/boards/level-0/entries/p0"))
                await asyncio.sleep(PROBE_PAUSE_S)
        await work
        return latencies_s


async def boards(rig: Rig) -> AsyncIterator[Figure]:
    """Measure each layout with the most boards, compared with the other counts."""
    *fewer, most = counts = sorted({*rig.scale.boards})
    for layout in [rig.scale.layout] if rig.scale.layout else LAYOUTS:
        runs = {}
        for count in counts:
            async with rig.part(f"{layout}-{count}") as part:
                levels = await _start(part, layout, count)
                runs[count] = [figure async for figure in _measure(levels, rig.scale)]
        for at, figure in enumerate(runs[most]):
            yield replace(
                figure,
                name=f"{most:,} boards, {LAYOUTS[layout]}: {figure.name}",
                beside={f"{count:,} boards": runs[count][at].values for count in fewer},
            )


async def _start(rig: Rig, layout: str, count: int) -> Levels:
    is_ring = layout == "ring"
    settings: dict[str, dict[str, Any]] = {
        "agent": {"clock": "manual"},
        "keeping": {"clock_settle_s": 1.0},
        "ring": {"shards": 2 if is_ring else 1},
    }
    if is_ring:
        (store := rig.folder / "store").mkdir(parents=True)
        settings["backup"] = {"to": str(store), "continuous": True}
    servers = {name: await rig.valkey(name) for name in (("eu", "us") if is_ring else ("eu",))}
    urls = {name: server.url for name, server in servers.items()}
    ring = LocalRing([*urls], folder=rig.folder / "ring", redis_urls=urls, settings=settings)
    await workload.enter_ring(rig, ring)
    agents = [*ring.agents.values()]
    pids = [*map(workload.pid_of, agents), *(each.process.pid for each in servers.values())]
    if not is_ring:
        return Levels(count, agents, agents[0].url, pids)
    reader = await rig.enter_async_context(LocalReader(agents[0]))
    assert reader.process is not None
    return Levels(count, agents, reader.url, [*pids, reader.process.pid])


async def _measure(levels: Levels, scale: Scale) -> AsyncIterator[Figure]:
    monday_ms = (time.time_ns() // 10**6 // WEEK_MS + 1) * WEEK_MS + MONDAY_NOON_MS
    await levels.set_clock(monday_ms)
    await levels.define()
    await levels.wait_for(await levels.write(max(levels.count, min(SCORES, scale.population)), 0))
    idle_s = IDLE_TURN * scale.seconds
    if scale.days:
        await asyncio.sleep(idle_s)
        for figure in await _play_days(levels, monday_ms, scale.days):
            yield figure

    await asyncio.sleep(idle_s * max(1, levels.count / 2_000))  # new boards set their first marks
    before_s = levels.cpu_s()
    await asyncio.sleep(idle_s)
    percent = 100 * (levels.cpu_s() - before_s) / idle_s
    yield Figure(f"idle CPU after {scale.days} days", "% of a core", (percent,))

    before_s = levels.cpu_s()
    for number in range(BANS):
        url = f"{levels.agents[0].url}/v1/bans/spammer-{number}"
        await levels.wait_for((await call(url, "PUT", {"reason": "spam"}))["position"])
    yield Figure("CPU of a ban", "ms", (1_000 * (levels.cpu_s() - before_s) / BANS,))
    async for figure in _merges(levels, idle_s):
        yield figure


async def _merges(levels: Levels, seconds: float) -> AsyncIterator[Figure]:
    times_s, until_s = list[float](), time.monotonic() + seconds
    while not times_s or time.monotonic() < until_s:
        guest, first = f"guest-{len(times_s)}", len(times_s) * GUEST_BOARDS
        names = (f"level-{(first + n) % levels.count}" for n in range(GUEST_BOARDS))
        entries = [{"board": name, "member": guest, "score": 1} for name in names]
        await call(f"{levels.agents[0].url}/v1/entries", "POST", {"entries": entries})
        times_s.append(await levels.merge(guest, f"user-{first}"))
        await asyncio.sleep(PROBE_PAUSE_S)
    times_s.sort()
    yield Figure("median of a merge", "ms", (percentile_ms(times_s, 0.5),))
    note = f"{len(times_s)} guests, each on {GUEST_BOARDS} boards"
    yield _p99("a merge", WRITE, times_s, note)
    latencies_s = await levels.probe(work := asyncio.create_task(levels.merge("p1", "p2")))
    yield Figure("merge of a member of every board", "s", (work.result(),))
    for figure in _probe_figures(latencies_s, "during that merge"):
        yield figure


def _p99(subject: str, kind: str, latencies_s: list[float], note: str) -> Figure:
    p99_ms = percentile_ms(sorted(latencies_s), 0.99)
    return Figure(f"p99 of {subject}", "ms", (p99_ms,), P99_AIMS[kind], note=note)


def _probe_figures(latencies_s: dict[str, list[float]], when: str) -> list[Figure]:
    return [
        _p99(f"a {'rank' if kind == RANK else kind} {when}", kind, own, f"{len(own)} requests")
        for kind, own in latencies_s.items()
    ]


async def _play_days(levels: Levels, monday_ms: int, days: int) -> list[Figure]:
    costs_s, latencies_s = [], dict[str, list[float]]()
    for day in range(1, days + 1):
        await levels.wait_for(await levels.write(levels.count, day))
        before_s, began_s = levels.cpu_s(), time.monotonic()
        finals = levels.count * (day + day // 7)
        latencies_s = await levels.midnight(monday_ms + day * DAY_MS, finals)
        costs_s.append(levels.cpu_s() - before_s)
        p99s_ms = {kind: percentile_ms(sorted(each), 0.99) for kind, each in latencies_s.items()}
        print(
            f"  {levels.count:,} boards, midnight {day}: {costs_s[-1]:.1f} s of CPU in"
            f" {time.monotonic() - began_s:.1f} s; p99 {p99s_ms[WRITE]:.0f}/{p99s_ms[RANK]:.0f} ms",
            file=sys.stderr,
        )
    return [
        Figure("CPU of the first midnight", "s", (costs_s[0],)),
        Figure("CPU of the last midnight", "s", (costs_s[-1],)),
        *_probe_figures(latencies_s, "at the last midnight"),
    ]
