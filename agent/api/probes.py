"""Routes about the agent itself: health, readiness, metrics, clock, and the caller's token."""

from __future__ import annotations

import asyncio
import sqlite3

import msgspec
from aiohttp import web
from prometheus_client.exposition import CONTENT_TYPE_LATEST, generate_latest

from agent.api.call import Call
from agent.api.http.route import Query, Route
from agent.entry import check_not_seconds, rfc3339, time_ms
from agent.errors import Malformed, NotFound
from agent.limits import TIME_MS_MAX
from agent.projection.status import Phase
from agent.store.commit_queue import CommitQueue

STORE_LOOK_S = 2.0


class HealthAnswer(msgspec.Struct):
    """The result of the liveness check."""

    status: str


class ReadyAnswer(msgspec.Struct):
    """The result of the readiness check. `reasons` explains a failure."""

    ready: bool
    reasons: list[str]


class ClockAnswer(msgspec.Struct):
    """The manual clock's time, which is used for entries without `at`."""

    now: str
    now_ms: int


class ClockSet(msgspec.Struct, forbid_unknown_fields=True):
    """The new time, as RFC 3339 or Unix milliseconds."""

    now: int | float | str


@Route("GET", "/healthz", None)
async def health(_call: Call) -> HealthAnswer:
    """Check liveness."""
    return HealthAnswer("ok")


@Route(
    "GET",
    "/readyz",
    None,
    answer=ReadyAnswer,
    query=(
        Query(
            "for",
            "string",
            "`writes`, or `ranks` to require that rank reads are available too.",
            "writes",
        ),
    ),
    statuses=(200, 503),
)
async def ready(call: Call) -> web.Response:
    """Check readiness.

    Returns 503 with the reasons if the agent is not ready. Unreachable peers do not affect
    readiness. This route is unauthenticated, so the reasons omit addresses and paths; see GET
    /v1/ring for details.
    """
    served = call.query["for"]
    if served not in ("writes", "ranks"):
        raise Malformed(f"for: expected 'writes' or 'ranks', got {served[:20]!r}")
    reasons = [*await _store_reasons(call), *_write_reasons(call.services.queue)]
    if served == "ranks":
        reasons += _rank_reasons(call)
    return call.answer(ReadyAnswer(not reasons, reasons), 503 if reasons else 200)


@Route("GET", "/metrics", "read", media="text/plain")
async def metrics(call: Call) -> web.Response:
    """Get metrics in the Prometheus text format."""
    body = generate_latest(call.services.registry)
    return web.Response(body=body, headers={"Content-Type": CONTENT_TYPE_LATEST})


@Route(
    "POST", "/v1/clock", "admin", (ClockSet,), codes=("unknown_route", "out_of_range"), shard="each"
)
async def set_clock(call: Call) -> ClockAnswer:
    """Advance the manual clock.

    Requires `agent.clock = "manual"`.
    """
    clock = call.services.clock
    if clock is None:
        raise NotFound(
            "unknown_route",
            "this agent uses the system clock, which cannot be set through the API",
            hint='set agent.clock = "manual" in the configuration',
        )
    now = (await call.decode(ClockSet)).now
    for present_ms in (clock.now_ms(), call.services.now_ms()):
        check_not_seconds(now, present_ms, "now")
    clock.set_ms(time_ms(now, TIME_MS_MAX, "now"))
    await asyncio.to_thread(clock.keep)
    call.services.projector.wake()  # windows begin and end by it
    return ClockAnswer(rfc3339(clock.now_ms()), clock.now_ms())


async def _store_reasons(call: Call) -> list[str]:
    try:
        async with asyncio.timeout(STORE_LOOK_S):
            await call.services.readers.read(lambda snapshot: snapshot.newest_lsn)
    except TimeoutError:
        return [f"store: no response within {STORE_LOOK_S:g} s"]
    except (sqlite3.Error, RuntimeError):
        return ["store: read failed"]
    return []


def _write_reasons(queue: CommitQueue) -> list[str]:
    """Why the agent refuses writes now: the causes, such as `disk` or `leaving`."""
    causes = [*queue.refusing, *queue.refusing_clients]
    busy = queue.why_busy()
    return [f"writes: {cause}" for cause in (causes or ([busy] if busy else []))]


def _rank_reasons(call: Call) -> list[str]:
    projector = call.services.projector
    if projector.outage:
        return ["ranks: Redis is down or rejecting commands"]
    status = projector.status()
    return [] if status.phase in (Phase.FOLLOWING, Phase.WAITING) else [f"ranks: {status.phase}"]


class TokenAnswer(msgspec.Struct):
    """A token's scopes, which apply to boards that match the glob pattern `boards`."""

    name: str
    scopes: list[str]
    boards: str


@Route("GET", "/v1/token", "read", boards="any")
async def show_token(call: Call) -> TokenAnswer:
    """Get the permissions of the current token."""
    token = call.caller
    return TokenAnswer(token.name, sorted(token.scopes), token.boards)
