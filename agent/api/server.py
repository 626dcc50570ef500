"""HTTP server of an agent: finds each request's route, runs its action, counts it.

There are no middlewares and no aiohttp application: between aiohttp's parser and the dispatcher a
request passes through one coroutine.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import partial
from secrets import token_hex
from time import perf_counter
from typing import TYPE_CHECKING, NamedTuple, TypeAlias

import structlog
from aiohttp import hdrs, web
from prometheus_client import ProcessCollector
from prometheus_client.registry import Collector

from agent.api.call import Call
from agent.api.frontend import Frontend
from agent.api.http.bodies import answer_to
from agent.api.http.connections import BoundedServer
from agent.api.http.headers import PLAYER_HEADER, STALE_HEADER, Cors
from agent.api.http.listener import TlsRequired, check_transport, has_stale_context
from agent.api.http.problem import problem_response
from agent.api.http.response import AnyResponse, Response
from agent.api.http.route import RESPONSE_TYPES, Route
from agent.api.http.router import Router
from agent.api.live import EVENT_STREAM
from agent.api.metrics import METRICS, Sources, TableCollector
from agent.api.probes import HealthAnswer, ReadyAnswer
from agent.api.public_pages import PUBLIC, public_headers
from agent.api.routes import ROUTES
from agent.api.while_joining import check_joined
from agent.errors import Forbidden, Malformed, Unauthorized, Unavailable, drop_frames
from agent.ranks.staleness import Staleness
from agent.region.counts import Counts, Durations
from agent.scheduling.background_loop import is_set_within
from agent.service.services import Services
from agent.service.tokens import Token
from agent.tls import TLS_REQUIRED

if TYPE_CHECKING:  # optional at run time
    from agent.host.tracing import Tracing

log = structlog.get_logger("tallyring.api")

Handler: TypeAlias = Callable[[web.BaseRequest], Awaitable[AnyResponse]]

UNKNOWN = "unknown"
CLIENTS_ID = re.compile("[!-~]{1,64}")
START_S = 5.0  # more than agents wait for each other's confirmation when they start together


class Site(NamedTuple):
    """What differs between the servers of agents and readers.

    check: raises `busy` if the process cannot serve a route yet; it gets the path's variables.
    """

    routes: Iterable[Route]
    check: Callable[[Route, Mapping[str, str]], None]
    metrics: Collector


@dataclass(frozen=True, slots=True)
class _Target:
    route: Route
    no_query: dict[str, int | bool | str | None]
    counts: list[int]
    durations: Durations


class AgentServer(BoundedServer):
    """The server, for a `web.ServerRunner`; it listens before the agent is ready.

    Until `serve` is called, GET /healthz succeeds and GET /readyz reports the startup step. Other
    requests wait, because startup is usually short, and fail with `busy` after START_S.
    """

    def __init__(self, origins: tuple[str, ...], tracing: Tracing | None = None) -> None:
        self.cors = Cors(origins)
        self.tracing = tracing
        self._step = "opening the database"
        self._start_ended = asyncio.Event()
        super().__init__(self._wait, self.cors.add_headers)

    def tell(self, step: str) -> None:
        """Set what the agent is doing while it starts, for GET /readyz."""
        self._step = step

    def serve(self, frontend: Frontend, site: Site | None = None) -> None:
        """Serve routes from now on, by default those of an agent."""
        handler = _handler(frontend, site or _agent_site(frontend), self)
        self.request_handler = handler  # type: ignore[assignment]  # see Response
        self._start_ended.set()

    def pre_shutdown(self) -> None:
        """Begin the shutdown, and reject the requests that are still waiting for startup."""
        super().pre_shutdown()
        self._start_ended.set()

    async def _wait(self, request: web.BaseRequest) -> AnyResponse:
        """Handle a request on a connection that was opened before `serve`."""
        path = request.raw_path.partition("?")[0]
        if not self._start_ended.is_set() and request.method in ("GET", "HEAD"):
            if path == "/healthz":
                return answer_to(request, HealthAnswer("ok"))
            if path == "/readyz":
                return answer_to(request, ReadyAnswer(False, [f"starting: {self._step}"]), 503)
        await is_set_within(self._start_ended, START_S)
        if self.request_handler == self._wait:
            why, hint = f"agent is starting: {self._step}", "GET /readyz reports startup progress"
            response = problem_response(Unavailable("busy", why, hint=hint))
            _end_body(request, response)
            return response
        return await self.request_handler(request)


def _agent_site(frontend: Frontend) -> Site:
    services = frontend.services
    assert isinstance(services, Services)
    metrics = TableCollector(METRICS, partial(Sources, frontend), services.counts)
    return Site(ROUTES, partial(check_joined, services), metrics)


def _handler(frontend: Frontend, site: Site, server: AgentServer) -> Handler:
    """Build the request handler."""
    services, auth, staleness = frontend.services, frontend.auth, frontend.staleness
    services.registry.register(site.metrics)
    ProcessCollector(registry=services.registry)
    router = Router(
        (each.method, each.path, _target(each, services.counts)) for each in site.routes
    )
    unknown, not_shown = services.counts.of(UNKNOWN), Durations(UNKNOWN)
    cors, tracing, tls = server.cors, server.tracing, services.config.tls

    async def handle(request: web.BaseRequest) -> AnyResponse:
        began_s = perf_counter()
        counts, durations, route, caller, was_stale = unknown, not_shown, None, None, False
        server.spoke(request.protocol)
        try:
            path, _, text = request.raw_path.partition("?")
            target, values = router.find(request.method, path)
            counts, durations, route = target.counts, target.durations, target.route
            # Check before the read too, because the ranks may recover after it.
            was_stale = route.scope == "read" and bool(staleness.shards)
            if tls.cert_file:
                check_transport(tls, auth, request, route.path)
            caller = _caller(frontend, site, request, route, values, text)
            site.check(route, values)
            query = route.parse_query(text) if text else target.no_query
            route.check_body(request)
            if "Expect" in request.headers:
                await _expected(request)
            call = Call(frontend, services, route, request, caller, values, query)
            try:
                if route.adapter is None:
                    answer = await call.run(await call.bind())
                else:
                    answer = await route.adapter(call)
                is_response = type(answer) in RESPONSE_TYPES
                response = answer if is_response else answer_to(request, answer)
            finally:
                if call.holding is not None:
                    call.holding.end()
        except Exception as error:  # noqa: BLE001 -- every error becomes a response; 500s are logged
            response = cors.preflight(request, error) or _error_response(request, route, error)
            _end_body(request, response)
            drop_frames(error)
        _add_headers(response, route, caller, staleness, was_stale=was_stale)
        if tls.mutual and has_stale_context(tls, request):
            response.force_close()
        took_s = perf_counter() - began_s
        counts[response.status // 100] += 1
        durations.add(took_s)
        if tracing is not None:
            tracing.answered(request, route.path if route else "", response.status, took_s)
        return response

    frontend.live.keep = server.spoke
    return handle


def _add_headers(
    response: AnyResponse,
    route: Route | None,
    caller: Token | None,
    staleness: Staleness,
    *,
    was_stale: bool,
) -> None:
    if route and route.scope == "read":
        is_stale = was_stale or bool(staleness.shards)
        # A cache keeps the stored value of a header that a 304 omits.
        if is_stale or response.status == 304:
            response.headers[STALE_HEADER] = "true" if is_stale else "false"
    if caller is PUBLIC:
        response.headers.update(public_headers(response.status))


def _caller(
    frontend: Frontend,
    site: Site,
    request: web.BaseRequest,
    route: Route,
    values: Mapping[str, str],
    query: str,
) -> Token:
    """Authorize a request: by a token in its URL or header, or because it is for a public page.

    Only a backend can name a player: anyone else could use up another player's reads.
    """
    if route.url_caller is not None and frontend.auth.by_url(request, query):
        return route.url_caller(frontend.services, values, query)
    try:
        caller = route.caller(frontend.auth, request, values)
    except (Unauthorized, Forbidden):
        if route.is_public is None or hdrs.AUTHORIZATION in request.headers:
            raise
        site.check(route, values)  # without the definitions, it is unknown what is public
        if not route.is_public(frontend.services, route, values, query):
            raise
        return PUBLIC
    if frontend.player_reads.per_s and route.scope == "read" and PLAYER_HEADER in request.headers:
        frontend.player_reads.take(caller.name, request.headers[PLAYER_HEADER])
    return caller


def _error_response(request: web.BaseRequest, route: Route | None, error: Exception) -> Response:
    response = problem_response(error)
    if response.status == 500:
        _log_failure(request, route, response, error)
    if isinstance(error, TlsRequired):
        response.headers[TLS_REQUIRED] = "true"
    return response


def _log_failure(
    request: web.BaseRequest, route: Route | None, response: Response, error: Exception
) -> None:
    """Log an unexpected error with a request ID, and add that ID to the response.

    It is the client's own `X-Request-ID` if that is 1 to 64 visible ASCII characters, else random.
    """
    sent = request.headers.get(hdrs.X_REQUEST_ID, "")
    request_id = sent if CLIENTS_ID.fullmatch(sent) else token_hex(8)
    response.headers[hdrs.X_REQUEST_ID] = request_id
    log.error(
        "request_failed",
        method=request.method,
        route=UNKNOWN if route is None else route.path,
        request=request_id,
        exc_info=error,
    )


def _target(route: Route, counts: Counts) -> _Target:
    load = "write" if route.scope == "submit" else route.scope or ""
    durations = Durations("" if route.needs_all_boards else load)
    if route.media != EVENT_STREAM:  # a stream lasts as long as its client listens
        counts.durations[route.method, route.path] = durations
    return _Target(route, route.defaults(), counts.of(route.path), durations)


async def _expected(request: web.BaseRequest) -> None:
    """Answer `Expect: 100-continue`, so that the client sends the body."""
    if request.headers["Expect"].lower() != "100-continue":
        raise Malformed("Expect: only 100-continue is supported")
    if request.transport is not None:
        request.transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")


def _end_body(request: web.BaseRequest, response: AnyResponse) -> None:
    """Close the connection after an error response if the request body was not fully read.

    A body with a transfer error is marked as ended, because the rest cannot be read.
    """
    content = request.content
    if content.exception() is not None:
        response.force_close()
        content.feed_eof()
    elif not content.is_eof():
        response.force_close()
