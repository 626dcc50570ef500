"""Requests over HTTP: each is tried, in one region or another, until it is answered or refused."""

from __future__ import annotations

import asyncio
import json
import ssl
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, aclosing
from copy import copy
from functools import partial
from math import inf
from time import monotonic
from types import MappingProxyType
from typing import Any
from urllib.parse import quote

import httpx2

from tallyring.answers import Written
from tallyring.batch_reads import region_failure, with_fallback
from tallyring.errors import (
    NotRanked,
    RateLimited,
    Refused,
    TallyringError,
    TooStale,
    Unavailable,
    UnknownBoard,
    UnknownWindow,
    Unreachable,
    error_of,
    refusal,
)
from tallyring.events import events_in
from tallyring.ids import Id, to_id
from tallyring.pools import Pools
from tallyring.regions import ELSEWHERE_S, Call, Moves, Region, alternatives
from tallyring.tls import handshake_error

CONNECT_S = 2.0
ANSWER_S = 5.0  # of one try; an agent lets a read wait 2 s for a write
REPLICATED_S = 7.0  # of one try with `ack=replicated`, for which an agent waits 5 s by default
IDLE_MAX = 20  # connections of each pool that are kept open for later calls
ALTERNATIVE_S = 1.5  # of one try for current ranks, while stale ones are at hand
SILENCE_S = 12.0  # of a live stream, which reports its state every 5 s
OLDER_SILENCE_S = 40.0  # older agents send only an empty comment, every 15 s
STALE_S = 15.0  # between two looks at a region that had no ranks for a live stream either
STREAM_STATES = ("current", "stale")  # the text of its keep-alive comments
POSTED_READS = ("/v1/ranks", "/among", "/lookup", "/live")
JSON_BODY = {"Content-Type": "application/json"}

Query = Mapping[str, str | int | None]
Guard = Callable[[], Awaitable[None]]  # runs before each attempt, and raises to prevent it


