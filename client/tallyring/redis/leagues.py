"""Derives the tier and move of a row in a league as the agent does; see docs/guides/leagues.md."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Literal

from tallyring.answers import RankedEntry
from tallyring.redis.bands import band_of


def in_league(
    entry: RankedEntry, league: Mapping[str, Any], group: str, total: int, seats: int
) -> RankedEntry:
    """Add the tier, move and band to a row of a division with `total` ranked members."""
    name, _, division = group.partition(":")[2].rpartition("/")
    tier: Mapping[str, Any] = next((each for each in league["tiers"] if each["name"] == name), {})
    up, down, least = tier.get("promote", 0), tier.get("relegate", 0), league.get("min_score")
    if division == "all":
        down = min(down, seats - 1)
    else:
        size = tier["size"] if isinstance(tier.get("size"), int) else league["size"]
        up, down = (count * min(seats, size) // size for count in (up, down))
    move: Literal["up", "down"] | None = None
    if tier.get("promote") and entry.rank <= max(1, up):
        is_low = league.get("order") == "low"
        if least is None or (entry.score <= least if is_low else entry.score >= least):
            move = "up"
    elif entry.rank > seats - down:
        move = "down"
    band = band_of(tier["bands"], entry.rank, total) if tier.get("bands") else entry.band
    return replace(entry, tier=name, move=move, band=band)
