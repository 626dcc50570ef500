"""What `tallyring ring add` does: checks that an agent can join, writes its configuration."""

from __future__ import annotations

import json
import os
import time
import tomllib
from pathlib import Path
from typing import Any

from agent.config import EMBEDDED, Config, GossipSection, parse
from agent.crdt.member_status import Status
from agent.errors import ConfigError, ExchangeRefused
from agent.gossip.ring_secret import read_secrets
from agent.gossip.roster import Roster, Seat, roster_call, unpack_roster
from agent.plaintext import check_encryption
from agent.replica.exchange import Boot, Sender
from agent.replica.membership import UPLOAD_SETTINGS, uploads_of
from agent.shards import config_of
from agent.store.identity import new_identity, random_id
from agent.tls import tls_of
from cluster.commands.common.api import Api
from cluster.commands.common.file_owner import acting_as, owner_of
from cluster.commands.common.peer_client import call_peer
from cluster.commands.common.terminal import CommandError, file_errors, plural
from cluster.commands.ring.add_checks import (
    certificate_hint,
    certificate_problem,
    check_files_exist,
    needed_files,
)
from cluster.commands.ring.template import Document, from_template

# No agent can have this name, so peers take the command for no other agent's copy.
ASKER = "~ring-add"
LISTEN = "127.0.0.1:7401"


def prepare(
    config: Path | None, like: Path | None, *, dry_run: bool, **options: Any
) -> dict[str, Any]:
    """Check that a new agent can join, and write its file unless `dry_run`.

    Args:
        config: the file to write; by default it has the agent's name.
        like: another agent's configuration file, which supplies the omitted options.
        options: the others of `tallyring ring add`.

    Returns:
        What the command shows with `--json`.

    Raises:
        CommandError: it can't join, or the ring can't be asked.
    """
    inherited, options = from_template(like, options) if like else ({}, options)
    name, seed = options["name"], options["seed"].rstrip("/")
    file = config or Path(f"{name}.toml")
    document = _document(file, options, inherited)
    made = _checked(document, file, is_inherited=like is not None)
    # Without a template, the peers may trust other CAs, or reach the agent through a proxy.
    if (tls_problem := certificate_problem(made)) and like:
        raise CommandError(
            tls_problem, f"{certificate_hint(made)}; --renew replaces an existing one"
        )
    roster, report = check_joining(made, seed)
    warnings = [*_token_warnings(made, seed), *_setting_warnings(made, seed, roster)]
    warnings += [tls_problem] if tls_problem else []
    if not dry_run:
        _write(file, document)
    start = f"tallyring agent --config {file}"
    return report | {
        "config": str(file),
        "dry_run": dry_run,
        "files": [str(path) for path in needed_files(made)],
        "says": report["says"] + _requirements(made),
        "warnings": warnings,
        "start": start,
    }


def check_joining(config: Config, seed: str) -> tuple[Roster, dict[str, Any]]:
    """The seed's roster and its part of the `--json` document. CommandError if it cannot join."""
    roster = _ask(config_of(config, 0), seed)
    return roster, {
        "name": config.name,
        "members": [_shown(seat) for seat in roster.seats],
        "cells": roster.cells,
        "says": [*_refuse(config, roster), *_joining(roster, config.ring.shards)],
    }


def _document(file: Path, options: dict[str, Any], inherited: Document) -> Document:
    """The new agent's configuration. Options override inherited settings."""
    name, listen = options["name"], options["listen"] or LISTEN
    scheme = "https" if options["cert_file"] else "http"
    seeds = options["seed"], *inherited.get("ring", {}).get("seeds", ())
    given: Document = {
        "agent": {
            "name": name,
            "region": options["region"] or name,
            "listen": listen,
            "data_dir": options["data_dir"] or file.parent / name,
        },
        "ring": {
            "name": options["ring_name"],
            "secret_file": options["secret_file"],
            "advertise": (options["advertise"] or f"{scheme}://{listen}").rstrip("/"),
            "seeds": [*dict.fromkeys(seed.rstrip("/") for seed in seeds)],
            "shards": options["shards"],
        },
        "redis": {"url": options["redis"] or EMBEDDED},
        "auth": {"tokens_file": options["tokens_file"]},
        "tls": {key: options[key] for key in ("cert_file", "key_file", "ca_file")}
        | {key: options[key] or None for key in ("mutual", "allow_plaintext")},
    }
    document: Document = {"agent": {}}  # first in the file
    for source in (inherited, given):
        for section, settings in source.items():
            for key, value in settings.items():
                if value is not None:
                    plain = str(value.absolute()) if isinstance(value, Path) else value
                    document.setdefault(section, {})[key] = plain
    if document["ring"].get("shards") == 1:
        del document["ring"]["shards"]
    return document


def _checked(document: Document, file: Path, *, is_inherited: bool) -> Config:
    """Parse the new agent's configuration, and check its files and folder."""
    with file_errors():
        made = parse(document, file.parent.absolute(), {})
        if made.advertises_wildcard:
            raise CommandError(
                f"--advertise: peers cannot connect to the wildcard address {made.advertise}",
                "pass the URL at which they reach the new agent",
            )
        try:
            check_encryption(made)
        except ConfigError as error:
            hint = "pass --cert-file, --key-file and https:// URLs, or --allow-plaintext"
            raise CommandError(f"{error.field}: {error.detail}", hint) from None
        if is_inherited:
            check_files_exist(made)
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


def _setting_warnings(made: Config, seed: str, roster: Roster) -> list[str]:
    """Warn if the new agent lacks the TLS, backups or archive that the ring has."""
    lacking = [
        setting
        for upload, setting in UPLOAD_SETTINGS.items()
        if upload in roster.uploads and upload not in uploads_of(made)
    ]
    if seed.startswith("https:") and not made.advertise.startswith("https:"):
        lacking.append("TLS")
    warning = (
        f"the ring uses {' and '.join(lacking)}, but the new agent does not. Pass --like with the"
        " file of an agent that does, or edit the new file before starting it"
    )
    return [warning] if lacking else []


def _requirements(made: Config) -> list[str]:
    """What the new agent's machine must have."""
    says = [f"its machine needs these files: {', '.join(map(str, needed_files(made)))}"]
    if made.backup.to:
        uploads = " and ".join(uploads_of(made))
        says.append(f"it needs write access to {made.backup.to} for its {uploads}")
    return says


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


def toml_text(document: Document) -> str:
    """The content of a configuration file."""
    lines = []
    for section, fields in document.items():
        lines.append(f"[{section}]")
        lines += [
            f"{name} = {json.dumps(value, ensure_ascii=False)}" for name, value in fields.items()
        ]
        lines.append("")
    text = "\n".join(lines)
    assert tomllib.loads(text) == document, "strings and lists of them are TOML as they are JSON"
    return text


def _write(file: Path, document: Document) -> None:
    """Write a configuration file; an existing file is never replaced."""
    text = toml_text(document)
    try:
        with acting_as(owner_of(file.parent)):
            handle = os.open(file, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o600)
        with os.fdopen(handle, "w", encoding="utf-8") as out:
            out.write(text)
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
