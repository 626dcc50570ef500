"""Adds the members' new ranks and neighbors to the response of a write."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Protocol

from msgspec import UNSET, UnsetType

from agent.boards.catalog import BoardWindow
from agent.boards.rules.trend import KEEP_MAX
from agent.boards.windows.ranges import is_range
from agent.crdt.profile import Profile
from agent.entry import Score
from agent.errors import Malformed, NotFound, TallyringError
from agent.pairs import member_of
from agent.ranks.pending import pending_views
from agent.ranks.views import View
from agent.region.overload import Reads
from agent.region.ranked_entry import RankedEntry
from agent.region.waiting import read_after
from agent.region.window_lookup import ranked_window
from agent.service.dispatch import RankContext
from agent.service.profile_rows import add_profiles
from agent.service.ranks import MemberAnswer, answers_of_views
from agent.service.services import RankServices
from agent.service.tokens import Access
from agent.service.writes import WriteRequest, refresh_if_rejected

RANKS_MAX = 100  # per write
WRITE_NEIGHBORS_MAX = 1_000  # on each side, of all entries of a write together
_READ = Access("read", "any")


class RankedWrite(WriteRequest, kw_only=True, omit_defaults=True):
    """A write that, with `rank`, returns the members' new ranks in `window`.

    rank_wait_ms: lowers `api.rank_wait_s`, for a caller whose timeout is short.
    neighbors, profiles: as in a rank read. Each implies `rank`.

    Defaults are omitted between shards, because one of 0.10.0 rejects fields that it does not know.
    """

    rank: bool = False
    window: str | None = None
    exact: bool | None = None
    rank_wait_ms: int | None = None
    neighbors: int = 0
    profiles: bool = False

    @property
    def has_rows(self) -> bool:
        """Whether the response shows more than a number for each rank."""
        return self.neighbors > 0 or self.profiles

    @property
    def has_ranking(self) -> bool:
        """Whether to call `check_ranking` before the write, and `add_ranks` after it."""
        return self.rank or self.window is not None or self.has_rows


class Outcome(Protocol):
    """The part of a write's response that describes one entry."""

    member: str
    rank: int | UnsetType
    exact: bool | UnsetType
    neighbors: list[RankedEntry] | UnsetType
    profile: Profile | UnsetType | None

    @property
    def score(self) -> Mapping[str, Score]:
        """The member's new score by window ID."""


async def check_ranking(
    context: RankContext, request: RankedWrite, entry_count: int, *boards: str
) -> None:
    """Before a write, reject options that its response could not satisfy."""
    if request.has_rows:
        _READ.check(context.caller, None)
    elif not request.rank:
        raise Malformed(
            "requires rank=true; an entry's time determines which windows it is written to",
            field="window",
        )
    if entry_count * request.neighbors > WRITE_NEIGHBORS_MAX:
        raise Malformed(
            f"{request.neighbors} for each of {entry_count} entries exceed the limit of"
            f" {WRITE_NEIGHBORS_MAX} per write",
            field="neighbors",
            hint="request fewer neighbors, or send smaller batches",
        )
    if request.window is not None:
        await _check_window(context.services, request.window, boards)


async def _check_window(services: RankServices, window: str, boards: Sequence[str]) -> None:
    """Reject a range, or a window that none of the boards has."""
    if is_range(window):
        raise Malformed(
            "a write cannot return ranks in a range; read them afterwards", field="window"
        )

    def check() -> None:
        state, error = services.state, None
        for board in filter(None, map(state.catalog.defining, boards)):
            if board.definition is None:  # the commit queue rejects unknown boards
                continue
            if any(spec.name == window for spec in board.definition.windows):
                return  # even if it is a season that has expired
            try:
                ranked_window(board, window, state.marks, services.board_now_ms())
            except NotFound as missing:
                error = error or missing
            else:
                return
        if error is not None:
            raise error

    await refresh_if_rejected(services, check)
    check()


async def add_ranks(
    services: RankServices,
    request: RankedWrite,
    position: str,
    outcomes: Sequence[Outcome | None],
    boards: Sequence[str],
) -> None:
    """Set `rank` and the requested rows in the outcomes. `boards` has the board of each one.

    The write is already stored, so a timeout, overload, stale ranks or a failed read omit them.
    """
    by_board: dict[str, list[Outcome]] = {}
    for board, outcome in zip(boards, outcomes, strict=True):
        if outcome is not None:
            by_board.setdefault(board, []).append(outcome)
    count = sum(len({outcome.member for outcome in own}) for own in by_board.values())
    if count > RANKS_MAX or services.overload.gives_way(Reads.RANKS):
        return
    wait_s = services.config.api.rank_wait_s
    if request.rank_wait_ms is not None:
        wait_s = min(wait_s, request.rank_wait_ms / 1000)
    until_s = asyncio.get_running_loop().time() + wait_s
    with suppress(TimeoutError):
        async with asyncio.timeout_at(until_s):
            for board, own in by_board.items():
                with suppress(TallyringError):
                    await _add(services, request, board, own, position, until_s)


async def _add(
    services: RankServices,
    request: RankedWrite,
    board: str,
    outcomes: Sequence[Outcome],
    position: str,
    until_s: float,
) -> None:
    if services.ranks.staleness.shards:
        return
    board_window = services.window(board, request.window)
    if board_window.computed:
        views = await _estimated_views(services, board_window, outcomes, request.neighbors)
    else:
        members = [*{outcome.member for outcome in outcomes}]
        views = await _stored_views(services, request, board, members, position, until_s)
    ranked = {
        member_of(view.rows[view.member_at][1]).decode(): view
        for view in views
        if view.member_at is not None
    }
    answers: dict[str, MemberAnswer] = {}
    if request.has_rows:
        results = await answers_of_views(services, board_window, [*ranked], [*ranked.values()])
        answers = {each.member: each for each in results if isinstance(each, MemberAnswer)}
        if request.profiles:
            await add_profiles(services, *results)
    for outcome in outcomes:
        if (view := ranked.get(outcome.member)) is not None:
            assert view.member_at is not None
            outcome.rank = view.ranks[view.member_at]
            outcome.exact = UNSET if view.exact and view.is_ordered else False
        if (answer := answers.get(outcome.member)) is not None:
            outcome.neighbors = answer.neighbors if request.neighbors else UNSET
            outcome.profile = answer.profile


async def _stored_views(
    services: RankServices,
    request: RankedWrite,
    board: str,
    members: Sequence[str],
    position: str,
    until_s: float,
) -> list[View]:
    """Read the ranks once Redis includes the write."""
    is_exact = request.exact or services.config.api.ranks != "estimated"
    read = partial(
        services.ranks.members if is_exact else services.ranks.estimates,
        members=members,
        neighbors=request.neighbors,
        profiles=request.profiles,
    )
    return await read_after(services, position, board, request.window, until_s, read)


async def _estimated_views(
    services: RankServices, board_window: BoardWindow, outcomes: Sequence[Outcome], neighbors: int
) -> list[View]:
    """Rank the new scores among the others of a sliding or trend window's last update."""
    encoding, hides = board_window.encoding, services.state.bans.hides
    scores = {
        member: outcome.score.get(board_window.window.id)
        for outcome in outcomes
        if not hides(member := outcome.member.encode(), board_window.scope)
    }
    if board_window.is_combined:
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
    sets, look_up = services.ranks.sets, services.standings.of
    views = await pending_views(sets, board_window, composites, neighbors, look_up)
    if board_window.is_combined:
        return views
    return [view for view in views if view.member and view.member.rank <= KEEP_MAX]
