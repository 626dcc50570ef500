"""Changes the file of the ring's secrets, one step of a rotation at a time.

The file of secrets holds one a line; an agent signs with the first, accepts each, and reads the
file again within a second when it has changed. While it holds two, a line `# new: NAME`, which
agents pass over, says which one is the new: so a step that is given again changes nothing.
"""

from __future__ import annotations

import secrets as random_secrets
from pathlib import Path
from typing import Any, NamedTuple

from agent.errors import ConfigError
from agent.gossip.ring_secret import name_of_secret, read_secrets, secret_lines
from cluster.commands.common.api import Api
from cluster.commands.common.credential_files import replace_file
from cluster.commands.common.terminal import CommandError, safe

MARK = b"# new: "


class SecretFile(NamedTuple):
    """The secrets in a file: the first one signs, `new` is the next one, if known."""

    secrets: tuple[bytes, ...]
    new: bytes | None

    def names(self) -> list[str]:
        """The secrets' names, in order."""
        return [name_of_secret(secret) for secret in self.secrets]

    def named(self, name: str | None) -> bytes | None:
        """The secret of this name, or None."""
        return next((each for each in self.secrets if name_of_secret(each) == name), None)


def rotate(
    api: Api, secret_file: Path, step: str, new_from: Path | None, to: str | None, *, dry_run: bool
) -> dict[str, Any]:
    """Do one step, unless `dry_run`; returns what the command shows with `--json`.

    Raises:
        CommandError: the file does not allow the step, or an agent does not know the new secret.
    """
    try:
        now = _read(secret_file)
        after, says = _steps(api, now, step, new_from, to)
        if not dry_run and after != now:
            _write(secret_file.resolve(), after)
    except OSError as error:
        raise CommandError(f"--secret-file: {secret_file}: {error.strerror}") from None
    return {
        "secret_file": str(secret_file),
        "step": step,
        "dry_run": dry_run,
        "changed": after != now and not dry_run,
        "before": now.names(),
        "after": after.names(),
        "says": says,
    }


def _steps(
    api: Api, now: SecretFile, step: str, new_from: Path | None, to: str | None
) -> tuple[SecretFile, list[str]]:
    """Compute the file after a step, and what the operator does next."""
    if step == "add":
        return _add(now, new_from)
    if new_from is not None:
        raise CommandError(f"--new-from requires --step add, not {step}")
    if step == "switch":
        return _switch(now, to)
    if len(now.secrets) == 1:
        return now, ["the file contains one secret; there is nothing to drop"]
    return SecretFile(now.secrets[:1], None), _known_by_all(api, now.names()[0])


def _add(now: SecretFile, new_from: Path | None) -> tuple[SecretFile, list[str]]:
    if new_from is None:
        new, says = random_secrets.token_hex(32).encode(), []
        if now.new is not None:
            return now, [
                f"the file already contains the new secret {name_of_secret(now.new)}",
                _next(now),
            ]
    else:
        new = _new_in(new_from, now)
        says = [f"the new secret {name_of_secret(new)} is from {new_from}"]
        if new in now.secrets and (now.new is not None or len(now.secrets) == 1):
            return now, [f"the file already contains secret {name_of_secret(new)} from {new_from}"]
    if len(now.secrets) > 1 and new not in now.secrets:
        raise CommandError(
            f"the file already contains a second secret: {_names(now)}",
            "finish with --step switch and --step drop first; --step drop alone keeps the first",
        )
    after = SecretFile(tuple(dict.fromkeys((*now.secrets, new))), new)
    return after, [
        *says,
        "copy this file to every machine, or run --step add --new-from FILE on each",
        _next(after),
    ]


def _new_in(path: Path, mine: SecretFile) -> bytes:
    """Find the new secret in another machine's file.

    The one that it says is new; else the one that it signs with, unless that is here already; else
    the one that is not here.
    """
    there = _read(path)
    if there.new is not None or len(there.secrets) == 1:
        return there.new or there.secrets[0]
    unknown = [secret for secret in there.secrets if secret not in mine.secrets]
    if there.secrets[0] in unknown or len(unknown) == 1:
        return unknown[0]
    raise CommandError(
        f"--new-from: {path} does not mark a secret as new: {_names(there)}",
        "mark it by running --step add on that file, with the new secret in --new-from",
    )


def _switch(now: SecretFile, to: str | None) -> tuple[SecretFile, list[str]]:
    if to is None and len(now.secrets) == 1:
        raise CommandError("there is no second secret to switch to", "run --step add first")
    new = now.new if to is None else now.named(to)
    if new is None and to is None:
        raise CommandError(
            f"the file does not mark a secret as new: {_names(now)}",
            "pass the secret ID printed by --step add as --to",
        )
    if new is None:
        raise CommandError(
            f"--to: the file contains no secret {to}", f"it contains {', '.join(now.names())}"
        )
    if new == now.secrets[0]:
        return now, [f"already signing with {name_of_secret(new)}", _DROP]
    after = (new, *(secret for secret in now.secrets if secret != new))
    return SecretFile(after, new), [_DROP]


_DROP = "repeat on every machine, then run --step drop on each"


def _next(now: SecretFile) -> str:
    return _DROP if now.new == now.secrets[0] else "then run --step switch on each machine"


def _names(held: SecretFile) -> str:
    first, *others = held.names()
    return f"it signs with {first}, and accepts {', '.join(others)}"


def _known_by_all(api: Api, name: str) -> list[str]:
    """Check that every reachable agent knows a secret; returns advice about the others."""
    answer = api.get("/v1/ring")
    if name not in answer["identity"]["secrets"]:
        raise CommandError(
            f"the agent at {api.url} has not loaded this file's first secret",
            "it uses a different ring.secret_file or has not reloaded the file yet",
        )
    unknowing, away = [], [f"shard {shard}" for shard in answer["unreachable_shards"]]
    for member in answer["members"]:
        contact: dict[str, Any] = member["contact"] or {}
        if member["name"] == answer["agent"] or member["status"] == "removed":
            continue
        if contact.get("state") != "ok":
            away.append(safe(member["name"]))
        elif contact["secret"] != name:
            unknowing.append(safe(member["name"]))
    if unknowing:
        who = ", ".join(unknowing)
        raise CommandError(
            f"{who}: has not authenticated with the new secret {name} yet",
            "run --step add and --step switch on every machine, then wait for the next exchange",
        )
    return [
        *(f"{who} is unreachable: install the new file before starting it" for who in away),
        "repeat on every machine to revoke the old secret",
    ]


def _read(path: Path) -> SecretFile:
    try:
        secrets = read_secrets(path)
        content = path.read_bytes()
    except ConfigError as error:
        raise CommandError(f"{error.detail}", error.hint) from None
    lines = secret_lines(content)
    marks = [line for line in lines if line.startswith(MARK)]
    held = SecretFile(secrets, None)
    if len(secrets) == 1 or not marks:
        return held
    return held._replace(new=held.named(marks[-1].removeprefix(MARK).strip().decode("latin-1")))


def _write(path: Path, held: SecretFile) -> None:
    lines = [] if held.new is None else [MARK + name_of_secret(held.new).encode()]
    content = b"".join(line + b"\n" for line in (*lines, *held.secrets))
    replace_file(path, content, path.stat().st_mode & 0o777)
