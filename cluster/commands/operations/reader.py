"""`tallyring reader` runs a stateless server for rank reads."""

from __future__ import annotations

from pathlib import Path

import click

from agent.host.standard_error import mark_plain_text_as_errors
from cluster.commands.common.terminal import config_option, file_errors
from cluster.commands.operations.check import check_before_start


@click.command(epilog="Example: tallyring reader --config eu.toml --listen 0.0.0.0:7501")
@config_option
@click.option("--listen", default="127.0.0.1:7501", show_default=True, help="HOST:PORT to serve.")
@click.option(
    "--processes",
    type=click.IntRange(1, 256),
    default=1,
    show_default=True,
    help="Number of processes that share the port. Use one per core.",
)
def reader(config_file: Path, listen: str, processes: int) -> None:
    """Serve rank reads from Redis until SIGTERM or Ctrl-C, and forward other requests.

    A reader takes the configuration of an agent in its region, which must use an external Redis.
    It stores nothing, so any number can run behind a load balancer. On the agent's own machine,
    set agent.readers instead.
    """
    mark_plain_text_as_errors()
    check_before_start(config_file)
    with file_errors():
        from agent.reader.main import run

        raise SystemExit(run(config_file, listen, processes))
