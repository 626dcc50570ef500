"""Actions that read pages and members with their neighbors."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import islice
from typing import Any, NamedTuple

from msgspec import UNSET, UnsetType

from agent.boards.catalog import BoardWindow
from agent.boards.tiers import Move
from agent.crdt.profile import Profile
from agent.entry import Score, name_bytes
from agent.errors import Malformed, NotRanked
from agent.limits import PAGE_DEFAULT
from agent.ranks.samples import AGE_MAX_MS
from agent.ranks.views import View
from agent.region.consistency import Freshness
from agent.region.overload import Reads
from agent.region.ranked_entry import RankedEntry
from agent.region.window_lookup import ranks_expired
from agent.service.answers import (
    ComparedWindow,
    PageAnswer,
    PreviousRank,
    WindowAnswer,
    window_fields,
)
from agent.service.dispatch import RankContext, RankRead, action
from agent.service.groups import add_bands, note_waiting, page_group, selected
from agent.service.paging import cursor_text, parse_cursor
from agent.service.rank_change import compare_ranks
from agent.service.rank_rows import entries_of
from agent.service.services import RankServices


class MemberAnswer(WindowAnswer):
    """A member's rank and score.

    `top_percent` is 100 x rank / total. `neighbors` lists the adjacent members. `previous` is
    included on request and is null if the member was unranked in the previous window or that window
    has expired.

    `exact` is false if any rank in the response or the underlying scores are estimates, or if a tie
    is ordered by name, as described for pages. The `neighbors` of an estimated rank are nearby
    members, which need not be adjacent. On boards that count actors or trends, `rounded`
    abbreviates the score for display (12K). `clamped` is as in a page's entries, and makes `exact`
    false.

    With `group`, ranks and `total` refer to that group; pass it to a page read. `band`, `tier`,
    `move` and `compared_rank` are as in a page's entries.
    """

    member: str
    rank: int
    exact: bool
    score: Score
    reached_at: str | None
    data: Any
    top_percent: float
    total: int
    neighbors: list[RankedEntry]

    rounded: str | UnsetType = UNSET
    previous: PreviousRank | UnsetType | None = UNSET
    clamped: bool | UnsetType = UNSET
    band: str | UnsetType | None = UNSET
    group: str | UnsetType = UNSET
    profile: Profile | UnsetType | None = UNSET
    tier: str | UnsetType = UNSET
    move: Move | UnsetType | None = UNSET
    compared_rank: int | UnsetType | None = UNSET
    compared: ComparedWindow | UnsetType = UNSET


class ShowPage(RankRead):
    """A page, selected by `offset` or by the `cursor` of an adjacent page."""

    offset: int = 0
    limit: int = PAGE_DEFAULT
    cursor: str | None = None
    group: str | None = None
    group_of: str | None = None
    compare: str | None = None


@action("read", load=Reads.RANKS)
async def show_page(context: RankContext, request: ShowPage) -> PageAnswer:
    """List a window's members in rank order."""
    services = context.services
    board_window = services.window(request.board, request.window)
    group = await page_group(services, board_window, request.group, request.group_of)
    selection, ranks = selected(board_window, group, is_page=True), services.ranks
    limit, profiles = request.limit, request.profiles
    async with services.room_for(limit):
        services.overload.check(Reads.RANKS)  # again, because a large page may have waited
        if request.cursor is None:
            view = await ranks.page(
                board_window, request.offset, limit, selection, profiles=profiles
            )
        elif request.offset:
            raise Malformed("offset: cannot be combined with `cursor`")
        else:
            cursor = parse_cursor(request.cursor, board_window)
            view = await ranks.page_from(board_window, cursor, limit, selection, profiles=profiles)
        return await _page(services, board_window, view, request.compare)


class ShowTop(RankRead):
    """The first page of a window."""

    limit: int = PAGE_DEFAULT
    compare: str | None = None


class TopPage(WindowAnswer):
    """A first page, with the log position and region times that it includes."""

    page: PageAnswer
    lsn: int
    as_of_ms: Mapping[str, int | None]


@action("read")
async def show_top(context: RankContext, request: ShowTop) -> TopPage:
    """Read a top-N page to fill a cache. It is never shed, because the cache limits its rate."""
    services = context.services
    board_window = services.window(request.board, request.window)
    view = await services.ranks.page(board_window, 0, request.limit, profiles=request.profiles)
    page = await _page(services, board_window, view, request.compare)
    fresh = Freshness(page.as_of, page.max_lag_ms)
    return TopPage(
        page=page, lsn=view.lsn, as_of_ms=view.as_of, **window_fields(board_window, fresh)
    )


class WindowName(NamedTuple):
    """A board and the ID of one of its windows."""

    board: str
    window: str


