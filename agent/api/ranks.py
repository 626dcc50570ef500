"""Ranks: routes that show pages and members with their neighbours, and new ranks for writes.

Order and scores come from Redis in one script call, so a page never contradicts itself. The exact
time and the entry's data come from SQLite, and are shown only if the score is the same there.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from typing import Any

from aiohttp import web
from msgspec import UNSET, UnsetType

from agent.api.answers import PageAnswer, RankedEntry, WindowAnswer, about
from agent.api.call import Call
from agent.api.http.bodies import JSON, answer_media, not_modified
from agent.api.http.problem import PreviousRank
from agent.api.http.route import Query, Route
from agent.api.page_cache import PAGE_ENTRIES_MAX, tag_of
from agent.api.paging import cursor_text, parse_cursor
from agent.api.queries import AFTER, LIMIT, MAX_LAG, OFFSET, RANK_CODES, WINDOW
from agent.api.services import Services
from agent.api.waiting import placed_after
from agent.boards.catalog import BoardWindow
from agent.boards.definition import Definition
from agent.boards.rules.base import Standing
from agent.crdt import body
from agent.crdt.total import NEVER_MS
from agent.entry import Score, name_bytes, rfc3339
from agent.errors import Malformed, NotRanked, Refused
from agent.limits import NEIGHBORS_MAX
from agent.ranks.reads import Ranked, View
from agent.region.abbreviation import rounded
from agent.region.consistency import Freshness, freshness_of
from agent.region.overload import Reads
from agent.region.region import is_gone
from agent.region.waiting import shown_after

RANK_ENTRIES_MAX = 100  # of one write: one call reads all


CURSOR = Query(
    "cursor",
    "string",
    "The `next` or `previous` value of a page. Stays valid while ranks change.",
    least=1,
)
PREVIOUS = Query("previous", "boolean", "Include the member's rank in the previous window.", False)
EXACT = Query(
    "exact",
    "boolean",
    "`false` allows an estimated rank far down a sharded board; `true` forbids it. By default,"
    " ranks are estimated only during overload.",
)
DETAILS = Query(
    "details",
    "boolean",
    "`false` reads only Redis, which is faster, especially with shards: `data` is null, and"
    " `reached_at` has the resolution used for ties (null with ties `shared` or `member`).",
    True,
)
NEIGHBORS = Query(
    "neighbors", "integer", "Number of neighbors to return on each side.", 0, 0, NEIGHBORS_MAX
)


class MemberAnswer(WindowAnswer):
    """A member's rank and score.

    `top_percent` is 100 x rank / total. `neighbors` lists the adjacent members. `previous` is
    included on request and is null if the member was unranked in the previous window or that window
    has expired.

    `exact` is false if the rank or the underlying scores are estimates. On boards that count actors
    or trends, `rounded` abbreviates the score for display (12K). `clamped` is as in a page's
    entries, and makes `exact` false.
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


@Route(
    "GET",
    "/v1/boards/{board}/entries",
    "read",
    answer=PageAnswer,
    query=(WINDOW, OFFSET, LIMIT, CURSOR, AFTER, MAX_LAG),
    codes=RANK_CODES,
    headers=(("If-None-Match", "ETag of a cached page. Returns 304 if it is unchanged."),),
    statuses=(200, 304),
)
async def show_page(call: Call) -> web.Response:
    """List a window's members in rank order."""
    services, query = call.services, call.query
    placed = await placed_after(call, call.path("board"), query["window"])
    async with services.room_for(query["limit"]):
        if query["cursor"] is not None:
            return await _page_from(call, placed)
        return await _page_at(call, placed)


async def _page_at(call: Call, placed: BoardWindow) -> web.Response:
    services, query, request = call.services, call.query, call.request
    offset, limit = query["offset"], query["limit"]
    top = not offset and limit <= PAGE_ENTRIES_MAX and query["after"] is None
    top = top and answer_media(request) is JSON
    top = top and "no-cache" not in request.headers.get("Cache-Control", "")
    state, now_ms, key = services.queue.state, services.now_ms(), ("", "", 0)
    if top:
        key = (placed.board.name, placed.window.id, limit)
        kept = services.top.find(key, state, now_ms, request, query["max_lag_ms"])
        if kept is not None:
            return kept
    else:
        services.overload.check(Reads.RANKS)
    since = services.top.since(state, placed.board.name)
    view = await services.ranks.page(placed, offset, limit)
    page = await _page(services, placed, view)
    freshness_of(view.as_of, now_ms).require(query["max_lag_ms"])
    if top:
        # Where another agent of the region projects, the lsn is one of its log.
        followed = view.lsn >= since or not services.projector.follows
        keep = followed and services.config.api.cache_top_pages
        return services.top.answer(key, state, now_ms, page, view.as_of, request, keep=keep)
    return _tagged(call, page)


