"""Runs the demo: replays the input, partitions and reconnects a region, and checks scores.

Each agent is a process with an embedded Valkey. Every row is written only in its own region, and
one region is partitioned for half of the replay while it still accepts writes. With the built-in
input, keyed entries are sent to several regions, players send likes on both sides of the partition,
and manual clocks advance through the year, so that days, weeks and months open, close and expire.
Finally, every score and rank of every window in every region is compared with a plain Python model.
"""

from __future__ import annotations

import asyncio
import random
import sqlite3
import time
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import aiohttp

from agent.errors import StoreError, first_error
from cluster.demo.check import check_everything
from cluster.demo.expected import Expectation
from cluster.demo.latency import (
    PROBE_BOARD,
    Latencies,
    Prober,
    reported_lag_ms,
    until_included,
)
from cluster.demo.likes import Tap, TapCounts, Taps, plan_taps, send_taps
from cluster.demo.replay import REQUEST_S, Clocks, Progress, Replay
from cluster.demo.verdict import Verdict
from cluster.demo.windows import EPOCH_MS
from cluster.demo.workload import Workload
from cluster.local_ring.ring import LocalRing


@dataclass(slots=True)
class Cut:
    """Measurements of one region's network partition."""

    region: str = ""
    seconds: float = 0.0
    rows_written: int = 0  # acknowledged by that region meanwhile
    lag_ms: int | None = None  # how far behind it was when the link was healed
    refused_connections: int = 0
    refused_bytes: int = 0
    caught_up_s: float | None = None  # from reconnection until all regions had all earlier writes


@dataclass(slots=True)
class Keyed:
    """Counts of entries with keys, and of their retries.

    keys: distinct keys. resent: retries. answered: retries that were reported as duplicates.
    late: entries that arrived too late for a window.
    records: by region, the number of keys still retained.
    """

    keys: int = 0
    resent: int = 0
    answered: int = 0
    late: int = 0
    records: dict[str, int] = field(default_factory=dict)

    @property
    def taken_back(self) -> int:
        """Retries that a region counted before it knew the key, and that replication undid."""
        return self.resent - self.answered


@dataclass(slots=True)
class Result:
    """All measurements of a run. Bytes are those of all links, HTTP included.

    times: the start and end of the manual clocks, in Unix ms; None with the system clock.
    taps: None without likes.
    unmeasured: the measurements that failed, each with its cause. They do not affect `good`.
    """

    regions: tuple[str, ...]
    rows: int = 0
    entries: int = 0
    replay_s: float = 0.0
    converged_s: float | None = None  # from the last response until all regions had all writes
    cut: Cut = field(default_factory=Cut)
    keyed: Keyed = field(default_factory=Keyed)
    times: tuple[int, int] | None = None
    taps: TapCounts | None = None
    verdict: Verdict = field(default_factory=Verdict)
    check_s: float = 0.0
    loaded: Latencies = field(default_factory=Latencies)
    calm: Latencies = field(default_factory=Latencies)
    wire_bytes: int = 0
    cells: dict[str, int] = field(default_factory=dict)
    resident_bytes: dict[str, int] = field(default_factory=dict)
    unmeasured: list[str] = field(default_factory=list)

    @property
    def proven(self) -> bool:
        """Whether the partition blocked any traffic. Always true for a single region."""
        return len(self.regions) < 2 or self.cut.refused_bytes > 0

    @property
    def good(self) -> bool:
        """Whether all scores were correct, the partition took effect, and the ring converged."""
        return self.verdict.equal and self.proven and self.converged_s is not None

    @property
    def wire_bytes_per_entry(self) -> float:
        """Bytes on the wire for each entry and each peer."""
        peers = max(1, len(self.regions) - 1)
        return self.wire_bytes / max(1, self.entries) / peers


CUT_AT, HEAL_AT = 0.25, 0.75  # fractions of the replay
CONVERGE_S = 120.0
EVIDENCE_S = 20.0  # maximum wait for the partition to block some traffic
LOADED_PROBES_PER_S = 5.0
CALM_PROBES_PER_S = 40.0
CALM_S = 1.5
RETRY_S = 0.1
# A short backoff reconnects a partitioned agent quickly, and is cheap on one machine.
SETTINGS = {"gossip": {"backoff_max_s": 2.0}}
MANUAL = {"agent": {"clock": "manual"}}


@dataclass(frozen=True, slots=True)
class Options:
    """The parameters of a run.

    seed: decides which region is cut off, and who taps what.
    folder: keeps the ring's files; else they are temporary.
    calm_s: how long to measure latency after the check.
    """

    workload: Workload
    seed: int = 1
    folder: Path | None = None
    calm_s: float = CALM_S


Say = Callable[[str], None]
"""Receives a short description of each step of the demo."""

