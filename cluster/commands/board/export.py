"""`tallyring board export` writes a window's standings to a file."""

from __future__ import annotations

from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING

import click

from cluster.commands.common.api import Api, api_options, is_range
from cluster.commands.common.display_names import profiles_option
from cluster.commands.common.export_file import output_option, replacing
from cluster.commands.common.ranges import range_options, selected_window
from cluster.commands.common.score_cells import CLAMPED_NOTE
from cluster.commands.common.terminal import CommandError, plural, progress_bar, safe

if TYPE_CHECKING:
    from cluster.commands.transfer.exporting import Exported
    from cluster.commands.transfer.past_export import PastExported


@click.command("export", epilog="Example: tallyring board export xp --output xp.csv")
@click.argument("board")
@output_option
@click.option(
    "--window",
    help="Window ID, name or previous:NAME. Default: all, or else the board's first window; with"
    " --final, its first window that is certified.",
)
@range_options
@click.option(
    "--past",
    is_flag=True,
    help="Export every retained period of a repeating window as dated rows, for 'board import"
    " --past'. --window names that window, such as week. Default: the board's shortest one, but"
    " not hour if the next one is kept longer.",
)
@click.option(
    "--keep-guests",
    is_flag=True,
    help="With --past: leave the rows of merged guests under their own IDs. Default: export them"
    " under their users, which needs an admin token.",
)
@click.option("--final", is_flag=True, help="Export the window's certified final standings.")
@click.option(
    "--generation",
    type=click.IntRange(0),
    help="Board generation, to export what a reset or a retirement left. Default: the latest.",
)
@click.option("--version", type=click.IntRange(0), help="With --final: version of the standings.")
@profiles_option
@api_options
def export_board(  # noqa: PLR0913, PLR0917 -- one per option
    api: Api,
    board: str,
    output: Path,
    window: str | None,
    first: str | None,
    last: str | None,
    past: bool,
    keep_guests: bool,
    final: bool,
    profiles: str | None,
    **query: int | None,
) -> None:
    """Export a window of BOARD as CSV or JSON Lines, with its groups and bands.

    A window that receives writes is not a snapshot, but every member that existed before the
    export appears once. Exits with 1 if members are missing, which happens only while a shard
    is down.

    A retired board can be exported until it is deleted. Its scores, like those of an earlier
    generation, are exported without their groups.
    """
    from cluster.commands.finals.export import ExportError
    from cluster.commands.transfer.exporting import default_window, export_final, export_live
    from cluster.commands.transfer.past_export import export_past

    if not final and query["version"] is not None:
        raise click.UsageError("--version requires --final")
    if past and (final or profiles):
        raise click.UsageError("--past cannot be combined with --final or --profiles")
    if keep_guests and not past:
        raise click.UsageError("--keep-guests requires --past")
    window = selected_window(api, board, window, first, last)
    if is_range(window) and (past or final):
        raise click.UsageError("a range cannot be combined with --past or --final")
    if past:
        with replacing(output) as draft, progress_bar() as progress:
            days = export_past(
                api,
                board,
                window,
                draft,
                progress,
                generation=query["generation"],
                keep_guests=keep_guests,
            )
        api.show(asdict(days), lambda: _past_report(days, output))
        return
    window = window or default_window(api, board, final=final)
    try:
        with replacing(output) as draft, progress_bar() as progress:
            if final:
                summary = export_final(api, board, window, draft, query, profiles)
            else:
                summary = export_live(
                    api, board, window, draft, progress, profiles, generation=query["generation"]
                )
    except ExportError as error:
        raise CommandError(f"the downloaded standings are invalid: {safe(str(error))}") from None
    if summary.missing:
        raise CommandError(
            f"{output} lacks {plural(summary.missing, 'member')} that moved during the export",
            "export again, pause the writers, or use --final after the window closes",
        )
    api.show(asdict(summary), lambda: _report(summary, output))


def _past_report(summary: PastExported, output: Path) -> str:
    rows, windows = plural(summary.rows, "row"), plural(summary.windows, "window")
    span = f" ({summary.first} to {summary.last})" if summary.windows > 1 else ""
    return f"{summary.board} {summary.window}: {rows} of {windows}{span} written to {output}"


def _report(summary: Exported, output: Path) -> str:
    lines = [f"{summary.board} {summary.window}: {plural(summary.rows, 'row')} written to {output}"]
    if summary.erased:
        lines.append(f"{plural(summary.erased, 'erased member')} omitted")
    if summary.clamped:
        lines.append(f"{plural(summary.clamped, 'score')} {CLAMPED_NOTE}")
    if summary.moved:
        lines.append("ranks changed during the export; each row shows its values when it was read")
    return "\n".join(lines)
