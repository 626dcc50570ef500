"""`tallyring token` makes a client's token, and its lines for the tokens file."""

from __future__ import annotations

import hashlib
import json
import re
import secrets

import click

from cluster.commands.terminal import CommandError

SCOPES = ("read", "submit", "write", "admin")
NAME_CHARACTERS_MAX = 64
TOKEN_BYTES = 32
GLOB = re.compile(r"[a-z0-9._*?\[\]!-]{1,64}")


@click.command(epilog="Example: tallyring token game-eu --scope read --scope submit >> tokens.toml")
@click.argument("name")
@click.option(
    "--scope",
    "scopes",
    multiple=True,
    required=True,
    type=click.Choice(SCOPES),
    help="Permission to grant; can be repeated.",
)
@click.option(
    "--boards",
    default="*",
    help="Glob of permitted board names, for example 'eu-*'. Default: all boards.",
)
def token(name: str, scopes: tuple[str, ...], boards: str) -> None:
    """Create an API token called NAME and print its tokens file entry.

    The entry goes to standard output; append it with '>> tokens.toml'. The token is printed once,
    to standard error. The file stores only its hash.
    """
    if not name.isprintable() or not 0 < len(name) <= NAME_CHARACTERS_MAX:
        raise CommandError(f"NAME: must be 1 to {NAME_CHARACTERS_MAX} printable characters")
    if not GLOB.fullmatch(boards):
        raise CommandError(
            f"--boards: {boards!r} is not a valid board pattern",
            "use a-z 0-9 . _ - and the wildcards * and ?, for example 'eu-*'",
        )
    made = secrets.token_urlsafe(TOKEN_BYTES)
    fields = {
        "name": name,
        "sha256": hashlib.sha256(made.encode()).hexdigest(),
        "scopes": sorted(set(scopes), key=SCOPES.index),
        "boards": boards,
    }
    lines = (f"{name} = {json.dumps(value, ensure_ascii=False)}" for name, value in fields.items())
    click.echo("\n".join(("\n[[token]]", *lines)))  # at once: an agent may read the file meanwhile
    click.echo(f"token (shown only once): {made}", err=True)
