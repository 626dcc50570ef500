"""Adds the members' new ranks to the response of a write."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import NamedTuple

from msgspec import UNSET

from agent.boards.catalog import BoardWindow
from agent.boards.rules.trend import KEEP_MAX
from agent.errors import Malformed, NotFound, Refused
from agent.ranks.pending import pending_ranks
from agent.region.counting import Counted, EntryAnswer
from agent.region.overload import Reads
from agent.region.rank_region import window_of
from agent.region.waiting import read_after
from agent.service.services import RankServices
from agent.service.writes import WriteRequest, refresh_if_rejected

RANKS_MAX = 100  # per write


class RankedWrite(WriteRequest, kw_only=True, omit_defaults=True):
    """A write that, with `rank`, returns the members' new ranks in `window`.

    rank_wait_ms: lowers `api.rank_wait_s`, for a caller whose timeout is short.

    Defaults are omitted between shards, because one of 0.10.0 rejects fields that it does not know.
    """

    rank: bool = False
    window: str | None = None
    exact: bool | None = None
    rank_wait_ms: int | None = None


class _Rank(NamedTuple):
    rank: int
    is_exact: bool


async def check_window(services: RankServices, request: RankedWrite, *boards: str) -> None:
    """Before a write, reject a `window` that none of its boards has."""
    window = request.window
    if not request.rank:
        raise Malformed(
            "requires rank=true; an entry's time determines which windows it is written to",
            field="window",
        )

    def check() -> None:
        state, error = services.state, None
        for board in filter(None, map(state.catalog.find, boards)):
            if board.definition is None:  # the commit queue rejects unknown boards
                continue
            if any(spec.name == window for spec in board.definition.windows):
                return  # even if it is a season that has expired
            try:
                window_of(services, state, board, window)
            except NotFound as missing:
                error = error or missing
            else:
                return
        if error is not None:
            raise error

    await refresh_if_rejected(services, check)
    check()


async def add_ranks(
    services: RankServices, request: RankedWrite, counted: Counted, boards: Sequence[str]
) -> None:
    """Set `rank` in the answers. `boards` has the board of each one.

    The write is already stored, so a timeout, overload, stale ranks or a failed read omit ranks.
    """
    by_board: dict[str, list[EntryAnswer]] = {}
    for board, answer in zip(boards, counted.answers, strict=True):
        if answer is not None:
            by_board.setdefault(board, []).append(answer)
    count = sum(len({answer.member for answer in answers}) for answers in by_board.values())
    if count > RANKS_MAX or services.overload.gives_way(Reads.RANKS):
        return
    wait_s = services.config.api.rank_wait_s
    if request.rank_wait_ms is not None:
        wait_s = min(wait_s, request.rank_wait_ms / 1000)
    until_s = asyncio.get_running_loop().time() + wait_s
    with suppress(TimeoutError):
        async with asyncio.timeout_at(until_s):
            for board, answers in by_board.items():
                with suppress(Refused):
                    await _add(services, request, board, answers, counted.position, until_s)


async def _add(
    services: RankServices,
    request: RankedWrite,
    board: str,
    answers: Sequence[EntryAnswer],
    position: str,
    until_s: float,
) -> None:
    if services.ranks.staleness.shards:
        return
    board_window = services.window(board, request.window)
    if board_window.computed:
        ranks = await _estimated_ranks(services, board_window, answers)
    else:
        members = {answer.member for answer in answers}
        ranks = await _stored_ranks(services, request, board, members, position, until_s)
    for answer in answers:
        if (own := ranks.get(answer.member)) is not None:
            answer.rank, answer.exact = own.rank, UNSET if own.is_exact else False


async def _stored_ranks(
    services: RankServices,
    request: RankedWrite,
    board: str,
    members: Collection[str],
    position: str,
    until_s: float,
) -> dict[str, _Rank]:
    """Read the ranks once Redis includes the write."""
    is_exact = request.exact or services.config.api.ranks != "estimated"
    read = services.ranks.members if is_exact else services.ranks.estimates
    views = await read_after(
        services, position, board, request.window, until_s, lambda shown: read(shown, [*members])
    )
    return {
        row.member: _Rank(row.rank, view.exact and view.is_ordered)
        for view in views
        for row in view.entries
    }


async def _estimated_ranks(
    services: RankServices, board_window: BoardWindow, answers: Sequence[EntryAnswer]
) -> dict[str, _Rank]:
    """Rank the new scores among the others of a sliding or trend window's last update."""
    encoding, hides = board_window.encoding, services.state.bans.hides
    scores = {
        member: answer.score.get(board_window.window.id)
        for answer in answers
        if not hides(member := answer.member.encode(), board_window.scope)
    }
    if board_window.slides:
        standings = await services.standings.of(board_window, [*scores]) if scores else ()
        composites = {
            member: encoding.composite(standing.score, standing.reached_ms)
            for member, standing in zip(scores, standings, strict=True)
            if standing is not None
        }
    else:
        composites = {
            member: min(score, encoding.score_limit) << encoding.b
            for member, score in scores.items()
            if isinstance(score, int)
        }
    ranks = await pending_ranks(services.ranks.sets, board_window, composites)
    return {
        member.decode(): _Rank(rank, False)
        for member, rank in ranks.items()
        if board_window.slides or rank <= KEEP_MAX
    }
