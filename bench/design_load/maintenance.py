"""Measures one shard under its load through a full backup, a window's end and regular erasures.

One region runs, and gets the results of all three as merged writes, which leaves a core to spare.
The closed window has the shard's daily players. A tournament of one member ends just after it.
"""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from math import isfinite
from operator import itemgetter
from pathlib import Path

from agent.crdt.cell import Row, row_of
from agent.crdt.slot import Kind, slot_of_replica
from agent.entry import rfc3339
from agent.scheduling.background_loop import is_set_within
from bench import requests, workload
from bench.design_load import shares
from bench.design_load.large_shard import DEFINITION, SETTINGS, shard_rows
from bench.figures import Aim, Figure
from bench.filling import state_in
from bench.mix import Mix, Played, play, pooled
from bench.rig import Rig
from bench.shard_calls import ShardCalls, token_of
from bench.systems import target_of
from bench.usage import resident_bytes_of
from bench.workload import AGENT, MIB, START_S, call, first_score
from cluster.local_ring.agent import LocalAgent
from cluster.local_ring.ring import LocalRing
from cluster.sizing.process_plan import calls_per_s

BOARD, TOURNAMENT = "cup", "tournament"
WINDOW = "season:0"  # of both boards
HOUR_MS = 3_600_000
POLL_S = 0.25
ERASURES = 10  # in a round of ten minutes
SMALL_WINDOW_S = 15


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
class _Round:
    """The work that runs under the load, and its intervals."""

    agent: LocalAgent
    players: int
    end_ms: int
    intervals: Intervals = field(default_factory=Intervals)
    stages_s: dict[str, float] = field(default_factory=lambda: defaultdict(float))
    complete_s: list[float] = field(default_factory=list)
    added_bytes: int = 0

    async def erase(self, every_s: float, ended: asyncio.Event) -> None:
        """Erase members of every window, without waiting for the previous erasure."""
        async with asyncio.TaskGroup() as tasks:
            for number in count():
                tasks.create_task(self._erase(self._url_of(number)))
                if await is_set_within(ended, every_s):
                    return

    def _url_of(self, number: int) -> str:
        """The load uses none of these members, because their writes would be rejected."""
        return f"{self.agent.url}/v1/members/{requests.member(self.players - 1 - number)}"

    async def _erase(self, url: str) -> None:
        began_s = time.monotonic()
        await call(url, "DELETE")
        await _until(url, "complete")
        self.complete_s.append(time.monotonic() - began_s)

    async def maintain(self) -> None:
        """The agent's start has begun the backup."""
        with self.intervals.timing("full backup"):
            while not isfinite(await workload.metric(self.agent, "tallyring_backup_age_seconds")):  # noqa: ASYNC110
                await asyncio.sleep(POLL_S)
        await asyncio.gather(self._certify_large(), self._certify_small())
        await _until(self._url_of(0), "complete")
        with self.intervals.timing("rewrite"):
            await call(f"{self.agent.url}/v1/purge", "POST", {})
            await _until(self._url_of(0), "purged")

    async def _close(self, board: str) -> None:
        """Remove the grace period. That is a loss, so a PUT would be rejected."""
        definition = _definition_of(self.end_ms, grace="0s")
        await call(f"{self.agent.url}/v1/boards/{board}", "PATCH", definition)

    async def _is_certified(self, board: str) -> bool:
        return bool((await call(f"{self.agent.url}/v1/finals?board={board}"))["finals"])

    async def _certify_large(self) -> None:
        pid, stage = workload.pid_of(self.agent), "sorting"
        before_bytes, began_s = resident_bytes_of(pid), time.monotonic()
        await self._close(BOARD)
        while not await self._is_certified(BOARD):
            polled_s = time.monotonic()
            await asyncio.sleep(POLL_S)
            for each in (await call(f"{self.agent.url}/v1/ring"))["finals"]["working"]:
                stage = each["progress"]["stage"] if each["board"] == BOARD else stage
            self.added_bytes = max(self.added_bytes, resident_bytes_of(pid) - before_bytes)
            self.stages_s[stage] += time.monotonic() - polled_s
        self.intervals["certification"] = began_s, time.monotonic()

    async def _certify_small(self) -> None:
        await asyncio.sleep(10 * POLL_S)
        with self.intervals.timing(TOURNAMENT):
            await self._close(TOURNAMENT)
            url = f"{self.agent.url}/v1/finals?board={TOURNAMENT}"
            await workload.poll(url, itemgetter("finals"), POLL_S, 2 * START_S)


async def _until(url: str, flag: str) -> None:
    await workload.poll(url, itemgetter(flag), POLL_S)


