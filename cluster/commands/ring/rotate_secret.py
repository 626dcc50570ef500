"""`tallyring ring rotate-secret` changes the ring's secret in three steps, without a stop."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from cluster.commands.common.api import Api, api_options
from cluster.commands.common.terminal import dry_run_option

STEPS = ("add", "switch", "drop")


@click.command(
    "rotate-secret",
    epilog="Example: tallyring ring rotate-secret --secret-file ring.secret --step add",
)
@click.option(
    "--secret-file",
    required=True,
    type=click.Path(path_type=Path, dir_okay=False),
    help="Path to the ring secret file on this machine.",
)
@click.option(
    "--step",
    required=True,
    type=click.Choice(STEPS),
    help="Step to run: add, then switch, then drop.",
)
@click.option(
    "--new-from",
    type=click.Path(path_type=Path, dir_okay=False),
    help="For 'add': read the new secret from this file. Default: generate one.",
)
@click.option(
    "--to",
    help="For 'switch': ID of the secret to sign with. Default: the newly added secret.",
)
@dry_run_option
@api_options
def rotate_secret(
    api: Api, secret_file: Path, step: str, new_from: Path | None, to: str | None, dry_run: bool
) -> None:
    """Rotate the ring secret on this machine in three steps, without downtime.

    Complete each step on every machine before starting the next. Steps are safe to repeat. 'drop'
    fails unless all reachable peers of the agent at --url have the new secret.
    """
    from cluster.commands.ring.secret_rotation import rotate

    answer = rotate(api, secret_file, step, new_from, to, dry_run=dry_run)
    api.show(answer, lambda: _text(answer))


def _text(answer: dict[str, Any]) -> str:
    would = "would sign" if answer["dry_run"] else "signs"
    first, *more = answer["after"]
    others = f", and accepts {', '.join(more)}" if more else ""
    lines = [f"{answer['secret_file']}: {would} with {first}{others}", *answer["says"]]
    if answer["dry_run"]:
        lines.append("Nothing was changed.")
    return "\n".join(lines)