async def _page_from(call: Call, placed: BoardWindow) -> web.Response:
    services, query = call.services, call.query
    if query["offset"]:
        raise Malformed("offset: cannot be combined with `cursor`")
    services.overload.check(Reads.RANKS)
    cursor = parse_cursor(query["cursor"], placed)
    view = await services.ranks.page_from(placed, cursor, query["limit"])
    page = await _page(services, placed, view)
    freshness_of(view.as_of, services.now_ms()).require(query["max_lag_ms"])
    return _tagged(call, page)


def _tagged(call: Call, page: PageAnswer) -> web.Response:
    headers = {"ETag": tag_of(page), "Cache-Control": "private, no-cache"}
    if not_modified(call.request, headers["ETag"]):
        return web.Response(status=304, headers=headers)
    return call.answer(page, headers=headers)


async def page_answer(services: Services, placed: BoardWindow, limit: int) -> PageAnswer:
    """Read the top of a window."""
    return await _page(services, placed, await services.ranks.page(placed, 0, limit))


async def _page(services: Services, placed: BoardWindow, view: View) -> PageAnswer:
    entries = await completed(services, placed, view.entries)
    fresh = services.freshness.shown(view.as_of)
    following = preceding = None
    if view.entries and view.first + len(view.entries) < view.total:
        following = cursor_text(placed, view.entries[-1], backward=False)
    if view.entries and view.first:
        preceding = cursor_text(placed, view.entries[0], backward=True)
    return PageAnswer(
        **about(placed, fresh),
        offset=view.first,
        total=view.total,
        entries=entries,
        next=following,
        previous=preceding,
    )


@Route(
    "GET",
    "/v1/boards/{board}/entries/{member}",
    "read",
    query=(WINDOW, NEIGHBORS, PREVIOUS, EXACT, DETAILS, AFTER, MAX_LAG),
    codes=(*RANK_CODES, "not_ranked"),
)
async def show_member(call: Call) -> MemberAnswer:
    """Get a member's rank, score and neighbors."""
    services, query, member = call.services, call.query, call.path("member")
    name_bytes(member)
    services.overload.check(Reads.RANKS)
    placed = await placed_after(call, call.path("board"), query["window"])
    exact = query["exact"]
    if exact is None:
        exact = not services.overload.gives_way(Reads.FAR_RANKS)
    answer = await member_answer(
        services,
        placed,
        member,
        query["neighbors"],
        previous=query["previous"],
        exact=exact,
        details=query["details"],
    )
    if query["max_lag_ms"] is not None:
        Freshness(answer.as_of, answer.max_lag_ms).require(query["max_lag_ms"])
    return answer


async def member_answer(
    services: Services,
    placed: BoardWindow,
    member: str,
    neighbors: int,
    *,
    previous: bool,
    exact: bool = True,
    details: bool = True,
) -> MemberAnswer:
    """A member's rank, if wanted with that in the window before; or NotRanked."""
    ranks = services.ranks
    if exact or neighbors:
        view = await ranks.member(placed, member, neighbors)
    else:
        view = await ranks.about(placed, member)
    before = await _previous(services, placed, member) if previous else UNSET
    if view.member is None:
        error = _not_ranked(services, placed, member, view.total)
        error.previous = before
        raise error
    around = await completed(services, placed, view.entries, details=details)
    own = around.pop(view.entries.index(view.member))
    answer = _answer(placed, own, view.total, around, services.freshness.shown(view.as_of))
    answer.exact = answer.exact and view.exact
    answer.previous = before
    return answer


async def member_answers(
    services: Services, placed: BoardWindow, members: Sequence[str]
) -> list[MemberAnswer | NotRanked]:
    """Read several members of a window together, without neighbours."""
    views = await services.ranks.members(placed, members)
    entries = [view.member for view in views if view.member is not None]
    shown = iter(await completed(services, placed, entries))
    answers: list[MemberAnswer | NotRanked] = []
    for member, view in zip(members, views, strict=True):
        if view.member is None:
            answers.append(_not_ranked(services, placed, member, view.total))
        else:
            fresh = services.freshness.shown(view.as_of)
            answers.append(_answer(placed, next(shown), view.total, [], fresh))
    return answers


