"""`tallyring ring init` lets the first agent of a new ring serve before its seeds exist."""

from __future__ import annotations

from pathlib import Path

import click

from cluster.commands.terminal import CommandError, config_option, file_errors, say


@click.command(epilog="Example: tallyring ring init --config eu.toml")
@config_option
def init(config_file: Path) -> None:
    """Declare that this agent is the first of a new ring.

    An empty agent normally waits for a seed, which may hold the ring's data. After this command it
    serves clients if no seed responds. Run it once, on the first agent's machine, before or after
    starting that agent. It has no effect on an agent that has already joined a ring.
    """
    from agent.config import load
    from agent.shards import config_of
    from agent.startup.new_ring import declare_new_ring
    from agent.startup.other_count import other_count

    with file_errors():
        machine = load(config_file)
        if cause := other_count(machine):
            raise CommandError(f"ring {machine.ring.name} already exists", cause)
        for shard in machine.served:
            declare_new_ring(config_of(machine, shard).agent.data_dir)
    say(f"agent {machine.name} starts ring {machine.ring.name} unless a seed responds")
