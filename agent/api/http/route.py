"""Route declarations, which the server and the OpenAPI document both read."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from inspect import getdoc
from typing import Any, Literal, TypeAlias, get_type_hints
from urllib.parse import parse_qsl

from aiohttp import web

from agent.api.http.auth import LOOPBACK, Auth, Scope, Token
from agent.boards.definition import COUNTERS
from agent.errors import Malformed

QueryValue: TypeAlias = int | bool | str | None


@dataclass(frozen=True, slots=True)
class Query:
    """A query parameter. Integers are within least..greatest; booleans are `true` or `false`.

    `required`, and `least` as a string's length, appear only in the OpenAPI document.
    `resolve` maps a value to the name of the parameter that it sets, if that can be another one.
    """

    name: str
    kind: Literal["integer", "boolean", "string"]
    summary: str
    default: QueryValue = None
    least: int = 0
    greatest: int = 2**53 - 1
    resolve: Callable[[str], str] | None = None
    required: bool = False

    def parse(self, text: str) -> QueryValue:
        """The parameter's value; Malformed if it is not of its kind, or out of its bounds."""
        if self.kind == "string":
            return text
        if self.kind == "boolean":
            if text not in ("true", "false"):
                raise Malformed(f"{self.name}: expected true or false, got {text[:40]!r}")
            return text == "true"
        digits = text.removesuffix(".0")  # JSON's 10.0 is a whole number, here as in bodies
        if not (digits.isascii() and digits.isdigit() and len(digits) <= 16):
            raise Malformed(f"{self.name}: {text[:40]!r} is not an integer")
        number = int(digits)
        if not self.least <= number <= self.greatest:
            raise Malformed(f"{self.name}: {number} is outside {self.least}..{self.greatest}")
        return number


Handler: TypeAlias = Callable[[Any], Awaitable[Any]]
"""Takes the request as an `agent.api.call.Call`; returns the answer, or a whole response."""
Boards: TypeAlias = Literal["all", "counters", "any"]

DECLARED: dict[tuple[str, str], Route] = {}
"""All routes that have a handler, by `Route.key`."""


@dataclass(slots=True, eq=False)
class Route:
    """One method of one path; decorates the handler that serves it.

    scope: what a token needs; None for routes that every client may call.
    bodies: the types of which the body is one; none where there is no body.
    codes: the errors that it has beside those that every route has.
    answer: the type of the answer, by default what the handler returns; None where it is not JSON.
    media: of an answer without a type.
    streamed: another media type in which the answer is had as a stream; empty where there is none.
    headers: the request headers that the handler reads beside Accept, each with its purpose.
    statuses: those that come with the answer; of 304 only its head does.
    boards: which boards a token must be for, where the path does not name the board: "all" for what
        concerns the ring or every board, the default; "counters" for that board; "any" where the
        handler checks each board that the request names, or shows nothing of a board.
    shard: of a ring with shards, which one serves it: "any"; "member", that of the path's member;
        "policy", the first one, whose definitions, bans and erasures the others copy;
        "policy_copy", any shard, or the first one if the request has `after`; or "each".
    merge: where each shard answers from its own data: makes one answer of the call and theirs, with
        None for shards that have nothing to say.
    lacking: codes of errors that say so, beside a `total` of 0.
    url_caller: finds the caller of a URL that holds a token, given the services, the path's
        variable parts and the query; None where the route takes no such URLs.
    """

    method: Literal["GET", "PUT", "PATCH", "POST", "DELETE"]
    path: str
    scope: Scope | None
    bodies: tuple[Any, ...] = ()
    body_required: bool = True
    query: tuple[Query, ...] = ()
    codes: tuple[str, ...] = ()
    answer: Any = None
    media: str = "application/json"
    streamed: str = ""
    headers: tuple[tuple[str, str], ...] = ()
    statuses: tuple[int, ...] = (200,)
    boards: Boards = "all"
    shard: Literal["any", "member", "policy", "policy_copy", "each"] = "any"
    merge: Callable[[Any, Sequence[Any]], Any] | None = None
    lacking: tuple[str, ...] = ()
    url_caller: Callable[[Any, Mapping[str, str], str], Token] | None = None
    handler: Handler = field(init=False)

    def __call__(self, handler: Handler) -> Route:
        """Serve the route with this handler."""
        self.handler = handler
        DECLARED[self.key] = self
        returned = get_type_hints(handler)["return"]
        if not issubclass(returned, web.StreamResponse):
            self.answer = returned
        return self

    @property
    def key(self) -> tuple[str, str]:
        """The method and the path template."""
        return self.method, self.path

    @property
    def changes_policy(self) -> bool:
        """Whether the other shards have to copy what the handler changes."""
        return self.shard == "policy" and self.method != "GET"

    @property
    def summary(self) -> str:
        """The first paragraph of the handler's docstring."""
        return " ".join((self.handler.__doc__ or "").partition("\n\n")[0].split())

    @property
    def description(self) -> str:
        """The rest of the handler's docstring."""
        return (getdoc(self.handler) or "").partition("\n\n")[2]

    def caller(self, auth: Auth, request: web.BaseRequest, parts: Mapping[str, str]) -> Token:
        """The caller, if its token has the scope and is for the boards of the request."""
        if self.scope is None:
            return LOOPBACK
        token = auth.caller(request, self.scope)
        if token.boards != "*":
            if "board" in parts:
                token.check_board(parts["board"])
            elif self.boards == "counters":
                token.check_board(COUNTERS)
            elif self.boards == "all":
                token.check_all_boards()
        return token

    def check_body(self, request: web.BaseRequest) -> None:
        """Refuse (Malformed) a body on a route that takes none."""
        if not self.bodies and self.method != "POST" and request.can_read_body:
            raise Malformed(f"body: not allowed in a {self.method} request to this path")

    def defaults(self) -> dict[str, QueryValue]:
        """The parameters of a request without a query."""
        return {query.name: query.default for query in self.query}

    @lru_cache(256)  # noqa: B019 -- routes live as long as the process
    def parse_query(self, text: str) -> Mapping[str, QueryValue]:
        """Parse a query; unknown and repeated parameters are Malformed."""
        known = {query.name: query for query in self.query}
        values = self.defaults()
        seen = set()
        try:
            pairs = parse_qsl(text, keep_blank_values=True, errors="strict", max_num_fields=32)
        except ValueError as error:
            raise Malformed(f"query: {error}") from error
        for name, value in pairs:
            query = known.get(name)
            if query is None:
                hint = (
                    f"supported parameters: {', '.join(known)}"
                    if known
                    else "this route has no query parameters"
                )
                raise Malformed(f"query: unknown parameter {name[:80]!r}", hint=hint)
            target = query.resolve(value) if query.resolve else name
            if target in seen:
                raise Malformed(f"query: duplicate parameter {target!r}")
            seen.add(target)
            values[target] = query.parse(value)
        return values
