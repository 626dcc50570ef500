"""Derives the tier and move of a row in a league as the agent does; see docs/guides/leagues.md."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Literal

from tallyring.answers import RankedEntry
from tallyring.redis.bands import band_of


def in_league(entry: RankedEntry, league: Mapping[str, Any], group: str, total: int) -> RankedEntry:
    """A row of a division with `total` members, with its tier, its move and its tier's band."""
    name = group.partition(":")[2].rpartition("/")[0]
    tier: Mapping[str, Any] = next((each for each in league["tiers"] if each["name"] == name), {})
    size, filled, least = league["size"], min(total, league["size"]), league.get("min_score")
    move: Literal["up", "down"] | None = None
    if tier.get("promote") and entry.rank <= max(1, tier["promote"] * filled // size):
        is_low = league.get("order") == "low"
        if least is None or (entry.score <= least if is_low else entry.score >= least):
            move = "up"
    elif total - entry.rank < tier.get("relegate", 0) * filled // size:
        move = "down"
    band = band_of(tier["bands"], entry.rank, total) if tier.get("bands") else entry.band
    return replace(entry, tier=name, move=move, band=band)
