"""Scores as text, for query strings and the command line: `71.5` or `points=3,goals=2`."""

from __future__ import annotations

import re
from decimal import Decimal
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from agent.entry import Score

_FRACTION = re.compile(r"[+-]?([0-9]{1,30}\.?[0-9]*|\.[0-9]+)([eE][+-]?[0-9]{1,2})?")
SCORE_HINT = "for example 72, 71.5, or points=3,goals=2 on a board with columns"


def from_text(text: str) -> Score:
    """Parse a score into its API form, or raise ValueError."""
    if "=" not in text:
        return _number(text)
    columns: dict[str, int | float] = {}
    for part in text.split(","):
        name, equals, number = map(str.strip, part.partition("="))
        if not equals:
            raise ValueError(f"{part[:40]!r} is not COLUMN=NUMBER")
        if name in columns:
            raise ValueError(f"column {name[:40]!r} is listed twice")
        columns[name] = _number(number)
    return columns


def to_text(score: Score, grouping: str = "") -> str:
    """Format a score so that `from_text` reads it, unless `grouping` separates thousands."""
    if isinstance(score, dict):
        return ",".join(f"{name}={to_text(number)}" for name, number in score.items())
    return f"{Decimal(repr(score)):{grouping}f}"


def _number(text: str) -> int | float:
    try:
        return int(text)
    except ValueError:
        if _FRACTION.fullmatch(text.strip()):
            return float(text)
    raise ValueError(f"{text[:40]!r} is not a number")
