"""`tallyring demo` replays real data in three regions, cuts a link, and checks every score."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from cluster.commands.common.table_options import (
    date_order_option,
    decimal_mark_option,
    reader_options,
)


@click.command(
    short_help="Replay real data through a network partition.",
    epilog="Example: tallyring demo --keep",
)
@click.option(
    "--all", "whole_year", is_flag=True, help="Replay all 336,776 departures instead of one in 12."
)
@click.option("--rows", type=click.IntRange(8), help="Replay only the first N rows.")
@click.option("--keep", is_flag=True, help="Keep the ring running afterwards, until Ctrl-C.")
@click.option(
    "--input",
    "input_file",
    type=click.Path(path_type=Path, exists=True, dir_okay=False, allow_dash=True),
    help="Replay a CSV or JSON file, or - for standard input, with the columns region, board,"
    " member, add or score, and optionally at and data.",
)
@click.option(
    "--boards",
    type=click.Path(path_type=Path, exists=True, dir_okay=False),
    help="JSON file of board definitions for --input.",
)
@decimal_mark_option
@date_order_option
@reader_options
@click.option(
    "--seed",
    default=1,
    show_default=True,
    help="Seed that selects the partitioned region and generates likes.",
)
@click.option(
    "--folder",
    type=click.Path(path_type=Path, file_okay=False),
    help="Keep the agents' files and logs here. Default: a temporary folder.",
)
@click.option(
    "--json",
    "as_json",
    is_flag=True,
    help="Print all measurements as JSON, with progress on standard error.",
)
def demo(
    whole_year: bool,
    rows: int | None,
    keep: bool,
    input_file: Path | None,
    boards: Path | None,
    seed: int,
    folder: Path | None,
    as_json: bool,
    **conventions: Any,
) -> None:
    """Replay real data in three regions through a network partition, then verify the scores.

    Exits with 0 only if every score and rank is correct in every region.
    """
    from cluster.commands.testing_and_repair.demo_run import run_demo

    run_demo(
        whole_year,
        rows,
        input_file,
        boards,
        seed,
        folder,
        keep=keep,
        as_json=as_json,
        **conventions,
    )
