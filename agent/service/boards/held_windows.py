"""Warns of a board change that makes held windows unrevisable, or does not release them."""

from __future__ import annotations

from agent.boards.catalog import Catalog
from agent.service.services import Services


def held_warnings(services: Services, before: Catalog, after: Catalog) -> list[str]:
    """One sentence for each held window that the change removes, and one for ended reviews."""
    pairs = [
        (board_window, after.window_of(space))
        for space in services.certifier.held_windows()
        if (board_window := before.window_of(space))
    ]
    warnings = [
        f"{was.window.id} is held for review; after this change it cannot be revised"
        for was, now in pairs
        if now is None
    ]
    if exempt := [was.window.id for was, now in pairs if now and was.review and not now.review]:
        more = f" and {len(exempt) - 1} more" if exempt[1:] else ""
        warnings.append(
            f"this change does not release {exempt[0]}{more}; 'tallyring finals' lists the held"
            " windows, and 'tallyring approve' releases each"
        )
    return warnings
