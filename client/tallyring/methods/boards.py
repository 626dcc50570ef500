"""Definitions of boards, and their windows."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from datetime import UTC, datetime
from typing import Unpack

from tallyring._http.transport import path_of
from tallyring.answers import (
    Board,
    BoardOptions,
    Definition,
    FamilyBoard,
    Window,
    WindowState,
    Written,
    answer,
)
from tallyring.methods.base import BaseClient


class BoardMethods(BaseClient):
    """Boards. Changing one requires the admin scope."""

    async def create(self, board: str, **definition: Unpack[Definition]) -> Board:
        """Create a board if it is missing or retired. An existing board is returned unchanged.

        Raises `board_conflict` if an option that cannot be changed differs, such as `order`. A name
        such as `track.*` creates a family, whose boards need no creation.
        """
        return answer(
            Board, await self.request("POST", path_of("boards", board), _body(definition))
        )

    async def define(self, board: str, **definition: Unpack[Definition]) -> Board:
        """Create a board or replace its definition.

        Raises `board_conflict` if that would lose scores, final standings, tiers or a review;
        `update` removes them deliberately. At start-up, use `create`, which keeps the changes of
        operators.
        """
        return answer(Board, await self.request("PUT", path_of("boards", board), _body(definition)))

    async def update(self, board: str, **changes: Unpack[BoardOptions]) -> Board:
        """Change only the named fields. None restores a default; `windows` replaces the list."""
        body = dict(changes)
        if windows := changes.get("windows"):
            body["windows"] = [*map(_window, windows)]
        return answer(Board, await self.request("PATCH", path_of("boards", board), body))

    async def board(self, board: str) -> Board:
        """A board's definition and current windows."""
        return answer(Board, await self._get({}, "boards", board))

    async def boards(self, *, prefix: str | None = None) -> AsyncGenerator[Board]:
        """Yield the boards that the token can access in name order, optionally by name prefix."""
        async for board in self._items_by_offset("/v1/boards", "boards", {"prefix": prefix}):
            yield answer(Board, board)

    async def family_boards(
        self,
        family: str,
        *,
        window: str | None = None,
        prefix: str | None = None,
        after: Written | str | None = None,
    ) -> AsyncGenerator[FamilyBoard]:
        """Yield the boards of a family, such as `track.*`, that have ranks in a window.

        They are in name order. `prefix` is the start of their full names, such as `track.8f`.
        """
        path = path_of("boards", family, "boards")
        rows = self._items_by_cursor(path, "boards", window, after, ranks=True, prefix=prefix)
        async for row in rows:
            yield answer(FamilyBoard, row)

    async def windows(
        self, board: str, *, generation: int | None = None
    ) -> AsyncGenerator[WindowState]:
        """Yield a board's open and past windows, in definition order and then newest first."""
        path = path_of("boards", board, "windows")
        async for window in self._items_by_offset(path, "windows", {"generation": generation}):
            yield answer(WindowState, window)


def _body(definition: Definition) -> dict[str, object]:
    return {**definition, "windows": [*map(_window, definition.get("windows", ["all"]))]}


def _window(window: str | Window) -> Window:
    """A window as JSON, with `start` and `end` truncated to the millisecond."""
    if isinstance(window, str):
        return {"name": window}
    window = {**window}
    for field in ("start", "end"):
        if isinstance(bound := window.get(field), datetime):
            window[field] = bound.astimezone(UTC).isoformat(timespec="milliseconds")
    return window
