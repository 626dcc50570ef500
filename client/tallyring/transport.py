"""Requests over HTTP: each is tried, in one region or another, until it is answered or refused."""

from __future__ import annotations

import asyncio
import json
import ssl
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import AsyncExitStack, aclosing
from copy import copy
from math import inf
from time import monotonic
from types import MappingProxyType
from typing import Any
from urllib.parse import quote

import httpx2

from tallyring.answers import Written
from tallyring.batch_reads import region_failure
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
from tallyring.ids import Id, to_id
from tallyring.regions import ELSEWHERE_S, Call, Region
from tallyring.tls import handshake_error

CONNECT_S = 2.0
ANSWER_S = 5.0  # of one try; an agent lets a read wait 2 s for a write
REPLICATED_S = 7.0  # of one try with `ack=replicated`, for which an agent waits 5 s by default
IDLE_MAX = 100  # connections that are kept open for later calls
SILENCE_S = 40.0  # of a live stream, which says something every 15 s
STALE_S = 15.0  # between two looks at a region that had no ranks for a live stream either
JSON_BODY = {"Content-Type": "application/json"}

Query = Mapping[str, str | int | None]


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
        self._timeout_s = timeout_s
        self._player_header: dict[str, str] = {}
        self._http = httpx2.AsyncClient(
            headers={"Authorization": f"Bearer {token}"} if token else None,
            timeout=httpx2.Timeout(ANSWER_S, connect=CONNECT_S),
            # Without a limit: live tops would else take the connections that writes need.
            limits=httpx2.Limits(max_connections=None, max_keepalive_connections=IDLE_MAX),
            verify=tls or True,
        )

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
    ) -> Any:
        """Try until there is an answer; returns its JSON."""
        # In ASCII, so that a name which is no valid Unicode is refused by the agent, as others are.
        content = None if body is None else json.dumps(body).encode()
        answer_s = REPLICATED_S if query.get("ack") == "replicated" else ANSWER_S
        while True:
            region, wait_s = call.next(monotonic())
            await asyncio.sleep(wait_s)
            now = monotonic()
            left_s = call.left_s(now)
            try:
                async with asyncio.timeout(
                    call.share_s(left_s, now) if "after" in query else left_s
                ):
                    response = await self._http.request(
                        method,
                        region.url + path,
                        content=content,
                        params=_given(query),
                        headers=self._player_header | ({} if content is None else JSON_BODY),
                        timeout=httpx2.Timeout(answer_s, connect=CONNECT_S),
                    )
                if response.is_success:
                    answered = response.json()
                    error: Refused | Unreachable | None = region_failure(path, answered)
                    if error is None:
                        call.succeeded(region, monotonic())
                        return answered
                else:
                    error = error_of(response.status_code, response.headers, response.content)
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
        call = self.call(inf, ranks=True, first=first)
        while True:
            region, pause_s = call.next(monotonic())
            await asyncio.sleep(pause_s)
            left_s = late_at - monotonic()
            including = position if left_s > 0 else None
            try:
                async with AsyncExitStack() as stack:
                    opening = self._http.sse(
                        region.url + path,
                        params=_given({**query, "after": including}),
                        headers=self._player_header | ({"Last-Event-ID": newest} if newest else {}),
                        timeout=httpx2.Timeout(SILENCE_S, connect=CONNECT_S),
                    )
                    waits_s = None if including is None else call.share_s(left_s, monotonic())
                    async with asyncio.timeout(waits_s):
                        events = await stack.enter_async_context(opening)
                    tops = await stack.enter_async_context(aclosing(self._tops(call, events)))
                    async for top in tops:
                        newest = top.id
                        yield top.json(), after is None or including is not None
                error: TallyringError = Unreachable(f"{region.url} closed the stream")
            except TimeoutError:
                error = _late()
            except httpx2.RequestError as broken:
                error = _unreachable(region, broken)
            except TallyringError as refused:
                error = refused
            call.failed(region, error, monotonic())

    async def _tops(
        self, call: Call, events: httpx2.EventSource
    ) -> AsyncGenerator[httpx2.ServerSentEvent]:
        """Yield the `top` events of one region.

        Raises:
            Refused: it ended the stream, or has no ranks now and another region may be asked.
        """
        response, region = events.response, call.region
        if not response.is_success:
            body = await response.aread()
            raise error_of(response.status_code, response.headers, body)
        source = aiter(events)
        stale: Refused | None = None
        while True:
            try:
                async with asyncio.timeout(call.elsewhere_s(monotonic()) if stale else None):
                    event = await anext(source, None)
            except TimeoutError:
                assert stale is not None
                raise stale from None
            if event is None:
                return
            if event.event == "top":
                stale = None
                call.succeeded(region, monotonic())
                yield event
            elif event.event in ("stale", "end"):
                document: Any = event.json()
                if event.event == "end":
                    raise refusal(document, document["status"])
                # It comes back to the home at once where no other region does better.
                pause_s = ELSEWHERE_S if region is self._regions[0] else STALE_S
                stale = refusal(document, document["status"], pause_s)

    async def close(self) -> None:
        """Close all connections."""
        await self._http.aclose()

    def call(self, timeout_s: float, **options: Any) -> Call:
        """The tries of a call that begins now; `options` are those of `Call`."""
        return Call(self._regions, monotonic(), timeout_s=timeout_s, **options)


def path_of(*parts: str) -> str:
    """The path of a resource, with each part escaped."""
    quoted = (quote(part, safe="", errors="surrogatepass") for part in parts)
    # Unescaped, a member named ".." would address its board.
    return "/v1/" + "/".join({".": "%2E", "..": "%2E%2E"}.get(part, part) for part in quoted)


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
