"""Binds an HTTP request to an action."""

from __future__ import annotations

from collections.abc import Awaitable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, get_type_hints

from aiohttp import web

from agent.api.frontend import Frontend
from agent.api.http.bodies import (
    JSON,
    answer_to,
    decoder_of,
    media_of,
    read_body,
    without_bom,
)
from agent.api.http.response import Response
from agent.api.http.route import Route
from agent.api.http.shares import Holding, Shares
from agent.service.dispatch import Action, Request, dispatch
from agent.service.services import RankServices, Services
from agent.service.tokens import LOOPBACK, Token


@dataclass(slots=True, eq=False)
class RankCall:
    """An authorized HTTP request, with its decoded path variables and query.

    Readers serve the routes whose adapters need only this, and forward the others.
    """

    frontend: Frontend
    services: RankServices
    route: Route
    request: web.BaseRequest
    caller: Token
    parts: Mapping[str, str]
    query: Mapping[str, Any]
    holding: Holding | None = None

    async def bind(self, **fields: object) -> Any:
        """Build the action's request from the path, the query, the body and further `fields`."""
        route = self.route
        if route.body and (route.body_required or self.request.can_read_body):
            fields[route.body] = decoder_of(route.bodies[0]).decode(*await self.body())
        return route.action.request_type(**self.parts, **self.query, **fields)

    def run(self, request: Request) -> Awaitable[Any]:
        """Dispatch a request to the route's action."""
        return dispatch(self.services, self.caller, self.route.action, request)

    @property
    def holder(self) -> str:
        """The caller whose quotas the request uses: a token's name, or else an IP address."""
        by_token = self.caller is not LOOPBACK and "Authorization" in self.request.headers
        return self.caller.name if by_token else self.request.remote or ""

    async def body(self) -> tuple[bytes, str]:
        """Return the body and its media type. Raises the errors of `media_of` and `read_body`."""
        media = media_of(self.request)
        data = await self.receive(self.route.body_bytes_max, self.frontend.bodies)
        return without_bom(data) if media is JSON else data, media

    def receive(self, bytes_max: int, bodies: Shares) -> Awaitable[bytes]:
        """Read the body, which counts toward the `bodies` quota until the handler returns."""
        return read_body(self.request, bytes_max, partial(self.hold, bodies))

    def hold(self, shares: Shares, amount: int) -> None:
        """Reserve at least `amount` until the handler returns. A request may use only one quota."""
        self.holding = self.holding or Holding(shares, self.holder)
        assert self.holding.shares is shares
        self.holding.grow(amount)

    def answer(
        self, answer: object, status: int = 200, headers: Mapping[str, str] | None = None
    ) -> Response:
        """Encode a result as a JSON or msgpack response."""
        return answer_to(self.request, answer, status, headers)


class Call(RankCall):
    """A request that only agents serve."""

    __slots__ = ()
    services: Services


def runs_on_readers(route: Route) -> bool:
    """Whether a route's adapter and action are declared to need only what a reader has."""
    if route.adapter is not None and Call in get_type_hints(route.adapter).values():
        return False
    return not isinstance(route.target, Action) or route.target.runs_on_readers