Watch = Callable[[Progress, LocalRing], Coroutine[None, None, None]]
"""Shows the progress until it is cancelled."""

Linger = Callable[[LocalRing, Result], Awaitable[None]]
"""Run at the end, while the ring is still up."""

ReportCheck = Callable[[int, int], None]
"""Receives the number of windows compared so far, and their total."""


async def run(
    options: Options,
    say: Say,
    watch: Watch,
    linger: Linger | None = None,
    report_check: ReportCheck | None = None,
) -> Result:
    """Run the demo; `linger` runs after the result is known, while the ring is up.

    Raises:
        RingError: an agent could not be started.
        ReplayError: an agent rejected a batch.
        ClockError: an agent refused to move its clock.
    """
    workload = options.workload
    result = Result(workload.regions)
    expectation = Expectation(workload.boards)
    say(f"starting an agent in each region: {', '.join(workload.regions)}")
    if len(workload.regions) == 1:
        say("a single region cannot be partitioned; checking only scores and ranks")
    settings: dict[str, dict[str, Any]] = {**SETTINGS}
    if workload.pace is not None:
        settings |= MANUAL
    timeout = aiohttp.ClientTimeout(total=REQUEST_S)
    ring = LocalRing(workload.regions, folder=options.folder, links=True, settings=settings)
    async with (
        ring,
        Prober(ring.agents.values()) as prober,
        aiohttp.ClientSession(timeout=timeout) as session,
    ):
        victim = random.Random(options.seed).choice(workload.regions)
        urls = {name: agent.url for name, agent in ring.agents.items()}
        clocks = Clocks(session, urls)
        story = _CutScenario(ring, victim, result, say, session)
        replay = Replay(workload, urls, expectation, story.checkpoints(workload.rows_total), clocks)
        story.progress = replay.progress
        await ring.define([PROBE_BOARD, *workload.boards.values()])
        if workload.pace is not None:
            await clocks.move_all(workload.pace.starts_ms)
        await story.like(expectation, options.seed)
        await _replay(replay, ring, prober, story, watch)
        await story.conclude()
        now_ms = None
        if workload.pace is not None:
            now_ms = (replay.progress.at_ms or 0) + workload.pace.rest_ms
            result.times = workload.pace.starts_ms, now_ms
            await clocks.move_all(now_ms)
        say("checking scores, ranks and final standings in every region, over HTTP and in Redis")
        began_s, agents = time.monotonic(), ring.agents.values()
        result.verdict = await check_everything(agents, expectation, now_ms, report_check)
        result.check_s = time.monotonic() - began_s
        if len(workload.regions) > 1:
            say("measuring how long a write takes to reach another region's Redis")
            end = time.monotonic() + options.calm_s
            result.calm = await prober.run(
                workload.regions, CALM_PROBES_PER_S, lambda: time.monotonic() > end
            )
        _measure_sizes(ring, result)
        if linger is not None:
            await linger(ring, result)
    return result


def _measure_sizes(ring: LocalRing, result: Result) -> None:
    """Read the agents' files, which they may be changing or locking meanwhile."""
    for name, agent in ring.agents.items():
        result.resident_bytes[name] = agent.resident_bytes
        try:
            result.cells[name] = agent.cells
            result.keyed.records[name] = agent.records
        except (OSError, sqlite3.Error, StoreError) as error:
            result.unmeasured.append(f"the cells of {name} ({error})")


async def _replay(
    replay: Replay, ring: LocalRing, prober: Prober, story: _CutScenario, watch: Watch
) -> None:
    """Replay with a progress display, and measure latency between the connected regions."""
    connected = [name for name in ring.agents if name != story.victim]
    try:
        async with asyncio.TaskGroup() as group:
            shown = group.create_task(watch(replay.progress, ring))
            if story.will_heal:
                group.create_task(story.measure_catch_up())
                group.create_task(story.tap())
            probes = None
            if len(connected) > 1:
                probes = group.create_task(
                    prober.run(
                        connected, LOADED_PROBES_PER_S, lambda: replay.progress.ended is not None
                    )
                )
            try:
                await replay.run(story.session)
            finally:
                shown.cancel()
    except ExceptionGroup as failed:
        raise first_error(failed) from failed
    if probes is not None:
        story.result.loaded = probes.result()


