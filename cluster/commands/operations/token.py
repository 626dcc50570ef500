"""`tallyring token` creates or revokes a client's token."""

from __future__ import annotations

import hashlib
import json
import re
import secrets
from collections.abc import Iterable
from pathlib import Path

import click

from cluster.commands.common.credential_files import replace_file
from cluster.commands.common.terminal import CommandError, file_errors, plural, safe, say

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
    type=click.Choice(SCOPES),
    help="Permission to grant; can be repeated. Required without --revoke.",
)
@click.option(
    "--boards",
    default="*",
    help="Glob of permitted board names, for example 'eu-*'. Default: all boards.",
)
@click.option(
    "--revoke",
    "tokens_file",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Instead, rewrite this tokens file without the tokens called NAME, and without comments.",
)
def token(name: str, scopes: tuple[str, ...], boards: str, tokens_file: Path | None) -> None:
    """Create an API token called NAME and print its tokens file entry.

    The entry goes to standard output; append it with '>> tokens.toml'. The token is printed once,
    to standard error. The file stores only its hash.
    """
    if tokens_file:
        if scopes or boards != "*":
            raise click.UsageError("--revoke removes whole tokens, so omit --scope and --boards.")
        _revoke(name, tokens_file)
        return
    if not scopes:
        raise click.UsageError(f"Missing option '--scope'. Choose from: {', '.join(SCOPES)}.")
    if not name.isprintable() or not 0 < len(name) <= NAME_CHARACTERS_MAX:
        raise CommandError(f"NAME: must be 1 to {NAME_CHARACTERS_MAX} printable characters")
    if not GLOB.fullmatch(boards):
        raise CommandError(
            f"--boards: {boards!r} is not a valid board pattern",
            "use a-z 0-9 . _ - and the wildcards * and ?, for example 'eu-*'",
        )
    secret, entry = new_token(name, scopes, boards)
    click.echo(entry, nl=False)  # at once: an agent may read the file meanwhile
    click.echo(f"token (shown only once): {secret}", err=True)


def new_token(name: str, scopes: Iterable[str], boards: str = "*") -> tuple[str, str]:
    """A random token, and its entry for the tokens file."""
    secret = secrets.token_urlsafe(TOKEN_BYTES)
    return secret, _entry(name, hashlib.sha256(secret.encode()).hexdigest(), scopes, boards)


def _entry(name: str, sha256: str, scopes: Iterable[str], boards: str) -> str:
    ordered = sorted(set(scopes), key=SCOPES.index)
    fields = {"name": name, "sha256": sha256, "scopes": ordered, "boards": boards}
    lines = (f"{key} = {json.dumps(value, ensure_ascii=False)}\n" for key, value in fields.items())
    return "".join(("\n[[token]]\n", *lines))


def _revoke(name: str, file: Path) -> None:
    from agent.service.tokens import read_tokens

    with file_errors():
        tokens = read_tokens(file)
    kept = [_entry(it.name, it.sha256, it.scopes, it.boards) for it in tokens if it.name != name]
    if len(kept) == len(tokens):
        names = safe(", ".join(each.name for each in tokens)) or "none"
        raise CommandError(f"NAME: {file} has no token {name!r}", f"its tokens: {names}")
    replace_file(file.resolve(), "".join(kept).encode(), file.stat().st_mode & 0o777)
    removed = plural(len(tokens) - len(kept), "token")
    say(f"Removed {removed} from {file}. This takes effect on each machine once it has the file.")
