"""Adds profiles to the rows of an action's result."""

from __future__ import annotations

from typing import Any

from msgspec import UNSET

from agent.boards.catalog import Catalog
from agent.service.services import RankServices


async def add_profiles(services: RankServices, *results: object) -> None:
    """Set `profile` on the rows that their rank read left without.

    It is null for an erased member, and for an item: a profile with its name is a player's.
    """
    rows: list[Any] = []
    for result in results:
        _collect(services.state.catalog, result, rows)
    missing = [row for row in rows if row.member is not None and row.profile is UNSET]
    profiles = await services.profiles.of([row.member for row in missing]) if missing else ()
    for row, profile in zip(missing, profiles, strict=True):
        row.profile = profile
    erased = services.state.erased  # Redis may not have seen an erasure yet
    for row in rows:
        if row.member is None or (row.profile and erased and erased.closed(row.member.encode())):
            row.profile = None


def _collect(catalog: Catalog, result: object, rows: list[Any]) -> None:
    own: list[Any] = [result] if hasattr(result, "profile") else []
    own += *getattr(result, "entries", ()), *getattr(result, "neighbors", ())
    own += getattr(getattr(result, "changes", None), "members", ())
    if own and (board := catalog.defining(getattr(result, "board", ""))) and board.has_items:
        for row in own:
            row.profile = None
    rows += own
    if (page := getattr(result, "page", None)) is not None:
        _collect(catalog, page, rows)
    for read in getattr(result, "reads", ()):
        _collect(catalog, read, rows)
