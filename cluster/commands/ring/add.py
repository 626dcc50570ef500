"""The options of `tallyring ring add`, and what it prints."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import click

from cluster.commands.common.terminal import (
    dry_run_option,
    file_errors,
    json_option,
    reject_options_except,
    safe,
    say,
)

PATH = click.Path(path_type=Path, dir_okay=False)


@click.command(epilog="\b\nExample: tallyring ring add ap=ap.example.com --dir ring")
@click.argument("name")
@click.option(
    "--dir",
    "folder",
    type=click.Path(path_type=Path, file_okay=False),
    help="For NAME=HOST: the folder that 'ring init' wrote. Default: ring.",
)
@click.option("--readers", type=int, help="For NAME=HOST: reader processes. Default: inherited.")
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
@click.option("--allow-plaintext", is_flag=True, help="Allow plain HTTP beyond loopback.")
@dry_run_option
@json_option
def add(
    folder: Path | None,
    readers: int | None,
    config: Path | None,
    like: Path | None,
    dry_run: bool,
    as_json: bool,
    **options: Any,
) -> None:
    """Check that a new agent can join the ring, and write its configuration file.

    For a ring that 'ring init' prepared, pass NAME=HOST. The command adds a folder for the new
    machine, and adds its URL to the seeds in the other machines' folders. It copies the settings
    of the first of those folders, or of --like. --redis and --readers override them.

    For any other ring, pass only NAME, on the new machine, and name another agent's configuration
    file with --like. The new agent inherits that file's settings for the ring, TLS, tokens, shards,
    Redis details, backups and the archive, but none that come from environment variables. Its
    seeds are the other agent, and that agent's ring.seeds and ring.machines.

    The new agent also inherits the listen address if that is a wildcard such as 0.0.0.0, and the
    data folder if that is outside the file's own folder. It expects NAME.pem and NAME.key in the
    folders of the other agent's certificate and key. Options override what is inherited. --redis
    is required unless the other agent uses the embedded server.

    If you omit --like, you must pass --seed, --secret-file and --ring, and the new agent has no
    backups or archive.

    The ring changes only when the agent is started.
    """
    if folder or readers is not None or "=" in options["name"]:
        from cluster.commands.ring.folder import add_region

        allowed = "name", "folder", "like", "redis", "readers", "dry_run", "as_json"
        reject_options_except(allowed, "NAME=HOST, --dir or --readers")
        with file_errors():
            answer = add_region(
                folder or Path("ring"),
                options["name"],
                like=like,
                redis=options["redis"],
                readers=readers,
                dry_run=dry_run,
            )
        next_steps = answer["start"]
    else:
        answer = _add_file(config, like, dry_run, options)
        next_steps = f"Start the agent with:\n{answer['start']}"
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
        click.echo(f"Wrote {answer['config']}. {next_steps}")


def _add_file(
    config: Path | None, like: Path | None, dry_run: bool, options: dict[str, Any]
) -> dict[str, Any]:
    for flag, key in (
        ("--seed", "seed"),
        ("--secret-file", "secret_file"),
        ("--ring", "ring_name"),
    ):
        if like is None and options[key] is None:
            raise click.UsageError(
                f"Missing option '{flag}', which is required without --like or NAME=HOST."
            )
    source = click.get_current_context().get_parameter_source("ca_file")
    if like and source == click.core.ParameterSource.ENVIRONMENT:
        options["ca_file"] = None  # the operator's own copy must not replace the agents' file
    from cluster.commands.ring.joining import prepare

    return prepare(config, like, dry_run=dry_run, **options)
