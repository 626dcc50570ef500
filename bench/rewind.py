"""Measures `tallyring board rewind` after a bad entry for every member of a board."""

from __future__ import annotations

from collections.abc import AsyncIterator

from bench.commands import measure
from bench.figures import Aim, Figure
from bench.load import LoadError
from bench.rig import Rig
from bench.workload import AGENT, drain, write_all
from cluster.expected import BoardSpec
from cluster.local_ring.ring import LocalRing

BOARD = BoardSpec("xp", "sum", ties="member")
BATCH = 2_000
GOOD, BAD = 42, 1_000_000


async def rewind(rig: Rig) -> AsyncIterator[Figure]:
    """Time the rewind, from unpacking both backups until Redis has every score."""
    members = rig.scale.population
    async with LocalRing((AGENT,), folder=rig.folder / "ring") as ring:
        agent = ring[AGENT]
        await ring.define([BOARD])
        line = ["board", "rewind", BOARD.name, "--url", agent.url]
        for option, amount in (("--from", GOOD), ("--to", BAD)):
            entries = ({"member": f"p{number:010}", "add": amount} for number in range(members))
            await write_all(agent, BOARD.name, entries, BATCH)
            await drain(agent, board=BOARD.name)
            line += [option, str(rig.folder / f"{amount}.backup")]
            await measure("backup", line[-1], "--config", str(agent.config))
        run = await measure(*line)
        seconds = run.seconds + await drain(agent, board=BOARD.name)
        top = (await measure("top", BOARD.name, "--url", agent.url)).output["entries"][0]
    if (run.output["windows"][0]["counts"]["rewound"], top["score"]) != (members, GOOD):
        raise LoadError(f"the rewind is incomplete: {run.output}")
    yield Figure(f"rewind of {members:,} members", "s", (seconds,))
    peak_mib = (run.peak_mib,)
    yield Figure("peak memory of the rewind command", "MiB", peak_mib, Aim(200, at_least=False))
