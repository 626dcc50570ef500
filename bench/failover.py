"""Measures what game servers see when one of two production regions dies and returns.

The region is frozen, so that it resets no connection, and is later killed and restarted. Unlike a
real machine, it keeps its page cache, and there is no network delay between the regions.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Iterable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from math import nan
from pathlib import Path
from random import Random
from typing import Any

import psutil
from tallyring import Entry

from bench.failover_load import RATES, Capacity, GameServer, Outcome, Request, audit, plan
from bench.figures import Figure
from bench.load import Clients, LoadError, percentile_ms
from bench.mix import WRITE
from bench.production_ring import ProductionRing
from bench.requests import member
from bench.rig import Rig
from bench.workload import BATCH, BOARD, first_score

SENT = "failover: requests sent"
FAILED = "failover: failed requests"
SLOW = "failover: requests that waited over 1 s"
WITHOUT_WRITE = "failover: own ranks returned without the write"
MISSING = "failover: acknowledged results missing during the outage"
LOST = "failover: results lost after the return"
DOUBLED = "failover: results counted twice after the return"
WRITE_WAIT = "failover: longest wait of a write"
READ_WAIT = "failover: longest wait of a read"
P99_BEFORE = "failover: p99 before the death"
P99_AFTER = "failover: p99 after the switch"
SEND_DELAY = "failover: p99 of the generator's delay"
CAPACITY = "failover: capacity of a game server"
NOTES = {
    MISSING: "in the survivor; replication has no network delay here",
    P99_BEFORE: "all requests of the game server that loses its region",
    P99_AFTER: "the same server, in the second half of the outage",
    SEND_DELAY: "the same server; included in all waits",
}

PEERS = {"eu": "us", "us": "eu"}
VICTIMS = ("eu", "us", "eu")
WINDOWS = ("all", "day", "week")  # reads default to the first
PLAYERS, FILL_BATCH = 100_000, 1_000
RATE = RATES[WRITE]  # their peak
WARM, DEATH, SWITCHED, RESTART, END = 1, 5, 10, 15, 23  # a round's times, in `scale.seconds`
CAPACITY_TIME = 5  # after `WARM`, in the same unit
BUSY_SHARE = 0.7  # of its capacity, at which a busy game server runs
CAPACITY_PLAYERS = 0.2  # the share of players whose results only measure the capacity
CAPACITY_RESULTS = 5_000  # planned for that measurement, which repeats them
LEAD_S = 0.5  # for the game servers to receive their plans
BUCKET_S = 0.5
FORMAT = 1  # of failover.json


@dataclass(slots=True)
class _Death:
    """One round. Its outcomes are listed by game server."""

    victim: str
    died_s: float
    restarted_s: float
    outcomes: dict[str, list[Outcome]]
    results: dict[str, int] = field(default_factory=dict)  # the oracle's counts, by figure

    @property
    def requests(self) -> list[Outcome]:
        return [each for outcomes in self.outcomes.values() for each in outcomes]

    @property
    def writes(self) -> list[Outcome]:
        return [each for each in self.requests if each.request.kind == WRITE]

    def values(self, unit_s: float) -> dict[tuple[str, str], float]:
        requests, own = self.requests, self.outcomes[self.victim]
        # A request that the death interrupts does not belong to the time before it.
        before = (each for each in own if WARM * unit_s <= each.ended_s < self.died_s)
        after = (each for each in own if SWITCHED <= each.request.planned_s / unit_s < RESTART)
        return {
            (SENT, "requests"): len(requests),
            (FAILED, "requests"): sum(bool(each.error) for each in requests),
            (SLOW, "requests"): sum(each.wait_s > 1 for each in requests),
            (WITHOUT_WRITE, "reads"): sum(not each.includes_after for each in requests),
            **{(name, "results"): count for name, count in self.results.items()},
            (WRITE_WAIT, "s"): max(each.wait_s for each in self.writes),
            (READ_WAIT, "s"): max(each.wait_s for each in requests if each.request.kind != WRITE),
            (P99_BEFORE, "ms"): _p99_ms(each.wait_s for each in before),
            (P99_AFTER, "ms"): _p99_ms(each.wait_s for each in after),
            (SEND_DELAY, "ms"): _p99_ms(each.sent_s - each.request.planned_s for each in own),
        }

    def timeline(self) -> dict[str, Any]:
        return {
            "victim": self.victim,
            "died_s": round(self.died_s, 3),
            "restarted_s": round(self.restarted_s, 3),
            "longest_wait_s": round(max(each.wait_s for each in self.requests), 4),
            "servers": {home: _buckets(outcomes) for home, outcomes in self.outcomes.items()},
        }


def _by_home(players: range) -> dict[str, range]:
    return {home: players[index :: len(PEERS)] for index, home in enumerate(PEERS)}


def _p99_ms(waits_s: Iterable[float]) -> float:
    return percentile_ms(sorted(waits_s) or [nan], 0.99)


def _buckets(outcomes: Iterable[Outcome]) -> list[dict[str, float]]:
    """Count requests when they end (writes by region), and note waits when they begin."""
    buckets = defaultdict[int, dict[str, float]](lambda: defaultdict(int))
    for each in outcomes:
        ended = buckets[int(each.ended_s / BUCKET_S)]
        ended["failed" if each.error else each.region or "reads"] += 1
        began = buckets[int(each.request.planned_s / BUCKET_S)]
        key = "write_wait_s" if each.request.kind == WRITE else "read_wait_s"
        began[key] = max(began[key], round(each.wait_s, 4))
    return [{"at_s": index * BUCKET_S, **buckets[index]} for index in sorted(buckets)]


@dataclass(slots=True)
class _Run:
    ring: ProductionRing
    processes: dict[str, Clients]
    ready_files: dict[str, Path]
    window_ids: set[str] = field(default_factory=set)

    async def populate(self, players: range) -> None:
        """Give each player a first score in its home region, and wait until both rank them."""
        homes = _by_home(players)
        await asyncio.gather(*map(self._populate_home, homes, homes.values()))
        await self.settle()

    async def _populate_home(self, home: str, players: range) -> None:
        async with self.ring.operator(home) as client:
            for first in range(0, len(players), FILL_BATCH):
                batch = players[first : first + FILL_BATCH]
                await client.write(*(Entry(BOARD, member(n), add=first_score(n)) for n in batch))

    async def settle(self) -> None:
        """Wait until each region ranks what the other one has."""
        await self.ring.until_healthy()
        for region, peer in PEERS.items():
            async with self.ring.operator(region) as writer, self.ring.operator(peer) as reader:
                written = await writer.add(BOARD, "marker")
                self.window_ids.update(written.score)
                for _ in range(30):
                    if (await reader.top(BOARD, after=written.position)).includes_after:
                        break
                    await asyncio.sleep(1)
                else:
                    raise LoadError(f"{peer} did not catch up with {region}")

    async def scores(self, region: str, window: str, requests: Iterable[Request]) -> Counter[str]:
        """Read the writers' ranked scores. A run across midnight sums both days or weeks."""
        names = sorted({member(each.player) for each in requests if each.kind == WRITE})
        scores = Counter[str]()
        async with self.ring.operator(region) as client:
            for window_id in (each for each in self.window_ids if each.startswith(window)):
                for first in range(0, len(names), BATCH):
                    page = await client.among(BOARD, names[first : first + BATCH], window=window_id)
                    scores.update({row.member: row.score for row in page})
        return scores

    def _server(self, home: str, requests: Sequence[Request], began_s: float) -> GameServer:
        ring, ready = self.ring, self.ready_files[home]
        regions = {ring.urls[region]: region for region in (home, PEERS[home])}
        return GameServer(regions, ring.token("game"), ring.ca_file, requests, began_s, ready)

    async def play(self, home: str, requests: Sequence[Request], began_s: float) -> list[Outcome]:
        server = self._server(home, requests, began_s)
        return await self.processes[home].run(GameServer.play, server)

    async def capacity(
        self, home: str, players: range, peer_rate: float, unit_s: float
    ) -> Capacity:
        """Measure one game server while the other sends `peer_rate` results per second."""

        def requests(rate: float, seconds: float) -> list[Request]:
            planned = plan(Random(1), players, rate, seconds, Counter())
            return [each._replace(amount=1) for each in planned]  # the oracle ignores these players

        own_requests = requests(CAPACITY_RESULTS, 1)
        peer_requests = requests(peer_rate, (WARM + CAPACITY_TIME) * unit_s)
        measure = partial(
            GameServer.measure_capacity, warm_up_s=WARM * unit_s, seconds=CAPACITY_TIME * unit_s
        )
        began_s = time.monotonic()
        capacity, _ = await asyncio.gather(
            self.processes[home].run(measure, self._server(home, own_requests, began_s)),
            self.play(PEERS[home], peer_requests, began_s),
        )
        if not capacity.results_per_s:
            raise LoadError(f"no write to {home} succeeded while its capacity was measured")
        return capacity

    async def death(self, victim: str, plans: dict[str, list[Request]], unit_s: float) -> _Death:
        ring, began_s, playing = self.ring, time.monotonic() + LEAD_S, {}
        self.ready_files[victim].unlink(missing_ok=True)
        async with asyncio.TaskGroup() as tasks:
            for home in PEERS:
                playing[home] = tasks.create_task(self.play(home, plans[home], began_s))
            await asyncio.sleep(began_s + DEATH * unit_s - time.monotonic())
            while not (self.ready_files[victim].exists() or playing[victim].done()):
                await asyncio.wait([playing[victim]], timeout=0.01)
            frozen = ring.freeze(victim)
            died_s = time.monotonic() - began_s
            await asyncio.sleep((RESTART - DEATH) * unit_s)
            early = {each for home in PEERS for each in plans[home] if each.planned_s < died_s}
            surviving = await self.scores(PEERS[victim], WINDOWS[0], early)
            states = {each.status() for each in frozen if each.is_running()}
            restarted_s = time.monotonic() - began_s
            ring.kill(victim)
            ring.start(victim)
        death = _Death(victim, died_s, restarted_s, {k: v.result() for k, v in playing.items()})
        acknowledged = [each for each in death.writes if each.ended_s < restarted_s]
        sent_s = [each.sent_s for each in acknowledged if each.region == victim]
        if states - {psutil.STATUS_ZOMBIE} != {psutil.STATUS_STOPPED}:
            raise LoadError(f"{victim} was not frozen: its processes were {sorted(states)}")
        if not sent_s or max(sent_s) > died_s:
            raise LoadError(f"{victim} must acknowledge writes before its death, and none after")
        missing, _ = audit((each for each in acknowledged if each.request in early), [surviving])
        death.results[MISSING] = len(missing)
        return death


