"""Route declarations, which the server and the OpenAPI document both read."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from inspect import getdoc
from typing import Any, Literal, NamedTuple, TypeAlias, get_args, get_type_hints
from urllib.parse import parse_qsl

import msgspec
from aiohttp import web

from agent.api.http.auth import Auth
from agent.api.http.response import AnyResponse, Response, Stream
from agent.errors import Malformed
from agent.limits import REQUEST_BYTES_MAX
from agent.service.dispatch import Action
from agent.service.tokens import LOOPBACK, Access, Scope, Token

QueryValue: TypeAlias = int | bool | str | None
RESPONSE_TYPES = (Response, Stream, AnyResponse)


@dataclass(frozen=True, slots=True)
class Query:
    """A query parameter. Integers are within least..greatest; booleans are `true` or `false`.

    `required`, and `least` as a string's length, appear only in the OpenAPI document.
    `numeric` matches the values of a string parameter that are passed on as integers.
    """

    name: str
    kind: Literal["integer", "boolean", "string"]
    summary: str
    default: QueryValue = None
    least: int = 0
    greatest: int = 2**53 - 1
    required: bool = False
    numeric: re.Pattern[str] | None = None

    def parse(self, text: str) -> QueryValue:
        """Parse a value. Raises Malformed if it has the wrong type or is out of range."""
        if self.kind == "string":
            return int(text) if self.numeric and self.numeric.fullmatch(text) else text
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


class Tag(NamedTuple):
    """A group of routes in the OpenAPI document, from which generators make one class."""

    name: str
    description: str


Handler: TypeAlias = Callable[[Any], Awaitable[Any]]
"""Takes the request as an `agent.api.call.Call`; returns the answer, or a whole response."""


@dataclass(slots=True, eq=False)
class Route:
    """Binds one method of one path to an action.

    The path's variables and the query parameters become the request's fields of the same names.

    target: the action; or a handler, for what exists only in HTTP, such as probes and streams.
    name: the OpenAPI operation ID, if the target's name is unclear without its module.
    body: the request's field that receives the body. The body is optional if it has a default.
    adapter: replaces the plain binding, to handle headers, unusual bodies or streams.
    access: what a handler requires of a token; None if every client may call it.
    bodies: the accepted body types, if the adapter decodes it.
    codes: its errors, other than those that every route has.
    answer: the type of the response, by default the target's result; None if it is not JSON.
    media: the response's media type, if `answer` is None.
    streamed: another media type in which the response is streamed; empty if there is none.
    headers: the request headers that it reads other than Accept, each with its purpose.
    statuses: those of a successful response.
    url_caller: finds the caller of a URL that holds a token, given the services, the path's
        variable parts and the query; None if the route accepts no such URLs.
    is_public: whether a request needs no token, given the services, this route, the path's
        variable parts and the query; None if it always does.
    """

    method: Literal["GET", "PUT", "PATCH", "POST", "DELETE"]
    path: str
    target: Action[Any, Any] | Handler
    name: str = ""
    body: str = ""
    body_bytes_max: int = REQUEST_BYTES_MAX
    query: tuple[Query, ...] = ()
    codes: tuple[str, ...] = ()
    adapter: Handler | None = None
    access: Access | None = None
    bodies: tuple[Any, ...] = ()
    answer: Any = None
    media: str = "application/json"
    streamed: str = ""
    headers: tuple[tuple[str, str], ...] = ()
    statuses: tuple[int, ...] = (200,)
    url_caller: Callable[[Any, Mapping[str, str], str], Token] | None = None
    is_public: Callable[[Any, Route, Mapping[str, str], str], bool] | None = None
    body_required: bool = field(init=False, default=True)
    tag: Tag = field(init=False)
    action: Action[Any, Any] = field(init=False)
    function: Callable[..., Any] = field(init=False)

    def __post_init__(self) -> None:
        """Derive the access rule and the types of body and response from the target."""
        if isinstance(self.target, Action):
            self.action, self.access = self.target, self.target.access
            self.function, returned = self.target.function, self.target.result_type
        else:
            self.function = self.adapter = self.target
            returned = get_type_hints(self.target)["return"]
        if self.answer is None and returned not in RESPONSE_TYPES:
            self.answer = returned
        if self.body:
            fields = msgspec.structs.fields(self.action.request_type)
            (body,) = (each for each in fields if each.name == self.body)
            self.bodies = get_args(body.type)[:1] or (body.type,)  # without `| None`
            self.body_required = body.required

    @property
    def scope(self) -> Scope | None:
        """The scope that a token needs; None if every client may call the route."""
        return None if self.access is None else self.access.scope

    @property
    def needs_all_boards(self) -> bool:
        """Whether it rejects every token that is restricted to some boards."""
        return (
            self.access is not None and self.access.boards == "all" and "{board}" not in self.path
        )

    @property
    def summary(self) -> str:
        """The first paragraph of the target's docstring."""
        return " ".join((self.function.__doc__ or "").partition("\n\n")[0].split())

    @property
    def description(self) -> str:
        """The rest of the target's docstring."""
        return (getdoc(self.function) or "").partition("\n\n")[2]

    def caller(self, auth: Auth, request: web.BaseRequest, parts: Mapping[str, str]) -> Token:
        """Authenticate and authorize a request, before its body is read."""
        if self.access is None:
            return LOOPBACK
        token = auth.caller(request)
        self.access.check(token, parts.get("board"))
        return token

    def check_body(self, request: web.BaseRequest) -> None:
        """Raise Malformed if a request other than POST has a body that the route does not use."""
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
            if name in seen:
                raise Malformed(f"query: duplicate parameter {name!r}")
            seen.add(name)
            values[name] = query.parse(value)
        return values


def tagged(name: str, description: str, routes: tuple[Route, ...]) -> tuple[Route, ...]:
    """Put routes in one group of the OpenAPI document, and return them."""
    for route in routes:
        route.tag = Tag(name, description)
    return routes
