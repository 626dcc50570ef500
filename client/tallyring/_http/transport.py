"""Sends requests and follows streams, with retries and failover between regions."""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing
from copy import copy
from functools import partial
from math import inf
from time import monotonic
from types import MappingProxyType
from typing import Any
from urllib.parse import quote

import msgspec

from tallyring._host.background import Background
from tallyring._host.scheduling import PerScheduler, current
from tallyring._host.timer import Expired, Timer
from tallyring._http.admission import Admission
from tallyring._http.endpoints import without_credentials
from tallyring._http.events import Events
from tallyring._http.exchange import (
    Connections,
    Decode,
    Exchange,
    OutOfTime,
    Request,
    Response,
    escaped,
)
from tallyring._http.lanes import STALLED_S, Kind, Lane
from tallyring._http.probes import start_probes
from tallyring._http.regions import ELSEWHERE_S, Call, Moves, Region, alternatives, reserve_of
from tallyring._http.request_kinds import kind_of, redis_read_of
from tallyring._http.tls import Trust
from tallyring.answers import Written
from tallyring.arguments import to_id
from tallyring.batch_reads import region_failure, with_fallback
from tallyring.errors import (
    NotRanked,
    Overloaded,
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
from tallyring.ids import Id

ANSWER_S = 5.0  # per attempt; an agent lets a read wait 2 s for a write
REPLICATED_S = 7.0  # per attempt with `ack=replicated`, for which an agent waits 5 s by default
ALTERNATIVE_S = 1.5  # per attempt to get current ranks after a stale response
SILENCE_S = 12.0  # of a live stream, which reports its state every 5 s
STALE_S = 15.0  # before a stream retries a region other than the first that had no ranks
STREAM_STATES = ("current", "stale")  # the text of its keep-alive comments
JSON_BODY = {"Content-Type": "application/json"}
STREAM_HEADERS = {"Accept": "text/event-stream", "Cache-Control": "no-store"}

Query = Mapping[str, str | int | None]
Guard = Callable[[], Awaitable[None]]  # runs before each attempt, and raises to prevent it


class Transport:
    """The regions' agents, and the connections, queues and health records that all calls share."""

    def __init__(
        self,
        urls: Sequence[str],
        token: str | None,
        timeout_s: float,
        trust: Trust,
        background: Background,
    ) -> None:
        for url in urls:
            if not url.startswith(("http://", "https://")):
                name = without_credentials(url)
                raise ValueError(f"{name!r} is not an agent URL, such as http://eu:7401")
        if not urls:
            raise ValueError("at least one agent URL is required")
        self._regions = [Region(url.rstrip("/")) for url in urls]
        # A region whose disk stalls still serves reads, which must not end the writes' back-off.
        self._write_regions = [Region(region.url, takes_writes=True) for region in self._regions]
        self._timeout_s = timeout_s
        self._player_header: dict[str, str] = {}
        self._connections = Connections(token, trust, background.in_thread)
        patience_s = max(timeout_s - reserve_of(timeout_s), 0)
        self.admissions = admissions = PerScheduler(lambda scheduler, _kind: Admission(scheduler))
        self._lanes = PerScheduler(
            lambda scheduler, _url, kind: Lane(scheduler, kind, admissions.get(kind), patience_s)
        )
        self._submit = background.submit

    def for_player(self, player: Id) -> Transport:
        """A transport with the same connections and regions, whose requests name a player."""
        if player == "":
            raise ValueError("player: must not be empty")
        name = to_id("player", player)
        transport = copy(self)
        transport._player_header = {"Tallyring-Player": quote(name, errors="surrogatepass")}
        return transport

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
        """Send a read. With `after`, prefer a response that includes that write.

        Args:
            after: the write, or its position.
            wait_s: how long a read of ranks waits for the write, in all regions together.
            ranks: whether it reads ranks, which fall back to a response without the write. Other
                reads try every region until the deadline.

        Returns:
            The response's JSON, and whether it includes the write.

        Raises:
            TooStale: no region has the write, and there is no acceptable fallback.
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
                if isinstance(error, Overloaded) and not ranks:
                    raise _too_stale(str(error), definite=True) from error
                call.deadline = ends
                call.begin_again(monotonic())
        if not ranks:
            raise _too_stale()
        try:
            return await self.answer(call, method, path, body, query), False
        except (NotRanked, UnknownBoard, UnknownWindow) as error:
            raise _too_stale() from error  # the write may change that

    async def answer(
        self,
        call: Call,
        method: str,
        path: str,
        body: object = None,
        query: Query = MappingProxyType({}),
        *,
        guard: Guard | None = None,
        kind: Kind | None = None,
        decode: Decode = msgspec.json.decode,
    ) -> Any:
        """Make attempts until one succeeds, and return its decoded response.

        Raises:
            Refused: the error is permanent, or lasted until the deadline.
            Unreachable: no region responded in time.
        """
        # `json` escapes a name that is not valid Unicode, which the agent then rejects.
        content = None if body is None else json.dumps(body).encode()
        headers = self._player_header | ({} if content is None else JSON_BODY)
        silence_s = REPLICATED_S if query.get("ack") == "replicated" else ANSWER_S
        request = Request(method, path, silence_s, _given(query), headers, content, decode)
        call.redis_read = redis_read_of(request, body)
        kind = kind or kind_of(request, call.redis_read)
        if call.size > 1:  # a batch may have waited for a busy event loop since `admit`
            self._reject_if_late(kind, call.deadline)
        while True:
            lane = await self._take_place(call, kind)
            region = call.region
            try:
                if guard is not None:
                    await guard()
                response = await self._attempt(call, lane, request)
            finally:
                lane.leave(call)
            if response is None:
                continue
            document, error = _outcome(region, request, response)
            # A stale 404 may be about a member or board that other regions have by now.
            if call.ranks and _is_stale(response) and (not error or response.status == 404):
                others = [each for each in self._regions if each is not region]
                if fresh := await self._read_current(call, others, request):
                    if isinstance(fresh[1], NotRanked):
                        raise fresh[1]
                    return with_fallback(path, fresh[1], document)
            if error is None:
                call.succeeded(region, monotonic())
                return document
            call.failed(region, error, monotonic())
            if self._is_players_limit(error):
                raise error

    async def admit(self, kind: Kind, began_at: float) -> None:
        """Wait until a new call may be prepared for a batch.

        An overloaded process can complete calls only if those that wait, or are rejected, cost it
        much less.

        Raises:
            Overloaded, Unreachable: it cannot be sent in time.
        """
        region = self._preferred(kind)
        lane = self._lanes.get(region.url, kind)
        if not region.needs_probe and lane.rejects():
            raise _overloaded(region)
        if lane.admission.is_full:
            deadline = began_at + self._timeout_s
            await lane.admission.wait(deadline)
            self._reject_if_late(kind, deadline)

    def _reject_if_late(self, kind: Kind, deadline: float) -> None:
        """Do not start a request whose outcome would probably be unknown at its deadline."""
        if deadline - monotonic() <= reserve_of(self._timeout_s):
            call = Call([self._preferred(kind)], monotonic(), timeout_s=self._timeout_s)
            raise _unsent(call, self._lanes.get(call.region.url, kind))

    def _preferred(self, kind: Kind) -> Region:
        regions = self._write_regions if kind is Kind.WRITE else self._regions
        for region in regions:
            if not region.needs_probe:
                return region
        return regions[0]

    async def _take_place(self, call: Call, kind: Kind) -> Lane:
        """Choose `call.region`, and wait for a place in its lane, which the caller must leave.

        Raises:
            TallyringError: the call has no time left for an attempt.
        """
        while True:
            region, pause_s = call.next(monotonic())
            start_probes(call, self._connections, self._submit)
            if pause_s:
                await current().sleep(pause_s)
            lane, queued_at = self._lanes.get(region.url, kind), monotonic()
            if call.size == 1 and lane.rejects():  # the calls of a batch were already checked
                raise call.note(_overloaded(region))
            if await lane.enter(call, call.left_s(queued_at) - call.reserve_s):
                if not region.backed_off_since(queued_at, monotonic()):
                    call.begin(monotonic())
                    return lane
                lane.leave(call)
            elif call.left_s(monotonic()) <= call.reserve_s:
                raise call.note(_unsent(call, lane))

    async def _attempt(self, call: Call, lane: Lane, request: Request) -> Response | None:
        """Send to `call.region`. If it does not respond, note that in `call` and return None."""
        region, now = call.region, monotonic()
        left_s, waits_for_write = call.left_s(now), "after" in request.query
        share_s = call.share_s(left_s, now) if waits_for_write else inf
        timer = Timer(left_s, share_s, partial(_divert_if_stalled, call, lane))
        try:
            response = await self._connections.send(region.url, request, timer)
        except Unreachable as error:
            call.failed(region, error, monotonic())
        except TallyringError as error:  # the client was closed, maybe after an earlier attempt
            raise call.note(error) from None
        except OutOfTime as error:
            text = f"{region.name} did not respond before the call's timeout"
            late = Unreachable(text, definite=not error.is_sent)
            if waits_for_write:  # the region may be healthy
                call.failed(region, _too_stale(), monotonic())
            elif call.is_fair_try(timer.own_s):
                call.failed(region, late, monotonic())
            else:
                raise call.note_deadline(late) from None
        else:
            _note_response(call, lane, response, timer)
            return response
        return None

    async def _read_current(
        self, call: Call, regions: Sequence[Region], request: Request
    ) -> tuple[Region, Any] | None:
        """Try each region briefly. Returns the first current one, and its JSON or NotRanked."""
        # A client that only follows streams starts no other calls.
        start_probes(call, self._connections, self._submit)
        for region in alternatives(regions, monotonic()):
            response = await self._try_alternative(call, region, request)
            if response is None:
                continue
            document, error = _outcome(region, request, response)
            if _is_stale(response) or response.status >= 500 or isinstance(error, Unreachable):
                region.no_alternative(monotonic(), timed_out=False)
                continue
            region.alternative_at = -inf
            if error is None or isinstance(error, NotRanked):
                call.succeeded(region, monotonic())
                return region, error or document
        return None

    async def _try_alternative(
        self, call: Call, region: Region, request: Request
    ) -> Response | None:
        lane = self._lanes.get(region.url, kind_of(request, call.redis_read))
        if not await lane.enter(call, call.left_s(monotonic()) - call.reserve_s):
            return None
        now = monotonic()
        timer = Timer(call.left_s(now), ALTERNATIVE_S)
        try:
            if region.needs_probe:  # it failed while this call waited
                return None
            response = await self._connections.send(region.url, request, timer)
            _note_response(call, lane, response, timer)
        except Unreachable:
            region.no_alternative(monotonic(), timed_out=False)
        except OutOfTime:
            if timer.own_s >= ALTERNATIVE_S or call.is_fair_try(timer.own_s):
                region.no_alternative(monotonic(), timed_out=not call.reads_range)
        else:
            return response
        finally:
            lane.leave(call)
        return None

    def _is_players_limit(self, error: TallyringError) -> bool:
        """Retrying would keep a flooding player's requests waiting in the backend."""
        return bool(self._player_header) and isinstance(error, RateLimited)

    async def stream(
        self, path: str, query: Query, after: Written | str | None, wait_s: float
    ) -> AsyncGenerator[tuple[Any, bool]]:
        """Yield the JSON of each `top` event, and whether it includes the write of `after`.

        The stream reconnects after any temporary failure, to another region if necessary.

        Raises:
            Refused: the error is permanent.
        """
        newest, late_at = "", monotonic() + wait_s
        position, first = sought(after)
        page_path = path.removesuffix("live") + "entries"  # shows whether a move would help
        call, moves = self.call(inf, ranks=True, first=first), Moves(self._regions)
        while True:
            lane = await self._take_place(call, Kind.STREAM)
            region, left_s = call.region, late_at - monotonic()
            including = position if left_s > 0 else None
            params, better = _given({**query, "after": including}), None
            headers = STREAM_HEADERS | self._player_header
            if newest:
                headers["Last-Event-ID"] = newest
            request = Request("GET", path, SILENCE_S, params, headers)
            page_request = Request("GET", page_path, ANSWER_S, params)
            call.redis_read = redis_read_of(page_request)
            waits_s = SILENCE_S if including is None else call.share_s(left_s, monotonic())
            error: TallyringError = Unreachable(f"{region.name} closed the stream")
            timer = Timer(inf, waits_s, partial(_divert_if_stalled, call, lane))
            try:
                with Exchange(self._connections, region.url, request, timer) as exchange:
                    try:
                        await exchange.start()
                    finally:
                        lane.leave(call)
                    async with aclosing(self._events(call, exchange)) as events:
                        async for event in events:
                            if event.get("event") == "top":
                                newest = event.get("id", "")
                                page = msgspec.json.decode(event["data"])
                                yield page, after is None or including is not None
                            elif (state := event.get("")) in STREAM_STATES:
                                regions = moves.due(region, monotonic(), is_stale=state == "stale")
                                if better := await self._read_current(call, regions, page_request):
                                    break
            except OutOfTime:
                error = _too_stale()
            except TallyringError as failure:
                error = failure
            if better is None:
                call.failed(region, error, monotonic())
                continue
            moves.begin(better[0], monotonic())
            call = self.call(inf, ranks=True, first=better[0].name)
            if including is not None:
                late_at = monotonic() + wait_s

    async def _events(self, call: Call, exchange: Exchange) -> AsyncGenerator[dict[str, str]]:
        """Yield the events and comments of one region.

        Raises:
            Refused: it ended the stream, or it has no ranks and another region is available.
            Expired: it stopped reporting its state.
        """
        if not 200 <= exchange.status < 300:
            raise error_of(*await exchange.finish())
        region, events = call.region, Events(exchange)
        stale: Refused | None = None
        while True:
            wait_s = min(SILENCE_S, call.elsewhere_s(monotonic()) if stale else inf)
            try:
                event = await events.next(Timer(wait_s, step_s=SILENCE_S))
            except Expired as silence:
                raise stale or silence from None
            if event is None:
                return
            name = event.get("event")
            if name == "top":
                stale = None
                call.succeeded(region, monotonic())
            elif name in ("stale", "end"):
                document = json.loads(event["data"])
                if name == "end":
                    raise refusal(document, document["status"])
                # If no other region has ranks, the stream returns to the first at once.
                pause_s = ELSEWHERE_S if region is self._regions[0] else STALE_S
                stale = refusal(document, document["status"], pause_s)
            yield event

    def close(self) -> None:
        """Close the connections."""
        self._connections.close()

    def call(
        self,
        timeout_s: float,
        *,
        writes: bool = False,
        began_at: float | None = None,
        **options: Any,
    ) -> Call:
        """Start a call, whose time runs from `began_at` or now. `options` are those of `Call`."""
        regions = self._write_regions if writes else self._regions
        began_at = monotonic() if began_at is None else began_at
        return Call(regions, began_at, timeout_s=timeout_s, **options)


def _note_response(call: Call, lane: Lane, response: Response, timer: Timer) -> None:
    is_busy = response.status >= 500
    lane.note_response(call, is_busy=is_busy, was_loop_behind=timer.was_loop_behind)


def _divert_if_stalled(call: Call, lane: Lane, own_s: float) -> None:
    """Do not let a queue grow until the attempts at its head time out."""
    lane.note_silence(own_s)
    is_stalled = lane.has_waiters and min(own_s, lane.silent_s) >= STALLED_S
    if is_stalled and not call.reads_range and call.others_available(monotonic()):
        call.region.needs_probe = True
        lane.dismiss()


def _is_stale(response: Response) -> bool:
    return response.headers.get("Tallyring-Stale") == "true"


def _outcome(
    region: Region, request: Request, response: Response
) -> tuple[Any, Refused | Unreachable | None]:
    """A response's JSON if it succeeded, and its error."""
    if not 200 <= response.status < 300:
        return None, error_of(response.status, response.headers, response.content)
    try:
        document = request.decode(response.content)
    except (ValueError, msgspec.DecodeError) as error:  # such as a proxy's sign-in page
        return None, Unreachable(f"{region.name} did not respond: {error}")
    return document, region_failure(request.path, document)


def path_of(*parts: str) -> str:
    """The path of a resource, with each part escaped."""
    return "/v1/" + "/".join(map(escaped, parts))


def _given(query: Query) -> dict[str, str | int]:
    return {name: value for name, value in query.items() if value is not None}


def sought(after: Written | str | None) -> tuple[str | None, str]:
    """The position of the write that a read must include, and the region that accepted it."""
    return (after.position, after.region) if isinstance(after, Written) else (after, "")


def _too_stale(
    detail: str = "timed out waiting for the write", *, definite: bool = False
) -> TooStale:
    document = {"code": "too_stale", "detail": detail, "definite": definite}
    return TooStale(document, 503, 1.0)


def _unsent(call: Call, lane: Lane) -> Unreachable:
    """The error of a call that gets no place in time."""
    region = call.region
    is_silent = lane.silent_s >= STALLED_S or call.is_fair_try(lane.silent_s)
    if region.needs_probe or is_silent:
        return Unreachable(f"{region.name} did not respond to earlier requests", definite=True)
    return _overloaded(region)


def _overloaded(region: Region) -> Overloaded:
    text = f"this client is overloaded: its queue for {region.name} is too long"
    return Overloaded(text, definite=True)
