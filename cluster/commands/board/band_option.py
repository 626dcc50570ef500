"""The option `--band` of a board's definition."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import click

from cluster.commands.common.terminal import CommandError

BAND_OPTION = click.option(
    "--band",
    "bands",
    multiple=True,
    help="Named range of ranks, for example 'gold,top=3' or 'down,bottom_percent=10,group=league';"
    " can be repeated, and the first match wins. Add tier=NAME for one tier of a league.",
)


def add_bands(definition: dict[str, Any], texts: Iterable[str]) -> None:
    """Parse bands into a definition or into its groupings. The agent checks their bounds."""
    for text in texts:
        name, *settings = text.split(",")
        band: dict[str, Any] = {"name": name.strip()}
        target = definition
        for setting in settings:
            field, _, value = (part.strip() for part in setting.partition("="))
            if field == "group":
                target = _grouping(definition, value)
                continue
            if field == "tier":
                target = _tier(
                    definition.get("groups") or () if target is definition else [target], value
                )
                continue
            try:
                band[field] = int(value) if value.isdecimal() else float(value)
            except ValueError:
                hint = "for example --band gold,top=3"
                raise CommandError(f"--band: {setting!r} is not BOUND=NUMBER", hint) from None
        target.setdefault("bands", []).append(band)


def _tier(groupings: Iterable[dict[str, Any]], name: str) -> dict[str, Any]:
    tiers: list[dict[str, Any]] = [
        tier for each in groupings for tier in each.get("tiers", ()) if tier["name"] == name
    ]
    if len(tiers) != 1:
        hint = "if several leagues have it, put group=NAME first"
        raise CommandError(f"--band: the tier {name!r} must be given in the same command", hint)
    return tiers[0]


def _grouping(definition: dict[str, Any], name: str) -> dict[str, Any]:
    grouping: dict[str, Any]
    for grouping in definition.get("groups") or ():
        if grouping["name"] == name:
            return grouping
    raise CommandError(f"--band: the grouping {name!r} must be given in the same command")
