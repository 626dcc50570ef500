"""Actions that list and show boards."""

from __future__ import annotations

import msgspec

from agent.boards.definition_changes import tag_of
from agent.limits import PAGE_DEFAULT
from agent.service.boards.descriptions import BoardAnswer, describe
from agent.service.boards.overruled import overruled_definitions
from agent.service.dispatch import Context, Request, action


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


@action("read", boards="any")
async def list_boards(context: Context, request: ListBoards) -> BoardsAnswer:
    """List the active boards that the caller's token can access."""
    catalog, now_ms = context.services.queue.state.catalog, context.services.board_now_ms()
    boards = [board for board in catalog if context.caller.allows(board.name)]
    page = boards[request.offset : request.offset + request.limit]
    return BoardsAnswer([describe(board, now_ms) for board in page], request.offset, len(boards))


class ShowBoard(Request):
    """The board to describe."""

    board: str


@action("read")
async def show_board(context: Context, request: ShowBoard) -> TaggedBoard:
    """Get a board's definition and current windows."""
    services = context.services
    board = services.queue.state.catalog.board(request.board)
    answer = describe(board, services.board_now_ms())
    answer.overruled = await overruled_definitions(services, board)
    return TaggedBoard(answer, tag_of(board))