class Transport:
    """The regions' agents behind one set of connections."""

    def __init__(
        self,
        urls: Sequence[str],
        token: str | None,
        timeout_s: float,
        tls: ssl.SSLContext | None,
    ) -> None:
        for url in urls:
            if not url.startswith(("http://", "https://")):
                raise ValueError(f"{url!r} is not an agent URL, such as http://eu:7401")
        if not urls:
            raise ValueError("at least one agent URL is required")
        self._regions = [Region(url.rstrip("/")) for url in urls]
        # A region whose disk stalls still serves reads, which must not end the writes' back-off.
        self._write_regions = [Region(region.url) for region in self._regions]
        self._timeout_s = timeout_s
        self._player_header: dict[str, str] = {}
        new_pool = partial(
            httpx2.AsyncClient,
            headers=httpx2.Headers({"Authorization": f"Bearer {token}"} if token else None),
            timeout=httpx2.Timeout(ANSWER_S, connect=CONNECT_S),
            # Without a limit: live tops would else take the connections that writes need.
            limits=httpx2.Limits(max_connections=None, max_keepalive_connections=IDLE_MAX),
            verify=tls or httpx2.create_ssl_context(),
            event_hooks={"request": [_close_failed_handshake]},
        )
        self._pools = Pools(new_pool)

    def for_player(self, player: Id) -> Transport:
        """A transport with the same connections and regions, whose requests name a player."""
        if player == "":
            raise ValueError("player: must not be empty")
        name = to_id("player", player)
        transport = copy(self)
        transport._player_header = {"Tallyring-Player": quote(name, errors="surrogatepass")}
        return transport

    async def request(
        self,
        method: str,
        path: str,
        body: object = None,
        query: Query = MappingProxyType({}),
        *,
        repeatable: bool = True,
        wait_max_s: float = inf,
        timeout_s: float | None = None,
    ) -> Any:
        """Send a request until it is answered; returns the answer's JSON. See `Call`.

        Raises:
            Refused: for good, or still at the last try.
            Unreachable: no region answered in time.
        """
        call = self.call(
            self._timeout_s if timeout_s is None else timeout_s,
            writes=is_write(method, path),
            repeatable=repeatable,
            wait_max_s=wait_max_s,
        )
        return await self.answer(call, method, path, body, query)

    async def read(
        self,
        after: Written | str | None,
        method: str,
        path: str,
        body: object,
        query: Query,
        wait_s: float,
        *,
        ranks: bool,
    ) -> tuple[Any, bool]:
        """Read what includes a write, if one is given, or else what there is.

        Args:
            after: the write, or its position.
            wait_s: how long to wait for it, in all regions together, if it reads ranks.
            ranks: whether it does: then an answer without the write will do. Else every region is
                asked, until time is up.

        Returns:
            The answer's JSON, and whether it includes the write.

        Raises:
            TooStale: it does not, and none else will do, or there is none.
        """
        position, first = sought(after)
        call = self.call(self._timeout_s, ranks=ranks, first=first)
        if after is None:
            return await self.answer(call, method, path, body, query), True
        if position is not None:
            ends = call.deadline
            if ranks:
                call.deadline = monotonic() + min(wait_s, self._timeout_s / 2)
            try:
                including = {**query, "after": position}
                return await self.answer(call, method, path, body, including), True
            except (Unreachable, Unavailable) as error:
                if self._is_players_limit(error):
                    raise
                call.deadline = ends
                call.begin_again(monotonic())
        if not ranks:
            raise _late()
        try:
            return await self.answer(call, method, path, body, query), False
        except (NotRanked, UnknownBoard, UnknownWindow) as error:
            raise _late() from error  # the write may change that

    async def answer(
        self,
        call: Call,
        method: str,
        path: str,
        body: object = None,
        query: Query = MappingProxyType({}),
        *,
        guard: Guard | None = None,
    ) -> Any:
        """Try until there is an answer; returns its JSON."""
        # In ASCII, so that a name which is no valid Unicode is refused by the agent, as others are.
        content = None if body is None else json.dumps(body).encode()
        answer_s = REPLICATED_S if query.get("ack") == "replicated" else ANSWER_S
        send = partial(
            self._pools.request,
            method,
            content=content,
            params=_given(query),
            headers=self._player_header | ({} if content is None else JSON_BODY),
            timeout=httpx2.Timeout(answer_s, connect=CONNECT_S),
        )
        while True:
            region, wait_s = call.next(monotonic())
            await asyncio.sleep(wait_s)
            if guard is not None:
                await guard()
            now = monotonic()
            left_s = call.left_s(now)
            try:
                async with asyncio.timeout(
                    call.share_s(left_s, now) if "after" in query else left_s
                ):
                    response = await send(region.url + path)
                document, error = _outcome(path, response)
                # A stale 404 may be about a member or board that other regions have by now.
                if (
                    call.ranks
                    and _is_stale(response)
                    and (not error or response.status_code == 404)
                ):
                    others = [each for each in self._regions if each is not region]
                    if current := await _read_current(call, others, send, path):
                        if isinstance(current[1], NotRanked):
                            raise current[1]
                        return with_fallback(path, current[1], document)
                if error is None:
                    call.succeeded(region, monotonic())
                    return document
            except TimeoutError as broken:  # the call's own time is up
                # With `after` the region may be well, and wait for the write.
                error = _late() if "after" in query else _unreachable(region, broken)
            except (httpx2.RequestError, ValueError) as broken:  # also a page where JSON should be
                error = _unreachable(region, broken)
            call.failed(region, error, monotonic())
            if self._is_players_limit(error):
                raise error

    def _is_players_limit(self, error: TallyringError) -> bool:
        """Retrying would keep a flooding player's requests waiting in the backend."""
        return bool(self._player_header) and isinstance(error, RateLimited)

    async def stream(
        self, path: str, query: Query, after: Written | str | None, wait_s: float
    ) -> AsyncGenerator[tuple[Any, bool]]:
        """Yield the JSON of each `top` event, through outages and from region to region.

        With each comes whether it includes the write of `after`: see `read`.

        Raises:
            Refused: for good.
        """
        newest, late_at = "", monotonic() + wait_s
        position, first = sought(after)
        page_path = path.removesuffix("live") + "entries"  # shows whether a move would help
        call, moves = self.call(inf, ranks=True, first=first), Moves(self._regions)
        while True:
            region, pause_s = call.next(monotonic())
            await asyncio.sleep(pause_s)
            left_s = late_at - monotonic()
            including = position if left_s > 0 else None
            params, better = _given({**query, "after": including}), None
            send = partial(self._pools.request, "GET", params=params)
            error: TallyringError = Unreachable(f"{region.url} closed the stream")
            try:
                async with AsyncExitStack() as stack:
                    pool = await stack.enter_async_context(self._pools.borrow())
                    opening = pool.sse(
                        region.url + path,
                        params=params,
                        headers=self._player_header | ({"Last-Event-ID": newest} if newest else {}),
                        timeout=httpx2.Timeout(OLDER_SILENCE_S, connect=CONNECT_S),
                    )
                    waits_s = SILENCE_S if including is None else call.share_s(left_s, monotonic())
                    async with asyncio.timeout(waits_s):
                        response = (await stack.enter_async_context(opening)).response
                    events = await stack.enter_async_context(aclosing(self._events(call, response)))
                    async for event in events:
                        if event.get("event") == "top":
                            newest = event.get("id", "")
                            yield json.loads(event["data"]), after is None or including is not None
                        elif (state := event.get("")) in STREAM_STATES:
                            regions = moves.due(region, monotonic(), is_stale=state == "stale")
                            if better := await _read_current(call, regions, send, page_path):
                                break
            except TimeoutError:
                error = _late()
            except httpx2.RequestError as broken:
                error = _unreachable(region, broken)
            except TallyringError as refused:
                error = refused
            if better is None:
                call.failed(region, error, monotonic())
                continue
            moves.begin(better[0], monotonic())
            call = self.call(inf, ranks=True, first=better[0].url)
            if including is not None:
                late_at = monotonic() + wait_s

    async def _events(
        self, call: Call, response: httpx2.Response
    ) -> AsyncGenerator[dict[str, str]]:
        """Yield the events and comments of one region.

        Raises:
            Refused: it ended the stream, or has no ranks now and another region may be asked.
            TimeoutError: it stopped reporting its state.
        """
        if not response.is_success:
            body = await response.aread()
            raise error_of(response.status_code, response.headers, body)
        region, silence_s = call.region, inf
        stale: Refused | None = None
        async with aclosing(events_in(response.aiter_bytes())) as source:
            while True:
                wait_s = min(silence_s, call.elsewhere_s(monotonic()) if stale else inf)
                try:
                    async with asyncio.timeout(None if wait_s == inf else wait_s):
                        event = await anext(source, None)
                except TimeoutError as silence:
                    raise stale or silence from None
                if event is None:
                    return
                name = event.get("event")
                if event.get("") in STREAM_STATES:
                    silence_s = SILENCE_S
                elif name == "top":
                    stale = None
                    call.succeeded(region, monotonic())
                elif name in ("stale", "end"):
                    document = json.loads(event["data"])
                    if name == "end":
                        raise refusal(document, document["status"])
                    # It comes back to the home at once where no other region does better.
                    pause_s = ELSEWHERE_S if region is self._regions[0] else STALE_S
                    stale = refusal(document, document["status"], pause_s)
                yield event

    async def close(self) -> None:
        """Close the connections."""
        await self._pools.close()

    def call(self, timeout_s: float, *, writes: bool = False, **options: Any) -> Call:
        """The tries of a call that begins now; `options` are those of `Call`."""
        regions = self._write_regions if writes else self._regions
        return Call(regions, monotonic(), timeout_s=timeout_s, **options)


