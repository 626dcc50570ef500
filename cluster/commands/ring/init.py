"""`tallyring ring init` prepares a new ring's machines, or declares its first agent."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from cluster.commands.common.terminal import CommandError, file_errors, reject_options_except, say


@click.command(
    epilog="\b\nExample: tallyring ring init eu=eu.example.com --backup s3://bucket/prefix"
)
@click.argument("regions", nargs=-1, metavar="[NAME=HOST]...")
@click.option(
    "--backup", help="s3://BUCKET/PREFIX, or a folder on the machines. Required with NAME=HOST."
)
@click.option(
    "--aws-env", is_flag=True, help="Give the machines this shell's AWS keys, region and endpoint."
)
@click.option(
    "--dir",
    "folder",
    type=click.Path(path_type=Path, file_okay=False),
    default="ring",
    show_default=True,
    help="Output directory.",
)
@click.option("--ring", "ring_name", default="production", show_default=True, help="Ring name.")
@click.option("--readers", default=0, show_default=True, help="Reader processes per machine.")
@click.option("--shards", default=1, show_default=True, help="Number of shards in the ring.")
@click.option(
    "--config",
    "config_file",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Instead, declare the agent of this configuration file the first of its ring.",
)
def init(regions: tuple[str, ...], folder: Path, config_file: Path | None, **options: Any) -> None:
    """Prepare a new ring, with a folder to install on each machine.

    Each region gets TLS, tokens, continuous backups and a systemd unit. HOST may have a port, and
    further names for its certificate: us=us.example.com:7401,10.0.0.8. Nothing is overwritten.

    --config is for a ring whose configuration files you wrote yourself. An empty agent normally
    waits for a seed, which may hold the ring's data. 'ring init --config FILE' lets that file's
    agent serve clients even if no seed responds. Run it once, on the first agent's machine, before
    or after starting that agent. It has no effect on an agent that has already joined a ring.
    """
    if config_file:
        reject_options_except(("config_file",), "--config")
        _declare_first(config_file)
        return
    if not regions:
        raise click.UsageError("Pass NAME=HOST for each region, or '--config'.")
    if not options["backup"]:
        raise click.UsageError("Missing option '--backup': s3://BUCKET/PREFIX or a folder.")
    from cluster.commands.ring.folder import create_ring

    with file_errors():
        next_steps = create_ring(folder, regions, **options)
    say(f"Wrote {folder}. Keep it, and keep it private: it has the CA's key and the tokens.")
    if options["backup"].startswith("s3:") and not options["aws_env"]:
        say(
            f"Without --aws-env, the machines need an instance role, or AWS_* lines in"
            f" {folder}/backup.env."
        )
    click.echo(next_steps)
    say("Give match servers match.token. game.token can also merge accounts and remove scores.")


def _declare_first(config_file: Path) -> None:
    from agent.config import load
    from agent.shards import config_of
    from agent.startup.new_ring import declare_new_ring
    from agent.startup.other_count import other_count
    from cluster.commands.common.file_owner import acting_as, data_owner

    with file_errors():
        machine = load(config_file)
        if cause := other_count(machine):
            raise CommandError(f"ring {machine.ring.name} already exists", cause)
        with acting_as(data_owner(machine)):
            for shard in machine.served:
                declare_new_ring(config_of(machine, shard).agent.data_dir)
    say(f"agent {machine.name} starts ring {machine.ring.name} unless a seed responds")
