"""Scores in command arguments and tables, including decimals and columns."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any

import click

from agent.boards.score_text import SCORE_HINT, from_text, to_text
from cluster.commands.common.terminal import CommandError, safe

CLAMPED_NOTE = "clamped to the limit of Redis; the true score may lie beyond it"


def number(text: str) -> Any:
    """A click type for scores: a number, or comma-separated COLUMN=NUMBER pairs."""
    try:
        return from_text(text)
    except ValueError as error:
        raise click.BadParameter(f"{error}; {SCORE_HINT}") from None


def parse_data(text: str | None) -> Any:
    """Parse the option `--data`."""
    try:
        return None if text is None else json.loads(text)
    except ValueError as error:
        hint = "strings need JSON quotes: --data '\"text\"'"
        raise CommandError(f"--data: not JSON: {error}", hint) from None


def score_headers(entries: Sequence[Mapping[str, Any]]) -> list[str]:
    """The table headers for the `score` of these entries: one per column."""
    first = entries[0]["score"] if entries else 0
    return [f">{safe(name)}" for name in first] if isinstance(first, dict) else [">score"]


def score_cells(score: Any) -> list[str]:
    """The cells under `score_headers`."""
    return list(map(to_text, score.values() if isinstance(score, dict) else [score]))


def parse_column(text: str) -> dict[str, Any]:
    """Parse `--column`: a name, then settings as NAME=VALUE, which the agent validates."""
    name, *settings = text.split(",")
    column: dict[str, Any] = {"name": name.strip()}
    hint = "for example --column goals,min=0,max=99 or --column time,min=0,max=600,order=low"
    for setting in settings:
        field, equals, value = map(str.strip, setting.partition("="))
        if not equals:
            raise CommandError(f"--column: {setting!r} is not NAME=VALUE", hint)
        try:
            is_number = field in ("min", "max", "decimals")
            column[field] = from_text(value) if is_number else value
        except ValueError as error:
            raise CommandError(f"--column: {field}: {error}", hint) from None
    if not {"min", "max"} <= column.keys():
        raise CommandError(f"--column: {name!r} requires min and max", hint)
    return column
