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
    """The process is alive."""

    status: str


class ReadyAnswer(msgspec.Struct):
    """Whether the agent takes writes, or serves what was asked for; the reasons if not."""

    ready: bool
    reasons: list[str]


class ClockAnswer(msgspec.Struct):
    """The time that entries without `at` get."""

    now: str
    now_ms: int


class ClockSet(msgspec.Struct, forbid_unknown_fields=True):
    """The time to set: RFC 3339, or integer milliseconds since 1970."""

    now: int | float | str


@Route("GET", "/healthz", None)
async def health(_call: Call) -> HealthAnswer:
    """Show that the process is alive."""
    return HealthAnswer("ok")


@Route(
    "GET",
    "/readyz",
    None,
    answer=ReadyAnswer,
    query=(Query("for", "string", "`writes`, or `ranks`: whether it serves both", "writes"),),
    statuses=(200, 503),
)
async def ready(call: Call) -> web.Response:
    """Show whether the agent takes writes; 503 and the reasons if not.

    A ring that can't be reached is none of them. Every client may ask, so the reasons name no
    address and no file; GET /v1/ring does.
    """
    served = call.query["for"]
    if served not in ("writes", "ranks"):
        raise Malformed(f"for: {served[:20]!r} is neither 'writes' nor 'ranks'")
    reasons = [*await _store_reasons(call), *_write_reasons(call.services.queue)]
    if served == "ranks":
        reasons += _rank_reasons(call)
    return call.answer(ReadyAnswer(not reasons, reasons), 503 if reasons else 200)


@Route("GET", "/metrics", "read", media="text/plain")
async def metrics(call: Call) -> web.Response:
    """Show metrics in the text format of Prometheus."""
    body = generate_latest(call.services.registry)
    return web.Response(body=body, headers={"Content-Type": CONTENT_TYPE_LATEST})


@Route(
    "POST", "/v1/clock", "admin", (ClockSet,), codes=("unknown_route", "out_of_range"), shard="each"
)
async def set_clock(call: Call) -> ClockAnswer:
    """Set the time of entries, if agent.clock is "manual"."""
    clock = call.services.clock
    if clock is None:
        raise NotFound(
            "unknown_route",
            "the clock of this agent is the system's",
            hint='agent.clock = "manual" in the configuration makes it settable',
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
        return [f"store: no answer within {STORE_LOOK_S:g} s"]
    except (sqlite3.Error, RuntimeError):
        return ["store: can't be read"]
    return []


def _write_reasons(queue: CommitQueue) -> list[str]:
    """Why the agent refuses writes now: the causes, such as `disk` or `leaving`."""
    causes = [*queue.refusing, *queue.refusing_clients]
    busy = queue.why_busy()
    return [f"writes: {cause}" for cause in (causes or ([busy] if busy else []))]


def _rank_reasons(call: Call) -> list[str]:
    projector = call.services.projector
    if projector.outage:
        return ["ranks: Redis is down, or refuses"]
    status = projector.status()
    return [] if status.phase in (Phase.FOLLOWING, Phase.WAITING) else [f"ranks: {status.phase}"]


class TokenAnswer(msgspec.Struct):
    """What a token may do: its scopes, on the boards that match the glob `boards`."""

    name: str
    scopes: list[str]
    boards: str


@Route("GET", "/v1/token", "read", boards="any")
async def show_token(call: Call) -> TokenAnswer:
    """Show what the caller's token may do."""
    token = call.caller
    return TokenAnswer(token.name, sorted(token.scopes), token.boards)
