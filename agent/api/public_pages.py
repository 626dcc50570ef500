"""Decides what a caller without a token may read: the top page of a public board."""

from __future__ import annotations

from collections.abc import Mapping

from aiohttp import hdrs

from agent.api.http.headers import EXPOSED_HEADERS
from agent.api.http.route import Route
from agent.api.page_cache import PAGE_ENTRIES_MAX
from agent.boards.windows.ranges import is_range
from agent.service.services import RankServices
from agent.service.tokens import NO_TOKEN, Token

PUBLIC = Token("public", NO_TOKEN, frozenset({"read"}))
_FREE = ("window", "limit", "max_lag_ms")  # every other parameter must have its default


def is_public(services: RankServices, route: Route, parts: Mapping[str, str], text: str) -> bool:
    """Whether a request for a page, with this query string, needs no token."""
    board = services.state.catalog.defining(parts["board"])
    if board is None or board.definition is None or not board.definition.public:
        return False
    query, defaults = route.parse_query(text), route.defaults()
    limit = query["limit"]
    return (
        isinstance(limit, int)
        and limit <= PAGE_ENTRIES_MAX
        and not is_range(str(query["window"]))  # anyone could make the agent compute thousands
        and all(value == defaults[name] for name, value in query.items() if name not in _FREE)
    )


def public_headers(status: int) -> dict[str, str]:
    """Headers that let any origin read a response, and a CDN cache it for anonymous callers."""
    return {
        hdrs.ACCESS_CONTROL_ALLOW_ORIGIN: "*",
        hdrs.ACCESS_CONTROL_EXPOSE_HEADERS: ", ".join(EXPOSED_HEADERS),
        hdrs.CACHE_CONTROL: "public, max-age=1" if status < 400 else "private, no-store",
        hdrs.VARY: hdrs.AUTHORIZATION,
    }
