"""The options of `tallyring ring add`, and what it prints."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import click

from cluster.commands.terminal import dry_run_option, json_option, safe, say

PATH = click.Path(path_type=Path, dir_okay=False)


@click.command(
    epilog="\b\nExample: tallyring ring add ap --like eu.toml --advertise https://ap:7401"
)
@click.argument("name")
@click.option("--like", type=PATH, help="Inherit the shared settings of this configuration file.")
@click.option("--seed", help="Advertised URL of any running agent.")
@click.option("--secret-file", type=PATH, help="Path to the ring secret file.")
@click.option("--ring", "ring_name", help="Ring name.")
@click.option("--shards", type=int, help="Number of shards in the ring. Default: 1.")
@click.option("--region", help="Region of the new agent. Default: NAME.")
@click.option("--listen", help="Listen address as HOST:PORT. Default: 127.0.0.1:7401.")
@click.option("--advertise", help="URL that peers connect to. Default: derived from --listen.")
@click.option(
    "--data-dir",
    type=click.Path(path_type=Path, file_okay=False),
    help="New or empty data folder. Default: NAME, next to the configuration file.",
)
@click.option("--redis", help="Redis URL, or 'embedded'. Default: embedded.")
@click.option("--config", type=PATH, help="Configuration file to write. Default: NAME.toml.")
@click.option("--tokens-file", type=PATH, help="Tokens file of the new agent.")
@click.option("--cert-file", type=PATH, help="TLS certificate of the new agent.")
@click.option("--key-file", type=PATH, help="Private key of that certificate.")
@click.option(
    "--ca-file",
    type=PATH,
    envvar="TALLYRING_CA_FILE",
    show_envvar=True,
    help="PEM file of the CAs that sign the agents' certificates.",
)
@click.option("--mutual", is_flag=True, help="Require client certificates from peers.")
@dry_run_option
@json_option
def add(
    config: Path | None, like: Path | None, dry_run: bool, as_json: bool, **options: Any
) -> None:
    """Check that a new agent can join the ring, and write its configuration file.

    Run it on the new machine. --like carries over the ring, TLS, tokens, shards, details, backups
    and the archive, and other options override it. Without it, --seed, --secret-file and --ring
    are required.

    The ring changes only when the agent is started with 'tallyring agent --config FILE'.
    """
    for flag, key in (
        ("--seed", "seed"),
        ("--secret-file", "secret_file"),
        ("--ring", "ring_name"),
    ):
        if like is None and options[key] is None:
            raise click.UsageError(f"Missing option '{flag}', which is required without --like.")
    source = click.get_current_context().get_parameter_source("ca_file")
    if like and source == click.core.ParameterSource.ENVIRONMENT:
        options["ca_file"] = None  # the operator's own copy must not replace the agents' file
    from cluster.commands.ring_joining import prepare

    answer = prepare(config, like, dry_run=dry_run, **options)
    if as_json:
        click.echo(json.dumps(answer))
        return
    for sentence in answer["says"]:
        say(safe(sentence))
    for warning in answer["warnings"]:
        say(f"warning: {safe(warning)}", err=True)
    if dry_run:
        click.echo("Nothing was changed.")
    else:
        click.echo(f"Wrote {answer['config']}. Start the agent with:\n{answer['start']}")
