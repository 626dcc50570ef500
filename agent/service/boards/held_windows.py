"""Warns of a board change that leaves held windows without the scores to revise them."""

from __future__ import annotations

from agent.boards.catalog import Catalog
from agent.service.services import Services


def held_warnings(services: Services, before: Catalog, after: Catalog) -> list[str]:
    """One sentence for each held window that the change removes."""
    return [
        f"{placed.window.id} is held for review; after this change it cannot be revised"
        for space in services.certifier.held_windows()
        if (placed := before.placed(space)) and after.placed(space) is None
    ]
