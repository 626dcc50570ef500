"""Implements `compare`: adds each member's earlier rank to the rows of a read."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Mapping, Sequence

from msgspec import UNSET, UnsetType

from agent.boards.catalog import BoardWindow
from agent.boards.groupings import find_grouping
from agent.boards.windows.series import PREVIOUS
from agent.crdt.group import tier_of_division
from agent.entry import name_bytes
from agent.errors import NotFound, Unavailable
from agent.service.answers import ComparedWindow
from agent.service.finals.past_results import (
    PastResult,
    check_history,
    earlier_windows,
    past_results,
)
from agent.service.services import RankServices
from agent.service.yesterday import YESTERDAY, ComparedRow, compare_with_yesterday

PRECEDING = "previous"


async def compare_ranks(
    services: RankServices,
    board_window: BoardWindow,
    compare: str | None,
    rows: Sequence[ComparedRow],
    *,
    group: str | None = None,
    among: Sequence[str] | None = None,
    is_exact: bool = True,
) -> ComparedWindow | UnsetType:
    """Set the rows' `compared_rank` if it is known, and return the response's `compared`.

    Args:
        group, among: the group or the friends list within which the rows are ranked.
        is_exact: false for estimated ranks, whose error would look like a move.
    """
    if compare is None:
        return UNSET
    if not is_exact:
        compared = await compare_ranks(services, board_window, compare, ())
        assert compared is not UNSET
        return ComparedWindow(compared.window, "unavailable", None)
    if compare == YESTERDAY:
        return await compare_with_yesterday(services, board_window, rows, group, among)
    if (window := _window_id(board_window, compare, services.board_now_ms())) is None:
        return ComparedWindow(None, "not_certified", None)
    members, grouping = among or [row.member for row in rows], group and group.partition(":")[0]
    try:
        past = await past_results(services, board_window.board, window, members, grouping)
    except Unavailable:  # the current ranks are still worth showing
        return ComparedWindow(window, "unavailable", None)
    except NotFound as error:
        detail = error.text.removeprefix("window: ")
        raise NotFound(error.code, detail, field="compare", hint=error.hint) from None
    if past is None:
        return ComparedWindow(window, "not_certified", None)
    results = past.by_member if group is None else _in_group(board_window, group, past.by_member)
    ranks = {member: result.rank for member, result in results.items()}
    if among:
        ordered = sorted(ranks.values())
        ranks = {member: 1 + bisect_left(ordered, rank) for member, rank in ranks.items()}
    for row in rows:
        row.compared_rank = ranks.get(row.member)
    return ComparedWindow(window, "certified", past.version)


def _window_id(board_window: BoardWindow, compare: str, now_ms: int) -> str | None:
    """Resolve `compare`. Returns None if it names the window before a series' first."""
    name_bytes(compare, "compare")
    board, series = board_window.board, board_window.counted.series
    if compare == PRECEDING or series.endless:
        return next(iter(earlier_windows(board_window, 1, "compare")), None)
    try:
        window = board.resolve(compare, now_ms)
    except NotFound:
        repeating = (each.series for each in board.counted if each.shown and each.series.repeats)
        if any(compare == PREVIOUS + each.name for each in repeating):
            return None
        return compare  # a season keeps its final standings after it has left the definition
    check_history(board.place(window), "compare")
    return window.id


def _in_group(
    board_window: BoardWindow, group: str, results: Mapping[str, PastResult]
) -> dict[str, PastResult]:
    """The results from the same group. Divisions last one window, so their tier must match."""
    name, _, value = group.partition(":")
    has_divisions = find_grouping(board_window.definition.groups, name, "group").size is not None

    def scope(text: str) -> str:
        return tier_of_division(text) if has_divisions else text

    return {
        member: result
        for member, result in results.items()
        if scope(result.group_value or "") == scope(value)
    }
