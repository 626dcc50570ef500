"""Implements `compare=yesterday`: reads ranks from the copy that was taken when today began."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from msgspec import UnsetType

from agent.boards.catalog import BoardWindow
from agent.boards.yesterday import copy_of, today
from agent.entry import rfc3339
from agent.errors import Malformed, Unavailable
from agent.ranks.keys import TAKEN
from agent.ranks.steps import NoIndex
from agent.service.answers import ComparedWindow
from agent.service.groups import selected
from agent.service.services import RankServices

YESTERDAY = "yesterday"
LATE_MS = 300_000  # after the day began


class ComparedRow(Protocol):
    """A row of a response."""

    member: str
    compared_rank: int | UnsetType | None


async def compare_with_yesterday(
    services: RankServices,
    board_window: BoardWindow,
    rows: Sequence[ComparedRow],
    group: str | None,
    among: Sequence[str] | None,
) -> ComparedWindow:
    """As `compare_ranks`. Raises Malformed if the window does not keep yesterday's ranks."""
    window = board_window.window
    if board_window.is_range:
        raise Malformed("a range does not keep yesterday's ranks", field="compare")
    spec = next(each for each in board_window.definition.windows if each.name == window.name)
    if not spec.keep_yesterday:
        raise Malformed(
            f"compare: window {spec.name!r} of board {board_window.board.name!r} does not keep"
            " yesterday's ranks",
            hint="use compare=previous"
            if spec.name in ("hour", "day")
            else 'add "keep_yesterday": true to the window in the board\'s definition',
        )
    day = today(spec, services.board_now_ms())
    copy = copy_of(board_window.board, spec, day)
    ranks, taken_ms = dict[str, int](), day.start_ms
    if copy is not None and copy.window.id == window.id:
        try:
            ranks, taken_ms = await _read(services, copy, [r.member for r in rows], group, among)
        except NoIndex:
            return ComparedWindow(window.id, "not_taken", None)
        except Unavailable as error:  # the current ranks are still worth showing
            is_missing = error.code == "rebuilding"
            return ComparedWindow(window.id, "not_taken" if is_missing else "unavailable", None)
    elif window.start_ms < day.start_ms:  # it has ended; one that began today was empty
        return ComparedWindow(window.id, "not_taken", None)
    for row in rows:
        row.compared_rank = ranks.get(row.member)
    is_late = taken_ms - day.start_ms > LATE_MS
    return ComparedWindow(window.id, "late" if is_late else "taken", None, rfc3339(taken_ms))


async def _read(
    services: RankServices,
    copy: BoardWindow,
    members: Sequence[str],
    group: str | None,
    among: Sequence[str] | None,
) -> tuple[dict[str, int], int]:
    """The members' ranks in a copy, and when the last of the shards that were read took it."""
    if among:
        views = [await services.ranks.among(copy, [name.encode() for name in among])]
    elif members:
        views = await services.ranks.members(copy, members, selected(copy, group))
    else:
        views = [await services.ranks.page(copy, 0, 0)]
    ranks = {
        row[1].decode(errors="replace"): rank
        for view in views
        for rank, row in zip(view.ranks, view.rows, strict=True)
    }
    return ranks, max(each.as_of.get(TAKEN) or 0 for each in views[0].reading.sets.values())
