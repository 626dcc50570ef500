"""The `design-load` group, whose parts run one after another."""

from __future__ import annotations

from collections.abc import AsyncIterator

from bench.design_load.maintenance import maintenance
from bench.design_load.reads import countries, reads, shard_counts
from bench.design_load.receiver import receiver
from bench.design_load.shard import shard
from bench.figures import Figure
from bench.rig import Rig, figures_of

PARTS = {
    "reads": reads,
    "shard-counts": shard_counts,
    "countries": countries,
    "shard": shard,
    "receiver": receiver,
    "maintenance": maintenance,
}


async def design_load(rig: Rig) -> AsyncIterator[Figure]:
    """Run the chosen parts, or all of them."""
    for name in rig.scale.parts or PARTS:
        async for figure in figures_of(PARTS[name], rig.part(name)):
            yield figure
