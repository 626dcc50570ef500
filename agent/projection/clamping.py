"""Finds sorted sets in which a score is clamped, so that its member may be ranked wrongly."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice

from agent.boards.catalog import BoardWindow
from agent.limits import INT64_MAX
from agent.projection.combined import combined_standings
from agent.projection.expected import read_standings
from agent.projection.parts import Parts
from agent.projection.window import MaterialisedWindow
from agent.projection.windows import MaterialisedWindows
from agent.ranks.family_index import row_in
from agent.store.snapshot import SqliteSnapshot

WINDOWS_PER_CHECK = 32
MEMBERS_PER_CHECK = 200  # from each end of a set


async def check_clamping(parts: Parts, windows: MaterialisedWindows) -> None:
    """Compare the next members at the score limit of suspected sets with their exact scores.

    A clamped set is widened if it has unused headroom. Otherwise it is listed in `windows.clamped`
    and checked again until a complete pass finds no clamped score.
    """
    suspects = windows.clamp_suspects
    for id_ in list(islice(suspects, WINDOWS_PER_CHECK)):
        offset, window = suspects.pop(id_), windows.find(id_)
        if window is None:
            continue
        if not window.served or (window.filling is not None and not window.filling.refreshes):
            suspects[id_] = 0
            continue
        if offset == 0 and window.filling is None:
            window.reached_limit = False
        clamped, has_more = await _check_page(parts, window, offset)
        if clamped and window.board_window.encoding.headroom and not window.wide:
            windows.widen(window)
        elif clamped:
            windows.clamped.add(id_)
            window.reached_limit = True  # only a pass from the start may clear the alarm
            suspects[id_] = offset
        elif has_more:
            suspects[id_] = offset + MEMBERS_PER_CHECK
        elif window.reached_limit:
            suspects[id_] = 0
        else:
            windows.clamped.discard(id_)


async def _check_page(parts: Parts, window: MaterialisedWindow, offset: int) -> tuple[bool, bool]:
    """Whether a page of the members at the limit has a clamped one, and whether more follow."""
    encoding = window.board_window.encoding.in_redis(wide=window.wide)
    limit = encoding.score_limit
    if window.board_window.board.is_family:
        return await _check_family_page(parts, window, offset)
    page = ("BYSCORE", "LIMIT", offset, MEMBERS_PER_CHECK)
    members: list[bytes] = []
    for bounds in ((str(limit << encoding.b), "+inf"), ("-inf", f"({(1 - limit) << encoding.b}")):
        members += await parts.writer.client.command("ZRANGE", window.key, *bounds, *page)
    if not members or window.board_window.board.scoring.sketched:  # a sketch has no exact scores
        return bool(members), False
    scores = await parts.read(_exact_scores, board_window=window.board_window, members=members)
    return any(abs(score) > limit for score in scores), len(members) >= MEMBERS_PER_CHECK


async def _check_family_page(
    parts: Parts, window: MaterialisedWindow, offset: int
) -> tuple[bool, bool]:
    """Like `_check_page`, for any members: a family's set is not ordered by score as a whole."""
    encoding = window.board_window.encoding.in_redis(wide=window.wide)
    limit, last = encoding.score_limit, offset + MEMBERS_PER_CHECK - 1
    rows = [*map(row_in, await parts.writer.client.command("ZRANGE", window.key, offset, last))]
    members = [pair for pair, composite in rows if abs(encoding.score_of(composite)) >= limit]
    scores = await parts.read(_exact_scores, board_window=window.board_window, members=members)
    return any(abs(score) > limit for score in scores), len(rows) == MEMBERS_PER_CHECK


def _exact_scores(
    snapshot: SqliteSnapshot, board_window: BoardWindow, members: Sequence[bytes]
) -> list[int]:
    if board_window.is_combined:
        standings = combined_standings(snapshot, board_window, members, INT64_MAX)
    else:
        standings = read_standings(snapshot, board_window, members)
    return [standing.score for standing in standings if standing is not None]