def _answer(
    placed: BoardWindow, own: RankedEntry, total: int, others: list[RankedEntry], fresh: Freshness
) -> MemberAnswer:
    return MemberAnswer(
        board=placed.board.name,
        window=placed.window.id,
        as_of=fresh.as_of,
        max_lag_ms=fresh.max_lag_ms,
        member=own.member,
        rank=own.rank,
        exact=not placed.definition.rule_type.estimated and own.clamped is UNSET,
        score=own.score,
        reached_at=own.reached_at,
        data=own.data,
        top_percent=float(f"{100 * own.rank / total:.4g}"),
        total=total,
        neighbors=others,
        rounded=own.rounded,
        clamped=own.clamped,
    )


async def _previous(services: Services, placed: BoardWindow, member: str) -> PreviousRank | None:
    """A member's rank in the previous window; None if it has none there."""
    before = placed.counted.series.before(placed.window) if placed.ends else None
    if before is None:
        return None
    earlier = placed.board.place(before)
    if is_gone(services.queue.state, earlier, services.board_now_ms()):
        return None
    view = await services.ranks.member(earlier, member, 0)
    if view.member is None:
        return None
    score = placed.definition.score_format.show(view.member.score)
    return PreviousRank(before.id, view.member.rank, score, view.total)


async def ranks_of(
    services: Services, board: str, window: str | None, members: Collection[str], after: str
) -> dict[str, int]:
    """The ranks of members in a window (by name or id; None: the board's first one), once the rank
    store includes a write (by its position); none where that takes too long, or under load.

    The write was stored already when this is asked, so nothing here is an error.
    """
    if len(members) > RANK_ENTRIES_MAX or services.overload.gives_way(Reads.RANKS):
        return {}
    until_s = asyncio.get_running_loop().time() + services.config.api.rank_wait_s
    try:
        async with asyncio.timeout_at(until_s):
            placed = await shown_after(services, after, board, window, until_s)
            views = await services.ranks.members(placed, [*members])
            entries = [view.member for view in views if view.member is not None]
            return {entry.member: entry.rank for entry in entries}
    except (TimeoutError, Refused):
        return {}


def _not_ranked(services: Services, placed: BoardWindow, member: str, total: int) -> NotRanked:
    board, window = placed.board.name, placed.window
    error = NotRanked(
        f"member: {member[:80]!r} is not in window {window.id!r} of board {board!r}, which has"
        f" {total} member{'' if total == 1 else 's'}",
        total,
    )
    others = [spec.name for spec in placed.definition.windows if spec.name != window.name]
    if services.queue.state.bans.hides(member.encode(), board):
        error.hint = "the member is banned; its score reappears when the ban is lifted"
    elif placed.board.scoring.unranked:
        error.hint = "if the member has entries, tallyring explain shows why it is unranked"
    elif others and not placed.counted.series.endless:
        error.hint = "other windows: " + ", ".join(f"window={name}" for name in others)
    return error


async def completed(
    services: Services, placed: BoardWindow, shown: Sequence[Ranked], *, details: bool = True
) -> list[RankedEntry]:
    """Add exact times and data from SQLite to entries from Redis."""
    if not shown:
        return []
    definition = placed.definition
    standings: Sequence[Standing | None] = [None] * len(shown)
    if not placed.computed and (details or any(row.clamped for row in shown)):
        standings = await services.standings.of(placed, shown)
    return [_entry(ranked, own, definition) for ranked, own in zip(shown, standings, strict=True)]


def _entry(ranked: Ranked, own: Standing | None, definition: Definition) -> RankedEntry:
    score, reached_ms, data = ranked.score, ranked.reached_ms, None
    if own is not None and (own.score == score or ranked.clamped):
        score, data = own.score, body.unpack(own.data)
        reached_ms = None if own.reached_ms == NEVER_MS else own.reached_ms
    reached_at = None if reached_ms is None else rfc3339(reached_ms)
    short = rounded(score) if definition.rule_type.rounded else UNSET
    shown = definition.score_format.show(score)
    clamped = True if ranked.clamped and own is None else UNSET
    return RankedEntry(ranked.rank, ranked.member, shown, reached_at, data, short, clamped)
