"""What `tallyring ring add` does: checks that an agent can join, writes its configuration."""

from __future__ import annotations

import json
import os
import time
import tomllib
from pathlib import Path
from typing import Any

from agent.config import Config, GossipSection, parse
from agent.crdt.member_status import Status
from agent.errors import ExchangeRefused
from agent.gossip.ring_secret import read_secrets
from agent.gossip.roster import Roster, Seat, roster_call, unpack_roster
from agent.replica.exchange import Boot, Sender
from agent.shards import config_of
from agent.store.identity import new_identity, random_id
from agent.store.lock import give
from agent.tls import tls_of
from cluster.commands.api import Api
from cluster.commands.peer_client import call_peer
from cluster.commands.terminal import CommandError, file_errors, plural

# No agent can have this name, so peers take the command for no other agent's copy.
ASKER = "~ring-add"


def prepare(config: Path | None, *, dry_run: bool, **options: Any) -> dict[str, Any]:
    """Check that a new agent can join, and write its file unless `dry_run`.

    Args:
        config: the file to write; by default it has the agent's name.
        options: the others of `tallyring ring add`.

    Returns:
        What the command shows with `--json`.

    Raises:
        CommandError: it can't join, or the ring can't be asked.
    """
    name, seed = options["name"], options["seed"].rstrip("/")
    file = config or Path(f"{name}.toml")
    document = _document(file, seed, options)
    made = _checked(document, file)
    roster = _ask(config_of(made, 0), seed)
    says = [*_refuse(made, roster), *_joining(roster, made.ring.shards)]
    warnings = _token_warnings(made, seed)
    if not dry_run:
        _write(file, document)
    start = f"tallyring agent --config {file}"
    return {
        "name": name,
        "config": str(file),
        "dry_run": dry_run,
        "members": [_shown(seat) for seat in roster.seats],
        "cells": roster.cells,
        "says": says,
        "warnings": warnings,
        "start": start,
    }


def _document(file: Path, seed: str, options: dict[str, Any]) -> dict[str, dict[str, Any]]:
    """The new agent's configuration."""
    name, listen = options["name"], options["listen"]
    files = ("cert_file", "key_file", "ca_file")
    tls: dict[str, Any] = {key: str(options[key].absolute()) for key in files if options[key]}
    if options["mutual"]:
        tls["mutual"] = True
    scheme, tokens = "https" if "cert_file" in tls else "http", options["tokens_file"]
    return {
        "agent": {
            "name": name,
            "region": options["region"],
            "listen": listen,
            "data_dir": str((options["data_dir"] or file.parent / name).absolute()),
        },
        "ring": {
            "name": options["ring_name"],
            "secret_file": str(options["secret_file"].absolute()),
            "advertise": (options["advertise"] or f"{scheme}://{listen}").rstrip("/"),
            "seeds": [seed],
            **({"shards": options["shards"]} if options["shards"] > 1 else {}),
        },
        "redis": {"url": options["redis"]},
        **({"auth": {"tokens_file": str(tokens.absolute())}} if tokens else {}),
        **({"tls": tls} if tls else {}),
    }


def _checked(document: dict[str, dict[str, Any]], file: Path) -> Config:
    """Parse the new agent's configuration, and check its files and folder."""
    with file_errors():
        made = parse(document, file.parent.absolute(), {})
        read_secrets(made.ring.secret_file)
        tls_of(made.tls)
        if made.auth.tokens_file is not None:
            _has_tokens(made.auth.tokens_file)
    if file.exists():
        raise CommandError(f"{file} already exists", "choose a different file with --config")
    folder = made.agent.data_dir
    if folder.exists() and (not folder.is_dir() or any(folder.iterdir())):
        raise CommandError(
            f"{folder} is not empty", "choose an empty or new folder with --data-dir"
        )
    return made


