"""Derives a new agent's options and settings from another agent's file, for `ring add --like`."""

from __future__ import annotations

from dataclasses import fields
from pathlib import Path
from typing import Any, TypeAlias

from agent.config import EMBEDDED, EVERY_ADDRESS, Config, load
from agent.errors import ConfigError
from cluster.commands.common.terminal import CommandError

Document: TypeAlias = dict[str, dict[str, Any]]

# These describe one machine, its Redis or one restore. Every other setting is inherited.
NOT_INHERITED = {
    "agent": (
        "name",
        "region",
        "listen",
        "data_dir",
        "run",
        "listen_base",
        "readers_listen",
        "clock_shift_ms",
    ),
    "ring": ("advertise", "seeds", "machines"),
    "redis": ("url", "port", "read"),
    "gossip": ("source_address",),
    "tls": ("cert_file", "key_file"),
    "backup": ("restore",),
}


def from_template(file: Path, options: dict[str, Any]) -> tuple[Document, dict[str, Any]]:
    """The inherited settings, and `options` with the omitted ones derived from the file."""
    try:
        like = load(file.absolute(), {})
    except ConfigError as error:
        field = "" if error.field == "--config" else f"{error.field}: "
        raise CommandError(f"--like: {field}{error.detail}", error.hint) from None
    _check_options(like, options)
    defaults: dict[str, Any] = {"seed": like.advertise, "listen": like.agent.listen}
    if not like.agent.data_dir.is_relative_to(file.absolute().parent):
        defaults["data_dir"] = like.agent.data_dir
    if like.tls.cert_file and like.tls.key_file:
        defaults["cert_file"] = like.tls.cert_file.parent / f"{options['name']}.pem"
        defaults["key_file"] = like.tls.key_file.parent / f"{options['name']}.key"
    document = _shared_settings(like)
    document["ring"]["seeds"] = [*like.ring.seeds, *like.ring.machines]
    return document, options | {key: defaults[key] for key in defaults if options[key] is None}


def _check_options(like: Config, options: dict[str, Any]) -> None:
    """Require the options that the template cannot supply."""
    if options["seed"] is None and like.advertises_wildcard:
        raise CommandError(
            f"--like: {like.name} advertises {like.advertise}, which peers cannot connect to",
            "set its ring.advertise and restart it; if the environment sets that, pass --seed",
        )
    if options["listen"] is None and like.listen[0] not in EVERY_ADDRESS:
        raise CommandError(
            f"--listen is required, because {like.agent.listen} is the address of {like.name}",
            "pass the new agent's own HOST:PORT",
        )
    if options["redis"] is None and like.redis.url != EMBEDDED:
        raise CommandError(
            f"--redis is required, because {like.name} uses an external Redis",
            "pass the URL of the Redis in the new agent's region, or 'embedded'",
        )


def _shared_settings(like: Config) -> Document:
    """The inherited settings that differ from their defaults, as TOML values."""
    document: Document = {}
    for section in (each.name for each in fields(like)):
        document[section], settings = {}, getattr(like, section)
        for setting in fields(settings):
            value = getattr(settings, setting.name)
            if value != setting.default and setting.name not in NOT_INHERITED.get(section, ()):
                document[section][setting.name] = list(value) if type(value) is tuple else value
    return document
