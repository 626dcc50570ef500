"""`tallyring agent` runs one agent."""

from __future__ import annotations

from pathlib import Path

import click

from agent.host.standard_error import mark_plain_text_as_errors
from cluster.commands.common.terminal import config_option, file_errors
from cluster.commands.operations.check import check_before_start


@click.command(epilog="Example: tallyring agent --config eu.toml")
@config_option
def agent(config_file: Path) -> None:
    """Run the agent, with one process per shard, until SIGTERM or Ctrl-C."""
    mark_plain_text_as_errors()
    check_before_start(config_file)
    with file_errors():
        from agent.supervisor import run

        raise SystemExit(run(config_file))
