"""Headers of every response, and CORS: which web pages may call this agent.

A browser first sends a preflight request (OPTIONS), which has no token and is answered without
one. Cookies are never used: a page sends a token, or opens a live stream by a URL that holds one.
"""

from __future__ import annotations

from aiohttp import hdrs, web

from agent.api.http.problem import problem_response
from agent.api.http.response import AnyResponse, Response
from agent.errors import Forbidden, MethodNotAllowed

REQUEST_HEADERS = (
    "Authorization",
    "Content-Encoding",
    "Content-Type",
    "Idempotency-Key",
    "If-Match",
    "If-None-Match",
    "Last-Event-ID",
    hdrs.X_REQUEST_ID,
)
PLAYER_HEADER = "Tallyring-Player"  # readers do not forward it, so that a read counts once
STALE_HEADER = "Tallyring-Stale"
EXPOSED_HEADERS = (
    "Allow",
    "ETag",
    "Retry-After",
    "WWW-Authenticate",
    hdrs.X_REQUEST_ID,
    STALE_HEADER,
)
PREFLIGHT_S = 600  # how long a browser may cache a preflight response


class Cors:
    """Adds the common response headers, and CORS headers for the allowed `origins`."""

    def __init__(self, origins: tuple[str, ...]) -> None:
        self._origins = frozenset(origins)

    def add_headers(self, request: web.BaseRequest, response: AnyResponse) -> None:
        """Add the headers, before the head of a response is sent."""
        headers = response.headers
        headers[hdrs.X_CONTENT_TYPE_OPTIONS] = "nosniff"
        # Without this header, a shared cache may serve the response to callers without a token.
        headers.setdefault(hdrs.CACHE_CONTROL, "private, no-store")
        if not self._origins or headers.get(hdrs.ACCESS_CONTROL_ALLOW_ORIGIN) == "*":
            return
        # A cache must not serve one origin's response to another.
        headers[hdrs.VARY] = f"{headers[hdrs.VARY]}, Origin" if hdrs.VARY in headers else "Origin"
        origin = request.headers.get(hdrs.ORIGIN)
        if origin in self._origins:
            headers[hdrs.ACCESS_CONTROL_ALLOW_ORIGIN] = origin
            headers[hdrs.ACCESS_CONTROL_EXPOSE_HEADERS] = ", ".join(EXPOSED_HEADERS)

    def preflight(self, request: web.BaseRequest, error: Exception) -> Response | None:
        """Respond to a preflight request; None for other requests, or if CORS is disabled.

        Args:
            error: the router's error for OPTIONS, which lists the path's methods.
        """
        origin = request.headers.get(hdrs.ORIGIN)
        if request.method != hdrs.METH_OPTIONS or origin is None or not self._origins:
            return None
        if not isinstance(error, MethodNotAllowed):  # there is no such path
            return None
        if origin not in self._origins:
            refusal = Forbidden(
                f"Origin: cross-origin requests from {origin[:80]!r} are not allowed",
                hint="add the origin to api.origins in the agent's configuration",
            )
            return problem_response(refusal)
        return Response(
            status=204,
            headers={
                hdrs.ACCESS_CONTROL_ALLOW_METHODS: error.allow,
                hdrs.ACCESS_CONTROL_ALLOW_HEADERS: ", ".join((*REQUEST_HEADERS, PLAYER_HEADER)),
                hdrs.ACCESS_CONTROL_MAX_AGE: str(PREFLIGHT_S),
            },
        )
