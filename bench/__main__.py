"""`python -m bench` runs the measurements, and prints them beside their aims."""

from __future__ import annotations

import argparse
import asyncio
import json
import sys
import tempfile
from collections.abc import Awaitable, Callable
from dataclasses import replace
from pathlib import Path

import uvloop
from aiohttp import ClientError
from rich.console import Console

from bench import writes
from bench.catch_up import catch_up
from bench.closing import closing
from bench.erasures import erasures
from bench.expiry import expiry, maintenance
from bench.faults import faults
from bench.figures import Figure, show
from bench.fingerprints import fingerprints
from bench.footprint import footprint
from bench.imports import imports
from bench.keys import keys
from bench.large_board import large_board
from bench.links import links
from bench.load import LoadError
from bench.match import match
from bench.merges import merges
from bench.outage import outage
from bench.ranks import ranks
from bench.reads import reads
from bench.refill import refill
from bench.replication import peer, regions
from bench.scale import scale as shards
from bench.windows import windows
from bench.world import DAILY, FULL, QUICK, Scale, World, world
from cluster.local_ring.ring import RingError
from cluster.processes import log_warnings_only

# In this order: the large board is filled first, and refilled last.
ON_ONE_AGENT: dict[str, Callable[[World], Awaitable[list[Figure]]]] = {
    "singles": writes.singles,
    "hot": writes.hot_batches,
    "new": writes.new_members,
    "keys": keys,
    "windows": windows,
    "fill": writes.fill,
    "random": writes.random_members,
    "ranks": ranks,
    "refill": refill,
}
INCREMENTAL = {
    each.__name__: each
    for each in (match, expiry, maintenance, erasures, peer, regions, footprint, imports)
} | {"catch-up": catch_up, "outage": outage}
GROUPS = (
    *INCREMENTAL,
    "scale",
    *ON_ONE_AGENT,
    "reads",
    "closing",
    "merges",
    "fingerprints",
    "links",
    "faults",
)
DAILY_GROUPS = ("match", "expiry", "peer")
NEED_FILL = {"random", "ranks", "refill"}


async def run(
    folder: Path, scale: Scale, groups: set[str], console: Console, figures: list[Figure]
) -> None:
    """Run the chosen groups of measurements, and add each one's figures."""
    for name, scenario in INCREMENTAL.items():
        if name in groups:
            console.print(f"measuring {name} ...")
            async for figure in scenario(folder / name, scale):
                console.print(f"  {figure.name}: {figure.middle:,.1f} {figure.unit}")
                figures.append(figure)
    if "scale" in groups:
        console.print("measuring scale ...")
        figures += await shards(folder / "scale", scale)
    if groups & NEED_FILL:
        groups = groups | {"fill"}
    if groups & set(ON_ONE_AGENT):
        async with world(folder, scale) as made:
            for name, measure in ON_ONE_AGENT.items():
                if name in groups:
                    console.print(f"measuring {name} ...")
                    figures += await measure(made)
    if "ranks" in groups:
        console.print("measuring a large board ...")
        figures += await large_board(folder / "large-board", scale)
    for standalone in (reads, closing, faults, links):
        if (name := standalone.__name__) in groups:
            console.print(f"measuring {name} ...")
            figures += await standalone(folder / name, scale)
    for blocking in (merges, fingerprints):
        if (name := blocking.__name__) in groups:
            console.print(f"measuring {name} ...")
            figures += await asyncio.to_thread(blocking, folder / name, scale)


def main() -> int:
    """Run the command; the exit code says only whether it ran."""
    log_warnings_only()
    parser = argparse.ArgumentParser(prog="python -m bench", description=__doc__)
    parser.add_argument(
        "--quick", action="store_true", help="fewer, shorter rounds; 100,000 members"
    )
    parser.add_argument(
        "--daily", action="store_true", help="match, expiry and peer in about two minutes"
    )
    parser.add_argument("--players", type=int, help="number of members; default 1,000,000")
    parser.add_argument("--seconds", type=float, help="time unit of all rounds; default 2")
    parser.add_argument(
        "--compare-with",
        type=Path,
        metavar="CHECKOUT",
        help="peer, reads, catch-up: also measure this version",
    )
    parser.add_argument(
        "--backlog", type=int, metavar="RESULTS", help="catch-up: one backlog, this version alone"
    )
    parser.add_argument("--json", action="store_true", help="print JSON; progress to stderr")
    parser.add_argument(
        "groups", nargs="*", metavar="GROUP", help=f"only these: {', '.join(GROUPS)}"
    )
    options = parser.parse_args()
    unknown = set(options.groups) - set(GROUPS)
    if unknown:
        parser.error(f"unknown: {', '.join(sorted(unknown))}; known: {', '.join(GROUPS)}")
    preset = DAILY if options.daily else QUICK if options.quick else FULL
    scale = replace(
        preset,
        population=preset.population if options.players is None else options.players,
        seconds=preset.seconds if options.seconds is None else options.seconds,
        compare_with=options.compare_with,
        backlog=options.backlog,
    )
    if scale.backlog is not None and scale.backlog < 1000:
        parser.error("--backlog must be at least 1000")
    if scale.population < 100 or not scale.seconds > 0:
        parser.error("--players must be at least 100, and --seconds positive")
    if scale.compare_with and not (scale.compare_with / "agent").is_dir():
        parser.error(f"--compare-with: {scale.compare_with} is not a Tallyring checkout")
    console = Console(stderr=options.json)
    groups = set(options.groups) or set(DAILY_GROUPS if options.daily else GROUPS)
    figures: list[Figure] = []
    failed = ""
    try:
        with (
            tempfile.TemporaryDirectory(prefix="tallyring-bench-") as folder,
            asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner,
        ):
            runner.run(run(Path(folder), scale, groups, console, figures))
    except (RingError, LoadError, ClientError) as error:  # what was measured until then is shown
        failed = f"error: {error}\n"
    if options.json:
        print(json.dumps([figure.document() for figure in figures]))
    else:
        show(figures, console)
    sys.stderr.write(failed)
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