def _definition_of(end_ms: int, **options: str) -> dict[str, object]:
    """A board whose only window has lasted an hour."""
    bounds = {"start": rfc3339(end_ms - HOUR_MS), "end": rfc3339(end_ms)}
    return {"rule": "sum", "windows": [{"name": WINDOW, **bounds, **options}]}


def _score_rows(members: int, database: Path, owns: workload.Owns) -> Iterator[Row]:
    """Yield a score for each member of `BOARD`. Many of them are tied."""
    state = state_in(database)
    board, slot = state.catalog.board(BOARD), slot_of_replica(Kind.UP, state.inc)
    place = board.place(board.resolve(WINDOW, requests.now_ms()))
    for number in range(members):
        name = requests.member(number).encode()
        if owns(name):
            score, at_ms = first_score(number), place.window.start_ms + number % HOUR_MS
            yield row_of((place.space, name, slot, score, at_ms, b"", state.inc, state.seq + 1))


def _rows(players: int, database: Path, owns: workload.Owns) -> Iterator[Row]:
    yield from shard_rows(players, 0, 1, time.time_ns() // 1_000_000, database, owns)
    yield from _score_rows(players, database, owns)


async def _filled(rig: Rig, players: int, end_ms: int) -> LocalRing:
    ring = await workload.start_ring(rig, (AGENT,), DEFINITION, SETTINGS)
    for board in (BOARD, TOURNAMENT):
        await workload.define(ring[AGENT], board, _definition_of(end_ms, grace="1d"))
    await workload.write(ring[AGENT], {"member": "a", "add": 1, "at": end_ms - 1}, TOURNAMENT)
    await workload.fill_shards(ring, AGENT, partial(_rows, players))
    return ring


async def maintenance(rig: Rig) -> AsyncIterator[Figure]:
    """Measure latencies during each kind of work, and how long certification takes."""
    players, seconds = rig.scale.design_players // shares.SHARDS, 2 * shares.long_s(rig.scale)
    end_ms = time.time_ns() // 1_000_000 - HOUR_MS
    rate = rig.scale.rate or (shares.TRAFFIC.local + shares.TRAFFIC.remote) / shares.SHARDS
    per_s = calls_per_s(shares.TRAFFIC.local, shares.SHARDS, shares.RECEIVERS) / shares.SHARDS
    ring = await _filled(rig, players, end_ms)
    agent = ring[AGENT]
    await ring.start(agent.name, START_S)  # fills Redis before the round
    await workload.drain(agent)
    await ring.stop(agent.name)
    ring.change(agent.name, "backup", "to", str(rig.folder / "store"))
    ring.change(agent.name, "backup", "continuous", value=True)
    ring.change(agent.name, "keeping", "rewrite_every_s", 10**9)  # only `maintain` starts one
    calls = (ShardCalls(token_of(ring, agent), min(per_s, rate), rate),)
    stop_file = rig.folder / "stop-load"
    targets, round_ = (await target_of(agent),), _Round(agent, players, end_ms)
    mix = Mix(targets, players // 2, rate, START_S, stop_file, has_reads=False, calls=calls)
    clients, ended = rig.clients(), asyncio.Event()
    await clients.run(pooled, ())  # start its process
    # By default, an agent closes no window in its first ten minutes.
    ring.change(agent.name, "keeping", "clock_settle_s", 1.0)
    await ring.start(agent.name, START_S)
    async with asyncio.timeout(START_S), asyncio.TaskGroup() as tasks:
        rig.callback(stop_file.touch)
        playing = tasks.create_task(clients.run(play, mix))
        erasing = tasks.create_task(round_.erase(seconds / ERASURES, ended))
        await asyncio.gather(round_.maintain(), asyncio.sleep(seconds))
        ended.set()
        await erasing
        stop_file.touch()
    for figure in _figures(round_, playing.result(), f"{players:,} players, {rate:.0f} results/s"):
        yield figure


def _figures(round_: _Round, played: Played, load: str) -> Iterator[Figure]:
    first_s, last_s = round_.intervals.pop(TOURNAMENT)
    aim = Aim(SMALL_WINDOW_S, at_least=False)
    yield Figure("a tournament behind a large window, duration", "s", (last_s - first_s,), aim)
    whole = played.began_s, max(each.at_s for own in played.samples.values() for each in own)
    yield from Intervals({"maintenance round": whole, **round_.intervals}).figures(played, load)
    stages_us = {name: 1e6 * spent_s / round_.players for name, spent_s in round_.stages_s.items()}
    writing_us = stages_us.pop("writing", 0.0)
    yield Figure("certification per member, sorting", "µs", (sum(stages_us.values()),))
    yield Figure("certification per member, writing", "µs", (writing_us,))
    yield Figure("certification, added memory", "MiB", (round_.added_bytes / MIB,))
    yield Figure("an erasure, until complete", "s", tuple(round_.complete_s))
