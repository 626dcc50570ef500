"""The action that describes the caller's token."""

from __future__ import annotations

import msgspec

from agent.service.dispatch import Context, Request, action


class TokenAnswer(msgspec.Struct):
    """A token's scopes, which apply to boards that match the glob pattern `boards`."""

    name: str
    scopes: list[str]
    boards: str


@action("read", boards="any")
async def show_token(context: Context, _: Request) -> TokenAnswer:
    """Get the permissions of the current token."""
    token = context.caller
    return TokenAnswer(token.name, sorted(token.scopes), token.boards)