@action("read")
async def find_window(context: RankContext, request: RankRead) -> WindowName:
    """Resolve a window's name without reading its ranks."""
    board_window = context.services.window(request.board, request.window)
    return WindowName(board_window.board_name, board_window.window.id)


async def page_answer(
    services: RankServices,
    board_window: BoardWindow,
    limit: int,
    group: str | None = None,
    compare: str | None = None,
    *,
    profiles: bool = False,
) -> PageAnswer:
    """Read the top of a window, or of one of its groups."""
    selection = selected(board_window, group, is_page=True)
    view = await services.ranks.page(board_window, 0, limit, selection, profiles=profiles)
    return await _page(services, board_window, view, compare)


async def _page(
    services: RankServices, board_window: BoardWindow, view: View, compare: str | None
) -> PageAnswer:
    entries = await entries_of(services, board_window, view)
    add_bands(board_window, view, entries)
    compared = await compare_ranks(services, board_window, compare, entries, group=view.group)
    fresh = services.freshness.shown(view.as_of)
    following = preceding = None
    if entries and view.first + len(entries) < view.total:
        following = cursor_text(board_window, view, backward=False)
    if entries and view.first:
        preceding = cursor_text(board_window, view, backward=True)
    return PageAnswer(
        **window_fields(board_window, fresh),
        offset=view.first,
        total=view.total,
        entries=entries,
        exact=UNSET if view.is_ordered else False,
        next=following,
        previous=preceding,
        group=view.group or UNSET,
        compared=compared,
        origin=services.origin(board_window.board, board_window.subboard),
    )


class ShowMember(RankRead):
    """The member to rank.

    previous: include its rank in the previous window.
    exact: whether to forbid an estimated rank; by default, `api.ranks` and the load decide.
    details: read `data` and the exact `reached_at` from the database.
    """

    member: str
    neighbors: int = 0
    previous: bool = False
    exact: bool | None = None
    details: bool = True
    group: str | None = None
    compare: str | None = None

    def check_before_waiting(self) -> None:
        """Reject an invalid name."""
        name_bytes(self.member)


@action("read", load=Reads.RANKS)
async def show_member(context: RankContext, request: ShowMember) -> MemberAnswer:
    """Get a member's rank, score and neighbors."""
    services, exact = context.services, request.exact
    name_bytes(request.member)
    if request.max_lag_ms is not None and request.max_lag_ms <= AGE_MAX_MS:
        exact = True  # the samples may be too old
    return await member_answer(
        services,
        services.window(request.board, request.window),
        request.member,
        request.neighbors,
        previous=request.previous,
        exact=rank_must_be_exact(services, exact, request.after, request.neighbors),
        details=request.details,
        group=request.group,
        compare=request.compare,
        profiles=request.profiles,
    )


def must_be_exact(
    services: RankServices, exact: bool | None, after: str | None, neighbors: int = 0
) -> bool:
    """Whether a read forbids estimates, given its arguments and `api.ranks`."""
    if services.config.api.ranks == "estimated":
        return bool(exact)
    return exact is not False or bool(after or neighbors)


def rank_must_be_exact(
    services: RankServices, exact: bool | None, after: str | None, neighbors: int
) -> bool:
    """As `must_be_exact`, except that overload allows estimates unless the read sets `exact`."""
    if exact is None and services.overload.gives_way(Reads.FAR_RANKS):
        exact = False
    return must_be_exact(services, exact, after, neighbors)


async def member_answer(  # noqa: PLR0913 -- keyword-only options
    services: RankServices,
    board_window: BoardWindow,
    member: str,
    neighbors: int,
    *,
    previous: bool,
    exact: bool,
    details: bool = True,
    group: str | None = None,
    compare: str | None = None,
    profiles: bool = False,
) -> MemberAnswer:
    """A member's rank, and on request its rank in the previous window. Raises NotRanked."""
    if exact or group is not None:
        selection = selected(board_window, group)
        view = await services.ranks.member(
            board_window, member, neighbors, selection, profiles=profiles
        )
    else:
        view = await services.ranks.estimate(board_window, member, neighbors, profiles=profiles)
    before: PreviousRank | UnsetType | None = UNSET
    if previous:
        # A response whose own rank is exact, or missing, contains no estimate.
        may_estimate = services.config.api.ranks == "estimated" and not view.exact
        before = await _previous(services, board_window, member, group, exact=not may_estimate)
    if view.member_at is None:
        error = _not_ranked(services, board_window, member, view.total, group)
        error.previous = before
        if group is not None:
            await note_waiting(services, board_window, group, member, error)
        raise error
    around = await entries_of(services, board_window, view, details=details)
    compared = await compare_ranks(
        services, board_window, compare, around, group=view.group, is_exact=view.exact
    )
    answer = _answer(board_window, view, around, services.freshness.shown(view.as_of))
    answer.previous, answer.compared = before, compared
    return answer


