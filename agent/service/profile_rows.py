"""Adds profiles to the rows of an action's result."""

from __future__ import annotations

from typing import Any

from agent.service.services import RankServices


async def add_profiles(services: RankServices, *results: object) -> None:
    """Set `profile` on every row of the results. An erased member's row gets null."""
    rows: list[Any] = []
    for result in results:
        _collect(result, rows)
    for row in rows:
        row.profile = None
    is_erased = services.state.erased.closed
    named = [row for row in rows if row.member is not None]
    profiles = await services.profiles.of([row.member for row in named])
    if services.state.erased:  # Redis may not have seen an erasure yet
        profiles = [
            None if profile is None or is_erased(row.member.encode()) else profile
            for row, profile in zip(named, profiles, strict=True)
        ]
    for row, profile in zip(named, profiles, strict=True):
        row.profile = profile


def _collect(result: object, rows: list[Any]) -> None:
    if hasattr(result, "profile"):
        rows.append(result)
    if (page := getattr(result, "page", None)) is not None:
        _collect(page, rows)
    rows += getattr(result, "entries", ())
    rows += getattr(result, "neighbors", ())
    for read in getattr(result, "reads", ()):
        _collect(read, rows)
