"""`tallyring board rewind` removes what changed on a board between two backups."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from cluster.commands.common.api import Api, api_options
from cluster.commands.common.backup_env import credentials_option
from cluster.commands.common.terminal import dry_run_option, yes_option


def _check_suffix(_context: click.Context, _option: object, file: Path | None) -> Path | None:
    if file is not None and file.suffix.lower() not in (".csv", ".jsonl"):
        raise click.BadParameter("must end in .csv or .jsonl")
    return file


@click.command(
    short_help="Undo what changed between two backups.",
    epilog="Example: tallyring board rewind xp --from 2026-11-30T14:00:00Z --dry-run",
)
@click.argument("board")
@click.option(
    "--from", "start", required=True, metavar="BACKUP", help="Backup from before the bad entries."
)
@click.option("--to", "end", metavar="BACKUP", help="Backup from after them. Default: now.")
@click.option(
    "--backups",
    "backups_url",
    metavar="URL",
    help="Location of the scheduled backups. Default: the agent's backup.to.",
)
@credentials_option
@click.option("--region", help="Region whose scheduled backups to use. Default: the agent's.")
@click.option(
    "--allow-incomplete", is_flag=True, help="Accept a backup that lacks another region's writes."
)
@click.option(
    "--affected",
    type=click.Path(path_type=Path, dir_okay=False),
    callback=_check_suffix,
    help="Write all members whose score changed to this .csv or .jsonl file, also for closed and"
    " certified windows.",
)
@dry_run_option
@yes_option
@api_options
def rewind(api: Api, **options: Any) -> None:
    """Remove what changed on BOARD between two backups, in every region, while it keeps running.

    BACKUP is a file or an RFC 3339 time. A time selects the nearest scheduled backup before it for
    --from, and after it for --to.

    Results before and after the interval stay; good results within it are removed too. Repeating
    the command, in any region, changes nothing twice; run an interrupted rewind again to finish it.
    """
    from cluster.commands.board.rewind.run import Options, run_rewind

    run_rewind(api, Options(**options))
