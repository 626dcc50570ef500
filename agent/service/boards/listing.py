"""Actions that list and show boards."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from agent.boards.catalog import Board
from agent.boards.definition_changes import subboard_tag, tag_of
from agent.crdt.space import BOARD_NAME
from agent.errors import Malformed
from agent.limits import PAGE_DEFAULT
from agent.service.boards.descriptions import BoardAnswer, describe, describe_named
from agent.service.boards.generations import last_state
from agent.service.boards.overruled import overruled_definitions
from agent.service.dispatch import Context, RankContext, Request, action


class BoardsAnswer(msgspec.Struct):
    """A page of boards, sorted by name. `total` is the number of boards on all pages."""

    boards: list[BoardAnswer]
    offset: int
    total: int


class TaggedBoard(msgspec.Struct):
    """A board, and the tag that a conditional change of it can expect."""

    answer: BoardAnswer
    tag: str


class ListBoards(Request):
    """A page of boards."""

    offset: int = 0
    limit: int = PAGE_DEFAULT
    prefix: str | None = None


def check_prefix(prefix: str | None) -> None:
    """Reject a prefix that no board name can have, such as a glob pattern."""
    if prefix and not BOARD_NAME.fullmatch(prefix):
        raise Malformed(
            f"{prefix[:80]!r} is not the start of a board name",
            field="prefix",
            hint="use up to 64 characters from a-z, 0-9, '.', '_' and '-', starting with a letter"
            " or digit; wildcards are not supported",
        )


def accessible_boards(
    context: RankContext, prefix: str | None, cursor: str | None = None
) -> Iterator[Board]:
    """The caller's boards with a prefix in name order, starting after the name `cursor`."""
    boards = context.services.state.catalog.with_prefix(prefix or "", cursor or "")
    return (board for board in boards if context.caller.allows(board.name))


@action("read", boards="any")
async def list_boards(context: Context, request: ListBoards) -> BoardsAnswer:
    """List the active boards that the caller's token can access."""
    check_prefix(request.prefix)
    boards, now_ms = [*accessible_boards(context, request.prefix)], context.services.board_now_ms()
    page = boards[request.offset : request.offset + request.limit]
    return BoardsAnswer([describe(board, now_ms) for board in page], request.offset, len(boards))


class ShowBoard(Request):
    """The board to describe. With `retired`, it may be one that is retired and not deleted."""

    board: str
    retired: bool = False


@action("read")
async def show_board(context: Context, request: ShowBoard) -> TaggedBoard:
    """Get a board's definition and current windows."""
    services, catalog = context.services, context.services.state.catalog
    if subboard := catalog.subboard(request.board):
        if not request.retired:
            catalog.select(request.board)  # rejects a retired one
        answer = describe_named(catalog, request.board, services.board_now_ms())
        answer.overruled = []
        return TaggedBoard(answer, subboard_tag(catalog.board(subboard.family), subboard))
    if request.retired:
        board, at_ms = last_state(services, request.board)
    else:
        board, at_ms = catalog.board(request.board), services.board_now_ms()
    answer = describe(board, at_ms)
    answer.overruled = [] if board.retired else await overruled_definitions(services, board)
    return TaggedBoard(answer, tag_of(board))
