"""Measures batched results with and without the archive, on two agents that take turns.

The agent that is not being measured is suspended. Uploads go to a folder on the same disk.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from statistics import fmean

from bench import workload
from bench.figures import Aim, Figure
from bench.rig import Rig
from bench.usage import suspended
from bench.workload import BATCH, Monitor, drive_until_ranked, match_results, pid_of

ROUNDS, TURN = 30, 2  # short turns, so that both agents meet the same disturbances
BASELINE = "without the archive"


async def archive(rig: Rig) -> AsyncIterator[Figure]:
    """Measure the throughput ratio, and the archive's size per result."""
    players, monitors = rig.scale.mix_population, list[Monitor]()
    clients = rig.clients()
    for name in ("on", "off"):
        (store := rig.folder / name / "store").mkdir(parents=True)
        backup = {"to": str(store), "every": "14d"}
        ring = await workload.start_ring(rig.at(name), (name,), settings={"backup": backup})
        ring.change(name, "archive", "enabled", name == "on")
        await workload.populate(ring, players, players)
        monitors.append(Monitor.start(rig, ring[name]))
    on, off = (monitor.agent for monitor in monitors)
    rates: dict[str, list[float]] = {"on": [], "off": []}
    archived = 0
    for number in range(ROUNDS):
        load = match_results(players, 1_000 * number)
        for agent, other in ((on, off), (off, on)):
            with suspended(pid_of(other)):
                driven = await drive_until_ranked(clients, agent, load, TURN * rig.scale.seconds)
            rates[agent.name].append(driven.per_s * BATCH)
            archived += driven.requests * BATCH * (agent is on)
    yield Figure(
        f"match results with the archive, {BATCH} per request, {players:,} players",
        "results/s",
        tuple(rates["on"]),
        Aim(0.9),
        {BASELINE: tuple(rates["off"])},
        BASELINE,
        f"{monitors[0].flushes} and {monitors[1].flushes} flushes;"
        f" ratio of means {fmean(rates['on']) / fmean(rates['off']):.2f}",
    )
    while await workload.metric(on, "tallyring_archive_spool_bytes"):  # noqa: ASYNC110
        await asyncio.sleep(1)
    size = sum(path.stat().st_size for path in (rig.folder / "on").rglob("*.jsonl.zst"))
    yield Figure("archive per result", "bytes", (size / archived,))
