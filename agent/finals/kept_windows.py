"""Finds the windows whose lists have been deleted, without reading those that are kept."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from itertools import takewhile

from agent.boards.finals.protocol import Final
from agent.boards.windows.retention_marks import series_window_of
from agent.crdt.space import board_name
from agent.replica.state import State


class KeptWindows:
    """The windows for which this agent may store or want a list, by board and series, in order."""

    def __init__(self) -> None:
        self._boards: dict[str, dict[bytes, list[bytes]]] = {}

    def add(self, space: bytes, final: Final) -> None:
        """Remember a window, unless it is known or deleted."""
        if not final.is_deleted and (place := series_window_of(space)):
            spaces = self._boards.setdefault(board_name(space), {}).setdefault(place.series, [])
            at = bisect_left(spaces, space)
            if spaces[at : at + 1] != [space]:
                spaces.insert(at, space)

    def take_deleted(self, board: str, state: State) -> Iterator[bytes]:
        """Yield and forget a board's deleted windows, which are the oldest of their series."""
        for series, spaces in [*self._boards.get(board, {}).items()]:
            yield from (deleted := [*takewhile(state.deletes_lists, spaces)])
            del spaces[: len(deleted)]
            if not spaces:
                del self._boards[board][series]
