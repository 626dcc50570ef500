"""`tallyring check` validates a configuration without starting an agent."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING

import click

from cluster.commands.common.backup_env import backup_environment
from cluster.commands.common.terminal import CommandError, config_option, say

if TYPE_CHECKING:
    from agent.config import Config


@click.command(epilog="Example: tallyring check --config ring/eu/agent.toml")
@config_option
def check(config_file: Path) -> None:
    """Check a configuration, with its secret, tokens and certificates.

    It changes nothing and contacts no server, so the agent may be running. Exits with 1 and names
    the line if the agent could not start with these files, or would lack a package for its backups.
    Run it as the agent's user to check that this user can read the files. Like the service, it
    applies the TALLYRING_ variables in backup.env beside the file.
    """
    from agent.config import S3
    from agent.errors import ConfigError

    with backup_environment(config_file), _located_errors(config_file):
        config = _load_checked(config_file)
        if config.backup.to.startswith(S3) and not find_spec("obstore"):
            hint = "reinstall tallyring[backup] from your wheel, Git URL or checkout"
            raise ConfigError("backup.to", "backups in S3 need the 'backup' extra", hint=hint)
    say(f"{config_file} is valid: agent {config.name} of ring {config.ring.name}")


def check_before_start(config_file: Path) -> None:
    """Raise CommandError for an invalid configuration, which systemd then does not restart."""
    from agent.host import systemd

    try:
        with _located_errors(config_file):
            _load_checked(config_file)
    except CommandError as error:
        if systemd.awaits_start():
            error.show()
            raise SystemExit(systemd.INVALID_CONFIGURATION) from None
        raise


def _load_checked(config_file: Path) -> Config:
    from agent.config import load

    config = load(config_file)  # report a mistake in the file before the slow imports
    from agent.config_check import check_references

    check_references(config)
    return config


@contextmanager
def _located_errors(config_file: Path) -> Iterator[None]:
    """Turn a ConfigError into a CommandError that says where the setting comes from."""
    from agent.config_variables import variable_of
    from agent.errors import ConfigError

    try:
        yield
    except ConfigError as error:
        message = f"{error.field}: {error.detail}"
        variable = variable_of(error.field.partition("[")[0])
        if "." in error.field and variable in os.environ:
            message += f" (set by {variable})"
        elif line := _line_of(config_file, error.field):
            message += f" ({config_file}, line {line})"
        raise CommandError(message, error.hint) from None


def _line_of(path: Path, field: str) -> int | None:
    """The line on which a ConfigError's field begins, or None if the file does not set it.

    tomllib reports no positions, so this parses ever longer parts of the file.
    """
    import tomllib

    from agent.host.text_files import TextFileError, read_text

    section, _, key = field.partition("[")[0].partition(".")
    try:
        lines = read_text(path).split("\n")
    except TextFileError:
        return None
    parsed_lines = 0
    for count in range(1, len(lines) + 1):
        try:
            settings = tomllib.loads("\n".join(lines[:count])).get(section)
        except (ValueError, RecursionError):  # the part ends within a value
            continue
        if (isinstance(settings, dict) and key in settings) or (settings is not None and not key):
            return parsed_lines + 1
        parsed_lines = count
    return None
