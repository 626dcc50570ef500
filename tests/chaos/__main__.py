"""`make chaos` injects faults into a ring of real agents, and checks every total."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from tests.chaos.console import run_chaos
from tests.chaos.run import NAMES


@click.command(epilog='Example: make chaos ARGS="--seconds 30 --seed 7"')
@click.option("--seed", type=int, help="Seed for the fault schedule. Default: random.")
@click.option(
    "--seconds",
    default=60.0,
    show_default=True,
    type=click.FloatRange(5),
    help="Duration of fault injection.",
)
@click.option(
    "--regions",
    default=3,
    show_default=True,
    type=click.IntRange(2, len(NAMES)),
    help="Number of regions.",
)
@click.option(
    "--shards",
    default="2",
    show_default=True,
    type=click.Choice(["1", "2", "4", "8"]),
    help="Number of shards per region.",
)
@click.option(
    "--machines",
    default="1",
    show_default=True,
    type=click.Choice(["1", "2", "4"]),
    help="Number of machines per region, which divide its shards.",
)
@click.option("--faults", "chosen", help="Comma-separated faults to inject. Default: all.")
@click.option(
    "--backups", is_flag=True, help="Make continuous backups, and check what they restore."
)
@click.option(
    "--keep",
    "folder",
    type=click.Path(path_type=Path, file_okay=False),
    help="Keep the agents' files and logs in this empty folder. Default: a temporary folder,"
    " which is kept only if the run fails.",
)
@click.option(
    "--json", "as_json", is_flag=True, help="Print JSON, with progress on standard error."
)
def chaos(shards: str, machines: str, **options: Any) -> None:
    """Inject faults into a local ring under continuous writes, then verify every total.

    Exits with 0 only if no acknowledged write was lost or counted twice, all final standings that
    were served were right, and every agent recovered. With three or more regions, a majority must
    also certify a window by deadline.
    """
    run_chaos(shards=int(shards), machines=int(machines), **options)


if __name__ == "__main__":
    chaos()
