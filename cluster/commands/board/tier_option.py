"""The option `--tier` of a board's definition."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import click

from cluster.commands.common.terminal import CommandError

TIER_OPTION = click.option(
    "--tier",
    "tiers",
    multiple=True,
    help="Tier of a league, for example 'silver,promote=7,relegate=5'; repeat from the lowest to"
    " the highest. size=all makes a tier one table. Add group=NAME if several groupings have a"
    " size.",
)


def add_tiers(definition: dict[str, Any], texts: Iterable[str]) -> None:
    """Parse tiers into the groupings of a definition. The agent checks their numbers."""
    for text in texts:
        name, *settings = text.split(",")
        tier: dict[str, Any] = {"name": name.strip()}
        groupings = definition.get("groups") or []
        for setting in settings:
            field, _, value = (part.strip() for part in setting.partition("="))
            if field == "group":
                groupings = [each for each in groupings if each["name"] == value]
            elif value.isdecimal() or (field, value) == ("size", "all"):
                tier[field] = int(value) if value.isdecimal() else value
            else:
                hint = "for example --tier silver,promote=7,relegate=5"
                raise CommandError(f"--tier: {setting!r} is not NAME=NUMBER", hint)
        groupings = [each for each in groupings if "size" in each] or groupings
        if len(groupings) != 1:
            hint = "give its --group in the same command, and name it with group=NAME"
            raise CommandError(f"--tier: {text!r} does not identify one grouping", hint)
        groupings[0].setdefault("tiers", []).append(tier)