async def member_answers(
    services: RankServices,
    board_window: BoardWindow,
    members: Sequence[str],
    compare: str | None,
    *,
    exact: bool,
    neighbors: int = 0,
    profiles: bool = False,
) -> list[MemberAnswer | NotRanked]:
    """Read several members of a window together, each with `neighbors` on both sides."""
    read = services.ranks.members if exact else services.ranks.estimates
    views = await read(board_window, members, neighbors=neighbors, profiles=profiles)
    return await answers_of_views(services, board_window, members, views, compare)


async def answers_of_views(
    services: RankServices,
    board_window: BoardWindow,
    members: Sequence[str],
    views: Sequence[View],
    compare: str | None = None,
) -> list[MemberAnswer | NotRanked]:
    """Build each member's result from the view that was read around it."""
    remaining = iter(await entries_of(services, board_window, *views))
    rows_by_view = [(view, [*islice(remaining, len(view.rows))]) for view in views]
    exact_rows = [row for view, rows in rows_by_view if view.exact for row in rows]
    compared = {
        is_exact: await compare_ranks(
            services, board_window, compare, exact_rows, is_exact=is_exact
        )
        for is_exact in {True, *(view.exact for view in views)}
    }
    answers: list[MemberAnswer | NotRanked] = []
    for member, (view, rows) in zip(members, rows_by_view, strict=True):
        if view.member_at is None:
            answers.append(_not_ranked(services, board_window, member, view.total))
        else:
            answer = _answer(board_window, view, rows, services.freshness.shown(view.as_of))
            answer.compared = compared[view.exact]
            answers.append(answer)
    return answers


def _answer(
    board_window: BoardWindow, view: View, rows: list[RankedEntry], fresh: Freshness
) -> MemberAnswer:
    """Build the result for a ranked member. `rows` become its neighbors."""
    assert view.member_at is not None
    add_bands(board_window, view, rows)
    own = rows.pop(view.member_at)
    is_exact = view.exact and view.is_ordered and not board_window.board.scoring.estimated
    return MemberAnswer(
        board=board_window.board_name,
        window=board_window.window.id,
        as_of=fresh.as_of,
        max_lag_ms=fresh.max_lag_ms,
        member=own.member,
        rank=own.rank,
        exact=is_exact and own.clamped is UNSET,
        score=own.score,
        reached_at=own.reached_at,
        data=own.data,
        top_percent=float(f"{100 * own.rank / view.total:.4g}"),
        total=view.total,
        neighbors=rows,
        rounded=own.rounded,
        clamped=own.clamped,
        band=own.band,
        group=view.group or UNSET,
        profile=own.profile,
        tier=own.tier,
        move=own.move,
        compared_rank=own.compared_rank,
    )


async def _previous(
    services: RankServices,
    board_window: BoardWindow,
    member: str,
    group: str | None,
    *,
    exact: bool,
) -> PreviousRank | None:
    """A member's rank in the previous window; None if it has none there."""
    before = board_window.counted.series.before(board_window.window) if board_window.ends else None
    if before is None:
        return None
    earlier = board_window.other(before)
    if ranks_expired(services.state.marks, earlier, services.board_now_ms()):
        return None
    if exact:
        selection = selected(earlier, group and group.partition(":")[0])
        view = await services.ranks.member(earlier, member, 0, selection)
    else:
        view = await services.ranks.estimate(earlier, member)
    if (own := view.member) is None:
        return None
    score = board_window.definition.score_format.show(own.score)
    return PreviousRank(before.id, own.rank, score, view.total, view.group or UNSET)


def _not_ranked(
    services: RankServices,
    board_window: BoardWindow,
    member: str,
    total: int,
    group: str | None = None,
) -> NotRanked:
    board, window = board_window.board_name, board_window.window
    error = NotRanked(
        f"member: {member[:80]!r} is not in window {window.id!r} of board {board!r}, which has"
        f" {total} member{'' if total == 1 else 's'}",
        total,
    )
    if group is not None:
        where = (
            f"is not in group {group!r}" if ":" in group else f"has no rank in a {group!r} group"
        )
        error = NotRanked(
            f"member: {member[:80]!r} {where} in window {window.id!r} of board {board!r}", total
        )
    others = [spec.name for spec in board_window.definition.windows if spec.name != window.name]
    name = board_window.stored(member.encode())
    if services.state.bans.hides(name, board_window.board.scope):
        error.hint = "the member is banned; its score reappears when the ban is lifted"
    elif services.state.bans.hides(name, board_window.scope):
        error.hint = "the member is disqualified from this window"
    elif board_window.board.scoring.unranked:
        error.hint = "if the member has entries, tallyring explain shows why it is unranked"
    elif others and not board_window.counted.series.endless:
        error.hint = "other windows: " + ", ".join(f"window={name}" for name in others)
    return error
