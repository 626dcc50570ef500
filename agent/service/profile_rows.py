"""Adds profiles to the rows of an action's result."""

from __future__ import annotations

from typing import Any

from msgspec import UNSET

from agent.service.services import RankServices


async def add_profiles(services: RankServices, *results: object) -> None:
    """Set `profile` on the rows that their rank read left without. An erased member's is null."""
    rows: list[Any] = []
    for result in results:
        _collect(result, rows)
    missing = [row for row in rows if row.member is not None and row.profile is UNSET]
    profiles = await services.profiles.of([row.member for row in missing]) if missing else ()
    for row, profile in zip(missing, profiles, strict=True):
        row.profile = profile
    erased = services.state.erased  # Redis may not have seen an erasure yet
    for row in rows:
        if row.member is None or (row.profile and erased and erased.closed(row.member.encode())):
            row.profile = None


def _collect(result: object, rows: list[Any]) -> None:
    if hasattr(result, "profile"):
        rows.append(result)
    if (page := getattr(result, "page", None)) is not None:
        _collect(page, rows)
    rows += getattr(result, "entries", ())
    rows += getattr(result, "neighbors", ())
    for read in getattr(result, "reads", ()):
        _collect(read, rows)
