"""Adapters for boards: ETags and conditional changes."""

from __future__ import annotations

from agent.api.call import Call
from agent.api.http.bodies import header_tags
from agent.api.http.response import Response
from agent.service.boards.listing import TaggedBoard

IF_MATCH = (("If-Match", "Apply the change only if the board has this ETag; otherwise 409."),)


async def tagged_board(call: Call) -> Response:
    """Serve a board with its ETag."""
    board: TaggedBoard = await call.run(await call.bind())
    return call.answer(board.answer, headers={"ETag": f'"{board.tag}"'})


async def conditional(call: Call) -> object:
    """Change a board, provided that it matches any If-Match header."""
    return await call.run(await call.bind(expected=header_tags(call.request, "If-Match")))