async def _read_current(
    call: Call,
    regions: Sequence[Region],
    send: Callable[[str], Awaitable[httpx2.Response]],
    path: str,
) -> tuple[Region, Any] | None:
    """Try each region once, briefly. Returns the first current one, and its JSON or NotRanked."""
    for region in alternatives(regions, monotonic()):
        try:
            async with asyncio.timeout(min(ALTERNATIVE_S, call.left_s(monotonic()))):
                response = await send(region.url + path)
            document, error = _outcome(path, response)
        except (TimeoutError, httpx2.RequestError, ValueError) as broken:
            region.no_alternative(monotonic(), timed_out=isinstance(broken, TimeoutError))
            continue
        if _is_stale(response) or response.is_server_error:
            region.no_alternative(monotonic(), timed_out=False)
            continue
        region.alternative_at = -inf
        if error is None or isinstance(error, NotRanked):
            call.succeeded(region, monotonic())
            return region, error or document
    return None


async def _close_failed_handshake(request: httpx2.Request) -> None:
    """The HTTP library leaves the socket open if a request is cancelled in its TLS handshake."""
    connections = []

    async def trace(event: str, details: Mapping[str, Any]) -> None:
        if event == "connection.connect_tcp.complete":
            connections.append(details["return_value"])
        elif event == "connection.start_tls.failed":
            await connections.pop().aclose()

    if request.url.scheme == "https":
        request.extensions["trace"] = trace


def _is_stale(response: httpx2.Response) -> bool:
    return bool(response.headers.get("Tallyring-Stale") == "true")


def _outcome(path: str, response: httpx2.Response) -> tuple[Any, Refused | Unreachable | None]:
    """A response's JSON if it succeeded, and its error. Raises ValueError if it is not JSON."""
    if not response.is_success:
        return None, error_of(response.status_code, response.headers, response.content)
    document = response.json()
    return document, region_failure(path, document)


def path_of(*parts: str) -> str:
    """The path of a resource, with each part escaped."""
    quoted = (quote(part, safe="", errors="surrogatepass") for part in parts)
    # Unescaped, a member named ".." would address its board.
    return "/v1/" + "/".join({".": "%2E", "..": "%2E%2E"}.get(part, part) for part in quoted)


def is_write(method: str, path: str) -> bool:
    """Whether a request needs the agent's disk."""
    return method != "GET" and not (method == "POST" and path.endswith(POSTED_READS))


def _given(query: Query) -> dict[str, str | int]:
    return {name: value for name, value in query.items() if value is not None}


def sought(after: Written | str | None) -> tuple[str | None, str]:
    """The position of a write that a read is to include, and the region that took it."""
    return (after.position, after.region) if isinstance(after, Written) else (after, "")


def _late() -> TooStale:
    return TooStale({"code": "too_stale", "detail": "timed out waiting for the write"}, 503, 1.0)


def _unreachable(region: Region, error: Exception) -> Unreachable:
    if isinstance(error, httpx2.ConnectError) and (cause := handshake_error(region.url, error)):
        return cause
    return Unreachable(
        f"{region.url} did not respond: {str(error) or type(error).__name__}",
        definite=isinstance(error, httpx2.ConnectError | httpx2.ConnectTimeout),
        timed_out=isinstance(error, httpx2.TimeoutException),  # not where the call's time was up
    )
