"""A member's ranks on all boards with a name prefix, such as for a level-select screen."""

from __future__ import annotations

import asyncio
from functools import partial
from itertools import chain, islice

import msgspec

from agent.boards.catalog import Board
from agent.entry import name_bytes
from agent.errors import Malformed, NotFound, NotRanked, Unavailable
from agent.ranks.subboard_lists import first_label, subboards_of
from agent.region.overload import Reads
from agent.region.range_reads import prepare_range
from agent.region.waiting import shown_after, shown_on_all_boards
from agent.service.boards.listing import accessible_boards, check_prefix
from agent.service.bulk_reads import READS_MAX
from agent.service.dispatch import RankContext, ReadAfter, action
from agent.service.ranks import MemberAnswer, member_answers, must_be_exact

ROWS_PER_BOARD = 10  # for the limit on large responses: each board needs its own script call


class BoardRank(msgspec.Struct):
    """A member's result on one board.

    window: the window ID; null if the board has no such window, or it has expired.
    total: the number of ranked members.
    entry: null if the member is not ranked.
    """

    board: str
    window: str | None
    total: int
    entry: MemberAnswer | None


class MemberRanksAnswer(msgspec.Struct):
    """A page of boards in name order. `next` is the following page's `cursor`, or null.

    With families, a page may be short or empty before the last one.
    """

    member: str
    boards: list[BoardRank]
    next: str | None


class ListMemberRanks(ReadAfter):
    """A member, and a page of boards. `cursor` is the last board of the previous page."""

    member: str
    prefix: str | None = None
    window: str | None = None
    cursor: str | None = None
    limit: int = READS_MAX
    exact: bool | None = None

    def check_before_waiting(self) -> None:
        """Reject an invalid name, prefix or cursor."""
        name_bytes(self.member)
        check_prefix(self.prefix)
        if self.cursor is not None and not self.cursor.startswith(self.prefix or ""):
            raise Malformed("must be `next` of a page with the same prefix", field="cursor")


@action("read", boards="any", load=Reads.RANKS)
async def list_member_ranks(context: RankContext, request: ListMemberRanks) -> MemberRanksAnswer:
    """List a member's scores and ranks on the boards that the caller's token can access.

    Of a family's boards, only those on which the member is ranked are listed. If the ranks of one
    board are unavailable, the request fails.
    """
    request.check_before_waiting()
    services, after = context.services, request.after
    is_projected = after is None or await shown_on_all_boards(services, after, context.until_s)
    if request.window is not None:
        _check_window(context, request)
    names, following = await _page_of_boards(context, request)
    read, rows = partial(_board_rank, context, request, is_projected=is_projected), []
    async with context.services.room_for(ROWS_PER_BOARD * len(names)):
        context.services.overload.check(Reads.RANKS)  # again, because a large page may have waited
        with context.services.batch_of(len(names)):
            results = await asyncio.gather(*map(read, names), return_exceptions=True)
    for result in results:
        if isinstance(result, BaseException):
            raise result
        if result.entry is not None or services.state.catalog.subboard(result.board) is None:
            rows.append(result)
    return MemberRanksAnswer(request.member, rows, following)


async def _page_of_boards(
    context: RankContext, request: ListMemberRanks
) -> tuple[list[str], str | None]:
    """The next boards to read, and the cursor. Of a family, only those that rank the member."""
    boards = accessible_boards(context, request.prefix, request.cursor)
    names = {*islice((board.name for board in boards if not board.is_family), request.limit + 1)}
    for family in _families(context, request):
        names |= await _ranking_subboards(context, request, family)
    page = sorted(names)[: request.limit]
    return page, page[-1] if len(names) > request.limit else None


def _families(context: RankContext, request: ListMemberRanks) -> list[Board]:
    """The families in use that may have boards with the prefix, which the caller may access."""
    catalog, prefix = context.services.state.catalog, _narrowed_prefix(context, request)
    if prefix is None or not catalog.has_families:
        return []
    boards = chain(catalog.families_over(prefix), catalog.with_prefix(prefix))
    return [board for board in boards if board.is_family and board.definition is not None]


def _narrowed_prefix(context: RankContext, request: ListMemberRanks) -> str | None:
    """The longer of the request's prefix and the token's; None if they exclude each other."""
    shorter, longer = sorted((request.prefix or "", context.caller.prefix), key=len)
    return longer if longer.startswith(shorter) else None


async def _ranking_subboards(
    context: RankContext, request: ListMemberRanks, family: Board
) -> set[str]:
    """The caller's next subboards that may rank the member: over `limit` of them, or all."""
    services, prefix = context.services, _narrowed_prefix(context, request) or ""
    try:
        window = services.whole_window(family, request.window)
    except NotFound:
        return set()
    names, member = set[str](), request.member.encode()
    first = first_label(family.name, prefix, request.cursor or "")
    while first is not None and len(names) <= request.limit:
        page = await subboards_of(services.ranks.sets, window, member, first, request.limit + 1)
        names.update(it for it in page if it.startswith(prefix) and context.caller.allows(it))
        first = first_label(family.name, prefix, page[-1]) if len(page) > request.limit else None
    return names


def _check_window(context: RankContext, request: ListMemberRanks) -> None:
    """Reject a window that no board on any page has, so that a typo is not read as no scores."""
    first_error = None
    for board in chain(accessible_boards(context, request.prefix), _families(context, request)):
        try:
            context.services.whole_window(board, request.window)
        except NotFound as error:
            first_error = first_error or error
        else:
            return
    if first_error is not None:
        raise first_error


async def _board_rank(
    context: RankContext, request: ListMemberRanks, board: str, *, is_projected: bool
) -> BoardRank:
    """Read one board. It waits for `after` itself only if it may lag behind the watermarks."""
    services, after = context.services, request.after
    try:
        window = services.window(board, request.window)
    except NotFound:
        return BoardRank(board, None, 0, None)
    await prepare_range(services, board, request.window)
    if after is not None and (window.computed or not is_projected):
        window = await shown_after(services, after, board, request.window, context.until_s)
    exact = must_be_exact(services, request.exact, after)
    try:
        (result,) = await member_answers(services, window, [request.member], None, exact=exact)
    except Unavailable as error:
        if error.code == "rebuilding" and after is not None and is_projected:
            return await _board_rank(context, request, board, is_projected=False)
        raise
    entry = None if isinstance(result, NotRanked) else result
    return BoardRank(board, window.window.id, result.total or 0, entry)