async def failover_busy(rig: Rig, victims: Sequence[str] = VICTIMS) -> AsyncIterator[Figure]:
    """Like `failover`, but the game server that loses its region is at 70% of its capacity."""
    async for figure in failover(rig, victims, is_busy=True):
        yield replace(figure, name=figure.name.replace("failover:", "failover-busy:"))


async def failover(
    rig: Rig, victims: Sequence[str] = VICTIMS, *, is_busy: bool = False
) -> AsyncIterator[Figure]:
    """Yield figures with one value per death, and save the timelines in `scale.data_dir`."""
    rate, round_s = rig.scale.rate or RATE, END * rig.scale.seconds
    # A player's amounts grow exponentially, so each must have few results.
    players = max(min(PLAYERS, rig.scale.mix_population), int(rate * round_s * len(victims)))
    homes = _by_home(range(players))
    usual_rate = victim_rate = rate / len(PEERS)
    ring, random, played = ProductionRing(rig.folder, [*PEERS]), Random(1), Counter[int]()
    deaths, reported = list[_Death](), set[Request]()
    processes = {home: rig.clients() for home in PEERS}
    run = _Run(ring, processes, {home: rig.folder / f"{home}.ready" for home in PEERS})
    for region in PEERS:
        rig.callback(ring.kill, region)
        ring.start(region)
        await run.play(region, (), 0)  # starts the process
    await ring.until_healthy()
    for region in PEERS:
        async with ring.operator(region) as client:
            await client.define(BOARD, rule="sum", windows=WINDOWS)
    await run.settle()
    await run.populate(range(players))
    if is_busy:
        reserved = int(CAPACITY_PLAYERS * players)
        capacity = await run.capacity(victims[0], range(reserved), usual_rate, rig.scale.seconds)
        note = f"it then uses {capacity.cores:.0%} of a core"
        yield Figure(CAPACITY, "results/s", (capacity.results_per_s,), note=note)
        victim_rate = BUSY_SHARE * capacity.results_per_s
        results = int((victim_rate + usual_rate) * round_s * len(victims))
        extra_players = range(players, max(players, reserved + results))
        await run.populate(extra_players)
        players += len(extra_players)
        homes = _by_home(range(reserved, players))
    for victim in victims:
        rates = {victim: victim_rate, PEERS[victim]: usual_rate}
        plans = {
            home: [*plan(random, own, rates[home], round_s, played)] for home, own in homes.items()
        }
        deaths.append(await run.death(victim, plans, rig.scale.seconds))
        await run.settle()
        # A death can also lose the results of earlier rounds.
        writes = [each for death in deaths for each in death.writes]
        requests = [each.request for each in writes]
        copies = (run.scores(home, window, requests) for home in PEERS for window in WINDOWS)
        lost, doubled = audit(writes, await asyncio.gather(*copies))
        deaths[-1].results |= {LOST: len(lost - reported), DOUBLED: len(doubled - reported)}
        reported |= lost | doubled
    document = {"format": FORMAT, "bucket_s": BUCKET_S, "deaths": [*map(_Death.timeline, deaths)]}
    rig.scale.data_dir.mkdir(parents=True, exist_ok=True)
    file_name = "failover-busy.json" if is_busy else "failover.json"
    (rig.scale.data_dir / file_name).write_text(json.dumps(document))
    errors = Counter(each.error for death in deaths for each in death.requests if each.error)
    load = f"{victim_rate:.0f} and {usual_rate:.0f}" if is_busy else rate
    notes = NOTES | {
        SENT: f"{players:,} players; {load} results per second for {round_s:g} s per death",
        FAILED: "; ".join(f"{error} ({count} in total)" for error, count in errors.most_common()),
    }
    rounds = [death.values(rig.scale.seconds) for death in deaths]
    for name, unit in rounds[0]:
        values = tuple(each[name, unit] for each in rounds)
        yield Figure(name, unit, values, note=notes.get(name, ""))
