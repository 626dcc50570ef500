"""Measures an agent while idempotency keys accumulate for an unreachable region.

Three regions on delayed links share a manual clock. Each round moves it past the keys' retention,
and the first region then accepts `agent.facts_max` keyed results. A rejected write fails the run.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any

import aiohttp

from agent.boards.windows.record_buckets import keys_space
from agent.boards.windows.series import RECORD_BUCKET_MS
from agent.crdt import idempotency_record
from agent.crdt.cell import Row, row_of
from agent.crdt.idempotency_record import IdempotencyRecord
from agent.crdt.slot import Kind, slot_of_key
from agent.entry import rfc3339
from agent.store.lock import DATABASE
from bench import workload
from bench.delayed_ring import REGIONS, delay_links
from bench.figures import Aim, Figure
from bench.filling import fill, state_in
from bench.load import LoadError
from bench.rig import Rig
from cluster.local_ring.ring import LocalRing

MEASURED, HEALTHY, ABSENT = REGIONS
DEFINITION = {"rule": "sum", "grow_only": True}
START_MS, ROUND_MS = 1_800_000_000_000, 2 * 3_600_000
WARM_UP_ROUNDS, WAITING_ROUNDS = 2, 10
STORED_TIMES = 100  # of `facts_max`: too many keys to send through the API in a benchmark
STORED_BUCKETS = 288  # three days
PLAYERS, BATCH = 1_000, 500
NONE_WAITING = "none waiting"
MEMORY_AIM = Aim(1.2, at_least=False)


async def outage(rig: Rig) -> AsyncIterator[Figure]:
    """Measure memory and restarts with and without waiting keys, and the recovery."""
    facts_max = max(BATCH, rig.scale.population // 50 // BATCH * BATCH)
    settings: dict[str, dict[str, Any]] = {
        "agent": {"clock": "manual", "facts_max": facts_max},
        "ring": {"shards": 1},
    }
    async with (
        LocalRing(REGIONS, folder=rig.folder, links=True, settings=settings) as ring,
        aiohttp.ClientSession() as session,
    ):
        run = _Run(ring, session, facts_max)
        await run.prepare()
        idle_s, idle_mib = await run.restart()
        for _ in range(WARM_UP_ROUNDS):
            await run.play(waiting=0)
        baseline_mib = await run.play(waiting=0)
        ring.cut_off(ABSENT)
        for number in range(1, WAITING_ROUNDS):
            await run.play(waiting=number * facts_max)
        peak_mib = await run.play(waiting=WAITING_ROUNDS * facts_max)
        yield Figure(
            f"peak main process memory with {WAITING_ROUNDS} times facts_max keys waiting",
            "MiB",
            (peak_mib,),
            MEMORY_AIM,
            {NONE_WAITING: (baseline_mib,)},
            NONE_WAITING,
            f"while accepting facts_max = {facts_max:,} keys",
        )
        yield Figure("from healing until no key waits", "s", (await run.heal(),))
        stored = STORED_TIMES * facts_max
        start_s, start_mib = await run.restart(stored)
        for name, unit, value, baseline in (
            ("start time", "s", start_s, idle_s),
            ("main process memory after a start", "MiB", start_mib, idle_mib),
        ):
            beside: dict[str, tuple[float, ...]] = {NONE_WAITING: (baseline,)}
            note = "peers are stopped; with none waiting they run, and a start contacts them"
            yield Figure(
                f"{name} with {stored:,} keys waiting", unit, (value,), beside=beside, note=note
            )


@dataclass(slots=True)
class _Run:
    """The ring, its clock, and the totals of everything that was written."""

    ring: LocalRing
    session: aiohttp.ClientSession
    facts_max: int
    _now_ms: int = START_MS
    _totals: Counter[str] = field(default_factory=Counter)
    _random: Random = field(default_factory=lambda: Random(1))

    async def prepare(self) -> None:
        """Delay the links and define the board."""
        delay_links(self.ring)
        await self._advance(0)
        await workload.define(self.ring[MEASURED], workload.BOARD, DEFINITION)
        await workload.drain(*self.ring.agents.values())

    async def play(self, waiting: int) -> float:
        """Play one round with this many expired keys stored; returns the peak memory in MiB."""
        reachable = (MEASURED, HEALTHY) if waiting else REGIONS
        await self._advance(ROUND_MS)
        await self._until_stored(waiting, *reachable)
        with ExitStack() as stack:
            monitor = workload.Monitor.start(stack, self.ring[MEASURED])
            for number in range(self.facts_max // BATCH):
                entries = [self._result() for _ in range(BATCH)]
                await self._write(MEASURED, entries)
                if waiting and not number:  # a retry across the partition
                    await self._write(ABSENT, entries)
            await self._until_stored(waiting + self.facts_max, *reachable)
            await workload.flushed(monitor.agent)
        return monitor.peak_bytes / workload.MIB

    async def heal(self) -> float:
        """Heal the links and check all totals; returns the seconds until every key is deleted."""
        await self._advance(ROUND_MS)
        began = time.monotonic()
        self.ring.heal()
        await self._until_stored(0, *REGIONS)
        seconds = time.monotonic() - began
        await workload.drain(*self.ring.agents.values())
        for name, agent in self.ring.agents.items():
            page = await workload.call(
                f"{agent.url}/v1/boards/{workload.BOARD}/entries?limit={PLAYERS}"
            )
            if {each["member"]: each["score"] for each in page["entries"]} != self._totals:
                raise LoadError(f"totals are wrong in {name} after the outage")
        return seconds

    async def restart(self, stored: int = 0) -> tuple[float, float]:
        """Restart the measured agent; returns the seconds until it is ready, and its MiB then.

        Args:
            stored: expired keys to add to its file. Its peers are stopped then, so the keys wait.
        """
        agent, first_ms = self.ring[MEASURED], self._now_ms
        if stored:
            await asyncio.gather(self.ring.stop(HEALTHY), self.ring.stop(ABSENT))
            await self._advance(STORED_BUCKETS * RECORD_BUCKET_MS + ROUND_MS)
        await self.ring.stop(MEASURED)
        if stored:
            database = agent.data_dir / DATABASE
            await asyncio.to_thread(fill, database, _records(database, stored, first_ms))
        began = time.monotonic()
        await self.ring.start(MEASURED, workload.START_S)
        seconds = time.monotonic() - began
        await self._write(MEASURED, [self._result()])
        await self._until_stored(stored + 1, MEASURED)
        return seconds, agent.resident_bytes / workload.MIB

    def _result(self) -> dict[str, Any]:
        member, amount = f"player-{self._random.randrange(PLAYERS)}", self._random.randrange(1, 999)
        self._totals[member] += amount
        key = self._random.randbytes(8).hex()
        return {"member": member, "add": amount, "key": key, "at": self._now_ms}

    async def _write(self, name: str, entries: list[dict[str, Any]]) -> None:
        url = f"{self.ring[name].url}/v1/boards/{workload.BOARD}/entries"
        async with self.session.post(url, json={"entries": entries}) as response:
            if response.status != 200:
                raise LoadError(f"{name} rejected a write: {await response.text()}")

    async def _advance(self, ms: int) -> None:
        self._now_ms += ms
        for agent in self.ring.agents.values():
            if agent.process is not None:
                await workload.call(f"{agent.url}/v1/clock", "POST", {"now": rfc3339(self._now_ms)})

    async def _until_stored(self, keys: int, *names: str) -> None:
        async with asyncio.timeout(workload.START_S):
            for name in names:
                while await workload.metric(self.ring[name], "tallyring_facts") != keys:  # noqa: ASYNC110
                    await asyncio.sleep(workload.POLL_S)


def _records(database: Path, keys: int, first_ms: int) -> Iterator[Row]:
    """Records without effects, spread over STORED_BUCKETS buckets."""
    state = state_in(database)
    inc, seq = state.inc, state.seq + 1
    for bucket in range(STORED_BUCKETS):
        at_ms = first_ms + bucket * RECORD_BUCKET_MS
        space = keys_space(workload.BOARD, at_ms, 0)
        value = idempotency_record.pack(IdempotencyRecord(state.hlc, at_ms, bytes(8), 0, ()))
        for number in range(bucket, keys, STORED_BUCKETS):
            slot = slot_of_key(Kind.RECORD, b"%016d" % number, inc)
            yield row_of((space, b"player-%d" % (number % PLAYERS), slot, *value, inc, seq))
