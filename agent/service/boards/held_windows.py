"""Warns of a board change that leaves held windows without the scores to revise them."""

from __future__ import annotations

from agent.boards.catalog import Catalog
from agent.service.services import Services


def held_warnings(services: Services, before: Catalog, after: Catalog) -> list[str]:
    """One sentence for each held window that the change removes."""
    return [
        f"{board_window.window.id} is held for review; after this change it cannot be revised"
        for space in services.certifier.held_windows()
        if (board_window := before.window_of(space)) and after.window_of(space) is None
    ]
