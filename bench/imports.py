"""Measures `tallyring board import` against batched writes of as many new members."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

from bench import requests
from bench.commands import measure
from bench.figures import Aim, Figure
from bench.load import Clients, Load, LoadError
from bench.rig import Rig
from bench.workload import AGENT, drain
from cluster.expected import BoardSpec
from cluster.local_ring.agent import LocalAgent
from cluster.local_ring.ring import LocalRing

NEW = BoardSpec("new", "sum", ties="member")
BATCH, BATCH_CONNECTIONS = 100, 16
BASELINE = "batches of 100"
WRITE_S_MAX = 3_600.0


async def imports(rig: Rig) -> AsyncIterator[Figure]:
    """Time both on an empty agent, until every member is in Redis."""
    rows = rig.scale.population
    async with LocalRing((AGENT,), folder=rig.folder / "writes") as ring:
        await ring.define([NEW])
        write_s = await _write(ring[AGENT], rows) + await drain(ring[AGENT], board=NEW.name)
    source = rig.folder / "scores.csv"
    with source.open("w") as file:
        file.write("member,score\n")
        file.writelines(f"n{requests.placed_at(n, rows):010},{n}\n" for n in range(rows))
    async with LocalRing((AGENT,), folder=rig.folder / "import") as ring:
        await ring.define([NEW])
        import_s, peak_mib = await _import(ring[AGENT], source, rows)
        import_s += await drain(ring[AGENT], board=NEW.name)
    name, baseline = f"import of {rows:,} unsorted CSV rows", (rows / write_s,)
    yield Figure(name, "rows/s", (rows / import_s,), Aim(0.5), {BASELINE: baseline}, BASELINE)
    yield Figure("peak memory of the import command", "MiB", (peak_mib,), Aim(200, at_least=False))


async def _write(agent: LocalAgent, rows: int) -> float:
    arguments = (NEW.name, BATCH, rows // BATCH)
    load = Load(requests.new_batches, arguments, BATCH_CONNECTIONS, again=False)
    with Clients() as clients:
        driven = await clients.drive(load.at(agent.port, WRITE_S_MAX))
    return rows / (driven.per_s * BATCH)


async def _import(agent: LocalAgent, source: Path, rows: int) -> tuple[float, float]:
    run = await measure("board", "import", NEW.name, str(source), "--url", agent.url)
    if run.output["imported"] != rows:
        raise LoadError(f"the import failed: {run.output}")
    return run.seconds, run.peak_mib
