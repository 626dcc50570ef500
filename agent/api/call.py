"""A request as its handler sees it, with the services that handlers use."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from aiohttp import web

from agent.api.http.auth import LOOPBACK, Token
from agent.api.http.bodies import (
    JSON,
    Body,
    answer_to,
    decoder_of,
    media_of,
    read_body,
    without_bom,
)
from agent.api.http.shares import Holding, Shares
from agent.api.services import Services
from agent.boards.catalog import BoardWindow
from agent.limits import REQUEST_BYTES_MAX


@dataclass(slots=True, eq=False)
class Call:
    """A request as its handler sees it.

    read: its body, once it was read.
    origin: if the handler runs for a shard call, the agent that the client called.
    """

    services: Services
    request: web.BaseRequest
    caller: Token
    parts: Mapping[str, str]
    query: Mapping[str, Any]
    holding: Holding | None = None
    read: bytes | None = None
    origin: str | None = None

    @property
    def holder(self) -> str:
        """The caller whose shares the request uses: a token's name, or else an address."""
        by_token = self.caller is not LOOPBACK and "Authorization" in self.request.headers
        return self.caller.name if by_token else self.request.remote or ""

    def path(self, name: str) -> str:
        """A variable part of the path, decoded. The caller's token is for its `board`."""
        return self.parts[name]

    def placed(self) -> BoardWindow:
        """The window that path and query name, or `unknown_board`, `unknown_window`."""
        return self.services.window(self.path("board"), self.query["window"])

    async def body(self, bytes_max: int = REQUEST_BYTES_MAX) -> tuple[bytes, str]:
        """Read the body; returns it with its media type. Raises as agent/api/http/bodies.py."""
        media = media_of(self.request)
        data = await self.receive(bytes_max, self.services.bodies)
        return without_bom(data) if media is JSON else data, media

    async def decode(
        self, kind: type[Body], bytes_max: int = REQUEST_BYTES_MAX, *, optional: bool = False
    ) -> Body:
        """Read and decode the body; where it is optional and missing, its type's defaults."""
        if optional and not self.request.can_read_body:
            return kind()
        body: Body = decoder_of(kind).decode(*await self.body(bytes_max))
        return body

    async def receive(self, bytes_max: int, bodies: Shares) -> bytes:
        """Read the body, which uses a share of `bodies` until the request is answered."""
        self.read = await read_body(self.request, bytes_max, self.hold(bodies))
        return self.read

    def hold(self, shares: Shares, amount: int = 0) -> Holding:
        """Take the request's one share of a resource (`Shares.take`), until it is answered."""
        self.holding = Holding(shares, self.holder)
        self.holding.grow(amount)
        return self.holding

    def answer(
        self, answer: object, status: int = 200, headers: Mapping[str, str] | None = None
    ) -> web.Response:
        """The response that carries an answer, as JSON or msgpack."""
        return answer_to(self.request, answer, status, headers)