def _ask(made: Config, seed: str) -> Roster:
    """Ask the seed for the ring's agents; both sides prove that they know the secret."""
    secrets = read_secrets(made.ring.secret_file)
    me = Sender(ASKER, *new_identity(time.time_ns() // 1_000_000, 0), Boot(1, random_id()))
    call = roster_call(made.ring.name, 1, me)
    tls = tls_of(made.tls).client()
    try:
        return unpack_roster(call_peer(seed, secrets, call, made.gossip.request_timeout_s, tls=tls))
    except ExchangeRefused as error:
        hints = {
            "unreachable": "check that the agent is running and that --seed is its advertised URL",
            "unauthorized": "pass this ring's secret file with --secret-file",
            "other_ring": "check that --ring and --shards match the existing ring",
        }
        raise CommandError(f"{seed}: {error}", hints.get(error.reason, "")) from None


def _has_tokens(path: Path) -> bool:
    """Whether a tokens file has any; ConfigError if it is invalid."""
    from agent.service.tokens import read_tokens

    return bool(read_tokens(path))


def _token_warnings(made: Config, seed: str) -> list[str]:
    """Warn if the new agent would not enforce the tokens that the ring's clients use."""
    if (path := made.auth.tokens_file) is not None:
        empty = f"{path} has no tokens, so the new agent would reject every client"
        return [] if _has_tokens(path) else [empty]
    anonymous = Api(seed, None, False, made.gossip.request_timeout_s, tls_of(made.tls).client())
    try:
        anonymous.get("/v1/boards")
    except CommandError as error:
        if error.document.get("code") == "unauthorized":
            return [
                (
                    "the seed requires tokens, but the new agent has none: it would reject remote"
                    " clients and give local ones full access. Pass --tokens-file, or set"
                    " auth.tokens_file before starting it"
                )
            ]
    return []


def _refuse(made: Config, roster: Roster) -> list[str]:
    """Reject a ring that is being split, and a name or a URL that another agent has."""
    if roster.split_peers:
        raise CommandError(
            f"a split is in progress: {roster.sender.agent} has another shard count than"
            f" {', '.join(roster.split_peers)}",
            "split the remaining regions first, then add the agent with the new count",
        )
    for seat in roster.seats:
        if seat.name == made.name:
            gone = seat.status == Status.REMOVED
            raise CommandError(
                f"agent {made.name!r} was removed from the ring and cannot rejoin"
                if gone
                else f"agent {made.name!r} already exists at {seat.url}",
                "choose another name",
            )
        if seat.url == made.advertise and seat.status != Status.REMOVED:
            raise CommandError(
                f"--advertise: {seat.url} is the URL of agent {seat.name!r}", "choose another URL"
            )
    return [f"{roster.sender.agent} is reachable and accepts the secret"]


def _joining(roster: Roster, shards: int) -> list[str]:
    """Describe the join: how much the agent reads, and which agents it waits for."""
    says = [
        (
            f"{seat.name} is unreachable ({seat.contact}); joining completes when it recovers or is"
            " removed. The new agent accepts writes and replicates from the other peers"
            f" immediately. Until it has read the log of {seat.name}, responses have no as_of for"
            " that region and max_lag_ms is null"
        )
        for seat in roster.seats
        if seat.contact not in ("self", "ok") and seat.status != Status.REMOVED
    ]
    by_snapshot = roster.cells >= GossipSection().snapshot_cells_min
    how = "from a snapshot, then row by row" if by_snapshot else "row by row"
    each = " per shard (estimated from shard 0)" if shards > 1 else ""
    return [*says, f"the new agent will fetch {plural(roster.cells, 'cell')}{each} {how}"]


def _write(file: Path, document: dict[str, dict[str, Any]]) -> None:
    """Write a configuration file; an existing file is never replaced."""
    lines = []
    for section, fields in document.items():
        lines.append(f"[{section}]")
        lines += [f"{name} = {json.dumps(value)}" for name, value in fields.items()]
        lines.append("")
    text = "\n".join(lines)
    assert tomllib.loads(text) == document, "strings and lists of them are TOML as they are JSON"
    try:
        handle = os.open(file, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o600)
        with os.fdopen(handle, "w") as out:
            out.write(text)
        give(file, file.parent)
    except FileExistsError:
        raise CommandError(
            f"{file} already exists", "choose a different file with --config"
        ) from None
    except OSError as error:
        raise CommandError(f"cannot write {file}: {error.strerror}") from None


def _shown(seat: Seat) -> dict[str, str]:
    return {
        "name": seat.name,
        "region": seat.region,
        "url": seat.url,
        "status": seat.status.name.lower(),
        "contact": seat.contact,
    }
