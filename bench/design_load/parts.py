"""The `design-load` group, whose parts run one after another."""

from __future__ import annotations

from argparse import ArgumentTypeError
from collections.abc import AsyncIterator
from pathlib import Path

from bench.design_load.maintenance import maintenance
from bench.design_load.reads import countries, reads, shard_counts
from bench.design_load.receiver import receiver
from bench.design_load.shard import shard
from bench.figures import Figure
from bench.scale import Scale

PARTS = {
    "reads": reads,
    "shard-counts": shard_counts,
    "countries": countries,
    "shard": shard,
    "receiver": receiver,
    "maintenance": maintenance,
}


def parse_parts(text: str) -> list[str]:
    """Parse NAME,... into the names of parts."""
    names = text.split(",")
    if unknown := [name for name in names if name not in PARTS]:
        raise ArgumentTypeError(f"expected one of {', '.join(PARTS)}, got {unknown[0]!r}")
    return [*dict.fromkeys(names)]


async def design_load(folder: Path, scale: Scale) -> AsyncIterator[Figure]:
    """Run the chosen parts, or all of them."""
    for name in scale.parts or PARTS:
        async for figure in PARTS[name](folder / name, scale):
            yield figure
