"""`tallyring ring refresh` brings a ring's folder up to this version."""

from __future__ import annotations

from pathlib import Path

import click

from cluster.commands.common.terminal import file_errors, say


@click.command(epilog="Example: tallyring ring refresh --dir ~/ring")
@click.option(
    "--dir",
    "folder",
    type=click.Path(path_type=Path, file_okay=False),
    default="ring",
    show_default=True,
    help="The folder that 'ring init' wrote.",
)
def refresh(folder: Path) -> None:
    """Give each machine's folder this version's installer and systemd unit.

    Run it after an upgrade, or after changing backup.to. Settings and credentials do not change.
    A replaced unit is kept as tallyring.service.old-1, in case you had edited it.
    """
    from cluster.commands.ring.folder import refresh_folders

    with file_errors():
        changed = refresh_folders(folder)
    if not changed:
        say(f"{folder} is up to date.")
        return
    for path in changed:
        say(f"Wrote {path}")
    say("Upgrade each machine, install its folder again, and restart its agent.")
