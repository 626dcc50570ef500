"""Keeps a window's ID from naming two sets of final standings."""

from __future__ import annotations

from agent.boards.catalog import Board
from agent.boards.windows.spec import name_of_id
from agent.crdt.space import decode_space
from agent.errors import Conflict
from agent.service.finals.lookup import check_converted
from agent.service.finals.names import prefix_of
from agent.service.services import Services
from agent.store.lists.marks import certified_spaces


async def check_seasons_are_new(services: Services, current: Board, proposed: Board) -> None:
    """Raise `board_conflict` if a change adds a window whose ID was certified with other bounds."""
    known = {counted.marks for counted in current.counted}
    added = {
        counted.series.name: counted for counted in proposed.counted if counted.marks not in known
    }
    if not added:
        return
    if any(name.startswith("season:") for name in added):
        check_converted(services, b"")
    prefix = prefix_of(proposed.name, proposed.generation)
    for space in await services.async_store.read(
        lambda snapshot: certified_spaces(snapshot, prefix)
    ):
        decoded = decode_space(space)
        counted = None if decoded is None else added.get(name_of_id(decoded.window))
        if decoded is None or counted is None or space.startswith(counted.prefix):
            continue
        window = counted.series.window(decoded.window)
        if window is not None and window.start_ms >= counted.opens_ms:
            raise Conflict(
                "board_conflict",
                f"windows: {decoded.window} of board {proposed.name!r} already has final standings"
                " with other dates",
                hint="give the new season another name, or add a calendar window a day later",
            )
