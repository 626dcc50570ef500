"""Sudden jumps: lists top members whose score is far better than their own certified history."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.catalog import BoardWindow
from agent.crdt.profile import Profile
from agent.entry import Score
from agent.limits import PAGE_DEFAULT
from agent.region.consistency import Freshness
from agent.region.overload import Reads
from agent.service.answers import WindowAnswer, window_fields
from agent.service.dispatch import Context, ReviewRead, action
from agent.service.finals.list_reads import read_list
from agent.service.finals.lookup import FinalRequest, find_final
from agent.service.finals.past_results import earlier_windows, past_results
from agent.service.rank_rows import entries_of
from agent.service.services import Services

REVIEWED_MAX = 1_000
HISTORY_DEFAULT, HISTORY_MAX = 8, 16
PERCENT_DEFAULTS = {"high": 200, "low": 25}  # times vary much less than points


class JumpEntry(msgspec.Struct):
    """A member to review. A `new` one is in none of the earlier windows, so its figures are null.

    best, best_window: its best earlier score, and where it was certified.
    percent: the improvement, relative to whichever of the two scores is closer to zero.
    banned: present and true if a certified member is now banned or disqualified.
    """

    rank: int
    member: str
    score: Score
    new: bool
    best: Score | None
    best_window: str | None
    percent: int | None
    banned: bool | UnsetType = UNSET
    profile: Profile | UnsetType | None = UNSET


class JumpsAnswer(WindowAnswer):
    """A page of the jumps and new members among a window's top 1,000, in rank order.

    version: of the final standings that were reviewed; null for live ranks.
    history: the earlier certified windows, newest first. Without any, nobody is listed.
    percent: the least improvement that is flagged.
    reviewed, members: how many members were reviewed, and how many the window has.
    flagged, total: the number of jumps, and of entries including new members, on all pages.
    """

    version: int | None
    history: list[str]
    percent: int
    reviewed: int
    members: int
    flagged: int
    total: int
    offset: int
    entries: list[JumpEntry]


class ListJumps(ReviewRead):
    """A page of a window's sudden jumps."""

    history: int = HISTORY_DEFAULT
    percent: int | None = None
    offset: int = 0
    limit: int = PAGE_DEFAULT


class _Top(NamedTuple):
    rows: list[tuple[int, str, int]]  # rank, member and stored score
    members: int
    version: int | None
    fresh: Freshness


@action("read", load=Reads.FRIENDS, placement="policy")
async def list_jumps(context: Context, request: ListJumps) -> JumpsAnswer:
    """List top members whose score is far better than in their earlier certified windows."""
    services = context.services
    board = services.state.catalog.board(request.board)
    board_window = board.place(board.resolve(request.window, services.board_now_ms()))
    windows = earlier_windows(board_window, request.history, "window")
    top = await _top(services, board_window)
    history, bests = await _bests(services, board_window, windows, [row[1] for row in top.rows])
    score_format, low = board_window.definition.score_format, board_window.definition.low
    order = score_format.columns[0].order if score_format.columns else "low" if low else "high"
    threshold, entries = request.percent or PERCENT_DEFAULTS[order], []
    for rank, member, score in top.rows if history else ():
        best, best_window = bests.get(member, (None, None))
        percent = None if best is None else _percent_better(board_window, score, best)
        if percent is None or percent >= threshold:
            shown, shown_best = score_format.show(score), score_format.show_optional(best)
            entry = JumpEntry(rank, member, shown, best is None, shown_best, best_window, percent)
            entry.banned = services.state.bans.hides(member.encode(), board_window.scope) or UNSET
            entries.append(entry)
    return JumpsAnswer(
        **window_fields(board_window, top.fresh),
        version=top.version,
        history=history,
        percent=threshold,
        reviewed=len(top.rows),
        members=top.members,
        flagged=sum(not entry.new for entry in entries),
        total=len(entries),
        offset=request.offset,
        entries=entries[request.offset : request.offset + request.limit],
    )


def _percent_better(board_window: BoardWindow, score: int, best: int) -> int:
    score, best = map(board_window.definition.score_format.leading, (score, best))
    gain = best - score if board_window.definition.low else score - best
    return min(100 * gain // max(1, min(abs(score), abs(best))), 2**53 - 1)  # exact in JSON


async def _top(services: Services, board_window: BoardWindow) -> _Top:
    """The top of the final standings, which decide prizes, or else of the live ranks."""
    board, window = board_window.board.name, board_window.window.id
    requested = await find_final(services, FinalRequest(board=board, window=window))
    if (certificate := requested.final.in_force) is None:
        view = await services.ranks.page(services.window(board, window), 0, REVIEWED_MAX)
        entries = await entries_of(services, board_window, view, details=False)
        stored = board_window.definition.score_format.stored
        rows = [(entry.rank, entry.member, stored(entry.score)) for entry in entries]
        return _Top(rows, view.total, None, services.freshness.shown(view.as_of))
    numbers = range(min(certificate.members, REVIEWED_MAX))
    final = await read_list(services, requested, certificate, lambda its: [*map(its.row, numbers)])
    rows = [(row.rank, row.member.decode(), row.score) for row in final if row.member]
    fresh = services.freshness.of(services.queue.state)
    return _Top(rows, certificate.members, certificate.version, fresh)


async def _bests(
    services: Services, board_window: BoardWindow, windows: Sequence[str], members: Sequence[str]
) -> tuple[list[str], dict[str, tuple[int, str]]]:
    """Those `windows` that are certified, and each member's best score in them with its window."""
    history, sign = [], -1 if board_window.definition.low else 1
    bests: dict[str, tuple[int, str]] = {}
    for window in windows:
        if past := await past_results(services, board_window.board, window, members):
            history.append(window)
            for member, result in past.by_member.items():
                if member not in bests or sign * result.score > sign * bests[member][0]:
                    bests[member] = result.score, window
    return history, bests