class _CutScenario:
    """Starts and heals the partition at fixed rows, and records the measurements."""

    def __init__(
        self,
        ring: LocalRing,
        victim: str,
        result: Result,
        say: Say,
        session: aiohttp.ClientSession,
    ) -> None:
        self.victim = victim
        self.result = result
        self.session = session
        self.progress = Progress(0)
        self._ring = ring
        self._say = say
        self._taps: Taps | None = None
        self._board = ""
        self._is_cut = asyncio.Event()
        self._tapped = asyncio.Event()
        self._healed = asyncio.Event()
        self._liked_ms = self._healed_ms = 0
        self._wire_before = ring.wire_bytes
        self.will_heal = False

    def checkpoints(self, rows_total: int) -> dict[int, Callable[[], Awaitable[None]]]:
        """By row number, the action before that row: cut or heal."""
        cut, heal = int(rows_total * CUT_AT), int(rows_total * HEAL_AT)
        self.will_heal = len(self._ring.agents) > 1 and cut < heal
        return {cut: self._cut, heal: self._heal} if self.will_heal else {}

    async def like(self, expectation: Expectation, seed: int) -> None:
        """Plan the likes, and send those that come before the partition."""
        boards = [spec.name for spec in expectation.boards.values() if spec.rule == "distinct"]
        if not boards or not self.will_heal:
            return
        self._board = boards[0]
        self._taps = taps = plan_taps(list(self._ring.agents), self.victim, seed)
        self.result.taps = taps.counts
        for entry in taps.entries(self._board, EPOCH_MS):
            expectation.count(entry)
        await self._send(taps.before)
        self._liked_ms = time.time_ns() // 1_000_000

    async def tap(self) -> None:
        """Send likes on both sides of the partition, which is not healed until they are sent."""
        await self._is_cut.wait()
        if self._taps is not None:
            await self._send(self._taps.during)
        self._tapped.set()

    async def _send(self, taps: Mapping[str, Sequence[Tap]]) -> None:
        try:
            async with asyncio.TaskGroup() as group:
                for name, region_taps in taps.items():
                    url = self._ring[name].url
                    group.create_task(send_taps(self.session, url, self._board, region_taps))
        except ExceptionGroup as failed:
            raise first_error(failed) from failed

    async def measure_catch_up(self) -> None:
        """Measure how long after the heal every region has all earlier writes."""
        await self._healed.wait()
        try:
            done_ms = await _wait_until_included(self._ring, self._healed_ms)
        except TimeoutError:
            self.result.unmeasured.append(f"the time to catch up (over {CONVERGE_S:.0f} s)")
        else:
            self.result.cut.caught_up_s = (done_ms - self._healed_ms) / 1000

    async def _cut(self) -> None:
        """Partition the victim, once every region has the earlier likes."""
        await _wait_until_included(self._ring, self._liked_ms)
        self._say(f"partitioning {self.victim}; it still accepts writes")
        self._ring.cut_off(self.victim)
        self.result.cut.region = self.victim
        self.result.cut.seconds = -time.monotonic()
        self.result.cut.rows_written = -self.progress.rows_by_region[self.victim]
        self._is_cut.set()

    async def _heal(self) -> None:
        cut = self.result.cut
        await self._tapped.wait()
        with suppress(TimeoutError):
            async with asyncio.timeout(EVIDENCE_S):
                while not self._ring.refused[1]:  # noqa: ASYNC110 -- a counter has no event
                    await asyncio.sleep(0.02)
        cut.lag_ms = await reported_lag_ms(self.session, self._ring[self.victim])
        if cut.lag_ms is None:
            self.result.unmeasured.append(f"the lag of {self.victim} (it reported none)")
        self._healed_ms = time.time_ns() // 1_000_000
        self._ring.heal()
        self._healed.set()
        cut.seconds += time.monotonic()
        cut.rows_written += self.progress.rows_by_region[self.victim]
        cut.refused_connections, cut.refused_bytes = self._ring.refused
        self._say(
            f"reconnecting {self.victim} after {cut.seconds:.1f} s; it accepted"
            f" {cut.rows_written:,} rows, and {cut.refused_bytes:,} bytes were blocked"
        )

    async def conclude(self) -> None:
        """Wait until every region has every write, and record the measurements."""
        result, ended_ms = self.result, time.time_ns() // 1_000_000
        result.rows, result.entries = self.progress.rows, self.progress.entries
        result.replay_s = self.progress.seconds
        progress, keyed = self.progress, result.keyed
        keyed.keys, keyed.resent = progress.keys, progress.resent
        keyed.answered, keyed.late = progress.duplicates, progress.late
        self._say("waiting until every region includes every write")
        try:
            converged_ms = await _wait_until_included(self._ring, ended_ms)
            result.converged_s = (converged_ms - ended_ms) / 1000
        except TimeoutError:
            self._say(f"not converged after {CONVERGE_S:.0f} s")
        result.wire_bytes = self._ring.wire_bytes - self._wire_before


async def _wait_until_included(ring: LocalRing, since_ms: int) -> int:
    """As `until_included`, but repeats failed requests. Raises TimeoutError after CONVERGE_S."""
    async with asyncio.timeout(CONVERGE_S):
        while True:
            with suppress(aiohttp.ClientError):
                return await until_included(ring.agents.values(), since_ms)
            await asyncio.sleep(RETRY_S)
