"""A member's ranks on all boards with a name prefix, such as for a level-select screen."""

from __future__ import annotations

import asyncio
from functools import partial
from itertools import islice

import msgspec

from agent.boards.definition import COUNTERS
from agent.entry import name_bytes
from agent.errors import Malformed, NotFound, NotRanked, Unavailable
from agent.region.consistency import parse_position
from agent.region.overload import Reads
from agent.region.range_reads import prepare_range
from agent.region.waiting import shown_after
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
    """A page of boards in name order. `next` is the following page's `cursor`, or null."""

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

    If the ranks of one board are unavailable, the request fails.
    """
    request.check_before_waiting()
    is_projected = request.after is None or await _wait_once(context, request.after)
    if request.window is not None:
        _check_window(context, request)
    boards = accessible_boards(context, request.prefix, request.cursor)
    names = [board.name for board in islice(boards, request.limit)]
    read, rows = partial(_board_rank, context, request, is_projected=is_projected), []
    async with context.services.room_for(ROWS_PER_BOARD * len(names)):
        context.services.overload.check(Reads.RANKS)  # again, because a large page may have waited
        with context.services.batch_of(len(names)):
            results = await asyncio.gather(*map(read, names), return_exceptions=True)
    for result in results:
        if isinstance(result, BaseException):
            raise result
        rows.append(result)
    return MemberRanksAnswer(request.member, rows, names[-1] if any(boards) else None)


async def _wait_once(context: RankContext, after: str) -> bool:
    """Wait for a write; returns whether the watermarks cover it, which holds for all boards."""
    services = context.services
    # The write's board may be unknown here so far, so wait on one that always exists.
    await shown_after(services, after, COUNTERS, None, context.until_s)
    checks = (
        services.ranks.sets.require_write(shard, (position.inc, position.seq))
        for shard, positions in parse_position(after, services.shards.count).items()
        for position in positions
    )
    return all(await asyncio.gather(*checks))


def _check_window(context: RankContext, request: ListMemberRanks) -> None:
    """Reject a window that no board on any page has, so that a typo is not read as no scores."""
    first_error = None
    for board in accessible_boards(context, request.prefix):
        try:
            context.services.window(board.name, request.window)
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
