"""The options of `tallyring import`, and what it prints."""

from __future__ import annotations

import json
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from cluster.commands.common.api import Api, api_options
from cluster.commands.common.terminal import (
    Table,
    file_errors,
    plural,
    progress_bar,
    safe,
    say,
    show_table,
)

if TYPE_CHECKING:
    from cluster.commands.operations.cell_import import Comparison, Difference


class _Command(click.Command):
    """Points to `board import`, which is what most people who type `import` want."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the arguments, and explain the command if `--quarantine` is missing."""
        has_file = any(argument.startswith("--quarantine") for argument in args)
        try:
            return super().parse_args(ctx, args)
        except click.UsageError:
            if has_file:
                raise
            ctx.fail(
                "To import scores, run 'tallyring board import BOARD FILE'.\n"
                "This command recovers a removed agent's database, and requires '--quarantine'."
            )


@click.command(
    "import",
    cls=_Command,
    short_help="Import unreplicated data from a removed agent.",
    epilog="Example: tallyring import --quarantine old.db --dry-run",
)
@click.option(
    "--quarantine",
    "file",
    required=True,
    type=click.Path(path_type=Path, exists=True, dir_okay=False),
    help="A removed agent's tallyring.db, or a backup of it.",
)
@click.option("--dry-run", is_flag=True, help="List the differences without importing them.")
@click.option(
    "--show",
    default=20,
    show_default=True,
    type=click.IntRange(0),
    help="Maximum differences to list.",
)
@api_options
def import_cells(api: Api, file: Path, dry_run: bool, show: int) -> None:
    """Import data from a removed agent's database that the running agent does not have.

    The data is merged as if that agent had replicated it, so repeating an import is safe.

    To load scores from a file or from Redis, use 'tallyring board import'.
    """
    from agent.shards import shard_in
    from cluster.commands.operations.cell_import import compare

    def send(body: dict[str, Any]) -> dict[str, Any]:
        return api.send("POST", "/v1/ring/import", body, {"shard": shard_in(body["ring"])})

    with file_errors(), progress_bar() as report:
        comparison = compare(
            file, send, dry_run=dry_run, shown_max=show, report_progress=partial(report, "compare")
        )
    if api.as_json:
        click.echo(json.dumps({**comparison.document(), "dry_run": dry_run}, ensure_ascii=False))
        return
    if comparison.differences:
        show_table(_differences(comparison.differences))
        if comparison.greater > len(comparison.differences):
            click.echo(f"and {comparison.greater - len(comparison.differences):,} more")
    for line in _summary(comparison, dry_run):
        say(line)


def _summary(comparison: Comparison, dry_run: bool) -> Iterator[str]:
    for board in sorted(comparison.boards):
        added = f", {comparison.added[board]:+,}" if board in comparison.added else ""
        yield f"board {board}: {plural(comparison.boards[board], 'cell')}{added}"
    source = comparison.source
    yield (
        (
            f"{plural(comparison.compared, 'cell')} of agent {source.agent} compared,"
            f" {comparison.greater:,} new or greater in the file,"
        )
        + (" nothing changed (--dry-run)" if dry_run else f" {comparison.changed:,} imported")
    )
    if comparison.damaged:
        yield f"{plural(comparison.damaged, 'cell')} skipped: corrupt in the file"


def _differences(differences: list[Difference]) -> Table:
    made = Table("board", "window", "member", "cell", ">file", ">agent", ">difference")
    for each in differences:
        made.add_row(
            each.board,
            safe(each.window),
            safe(each.member),
            safe(each.cell),
            str(each.there),
            "" if each.here is None else str(each.here),
            "" if each.difference is None else f"{each.difference:+}",
        )
    return made
