"""Gives a command the variables that the systemd unit reads from `backup.env`."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import click

from agent.host.text_files import TextFileError, read_text

FILE = "backup.env"
# The variables of each group are alternatives or belong together, so they have one source.
GROUPS = (
    {"AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"},
    {"AWS_REGION", "AWS_DEFAULT_REGION"},
    {"AWS_ENDPOINT", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"},
)

_QUOTED = r"""'(?P<single>[^']*)'?|"(?P<double>(?:\\.|[^"\\])*)"?"""
_ASSIGNMENT = re.compile(
    rf"""
    ^[ \t]* (?P<name>[A-Za-z_]\w*) [ \t]* = [ \t]*
    (?P<quoted> (?:(?:{_QUOTED}) [ \t]*)* )
    (?P<plain> (?:[ \t]* (?:\\.|[^\s\\]))* )
    """,
    re.ASCII | re.DOTALL | re.MULTILINE | re.VERBOSE,
)


@contextmanager
def backup_environment(config_file: Path | None) -> Iterator[None]:
    """Add the variables beside a configuration file, if readable. The environment's own win."""
    try:
        text = "" if config_file is None else read_text(config_file.parent / FILE)
    except TextFileError:
        text = ""
    given = {name for name, value in os.environ.items() if value}
    given = given.union(*(group for group in GROUPS if group & given))
    added = {name: value for name, value in parse_environment(text).items() if name not in given}
    os.environ.update(added)
    try:
        yield
    finally:
        for name in added:
            os.environ.pop(name, None)


def _load_credentials(context: click.Context, _option: object, config_file: Path | None) -> None:
    context.with_resource(backup_environment(config_file))


credentials_option = click.option(
    "--config",
    type=click.Path(path_type=Path, dir_okay=False, exists=True),
    callback=_load_credentials,
    expose_value=False,
    help="Read AWS variables that are not set from backup.env beside this configuration file.",
)


def parse_environment(text: str) -> dict[str, str]:
    """The variables of an EnvironmentFile. Like systemd, it skips invalid lines and `export`."""
    variables = {}
    for assignment in _ASSIGNMENT.finditer(text):
        quoted = "".join(
            part["single"] or _unescaped(part["double"] or "", r'["\\`$]')
            for part in re.finditer(_QUOTED, assignment["quoted"], re.DOTALL)
        )
        variables[assignment["name"]] = quoted + _unescaped(assignment["plain"], ".")
    return variables


def _unescaped(text: str, escapable: str) -> str:
    """Join continued lines, and remove the backslash before the characters of a pattern."""
    return re.sub(rf"\\(?:\n|({escapable}))", lambda match: match[1] or "", text)
