"""Routes about the agent itself: health, readiness, metrics, clock, and the caller's token."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Sequence

import msgspec
from aiohttp import web
from prometheus_client.exposition import CONTENT_TYPE_LATEST, generate_latest

from agent.api.call import Call
from agent.api.http.route import Query, Route
from agent.api.metrics import merge_expositions
from agent.api.services import Services
from agent.entry import check_not_seconds, rfc3339, time_ms
from agent.errors import Malformed, NotFound, Refused
from agent.limits import TIME_MS_MAX
from agent.projection.status import Phase
from agent.region.shard_client import Answer, Request, ShardCall
from agent.store.commit_queue import CommitQueue

STORE_LOOK_S = 2.0
LEAVING_POLL_S = 0.2
SHARD_READY = ShardCall[str, list[str]]("ready", str, list[str], is_read=True)
SHARD_METRICS = ShardCall[None, str]("metrics", None, str, is_read=True)
SHARD_LEAVING = ShardCall[None, bool]("is_leaving", None, bool)
LOCAL_SHARD = Query(
    "shard",
    "string",
    "`all` for every shard of this machine, or the number of one. Default: this process only.",
    resolve=lambda _: "local_shard",  # a `shard` value would be routed across the whole region
)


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
        LOCAL_SHARD,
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
    if shards := _selected_shards(call):
        results = await _ask_each(call.services, shards, SHARD_READY, served)
        reasons = [
            f"shard {shard}: {reason}"
            for shard, result in results.items()
            for reason in (["unreachable"] if result is None else result)
        ]
    else:
        reasons = await _reasons(call.services, served)
    return call.answer(ReadyAnswer(not reasons, reasons), 503 if reasons else 200)


@Route("GET", "/metrics", "read", media="text/plain", query=(LOCAL_SHARD,))
async def metrics(call: Call) -> web.Response:
    """Get metrics in the Prometheus text format.

    With `shard`, every sample has a `shard` label, and `tallyring_shard_up` is 0 for a shard that
    does not respond.
    """
    if shards := _selected_shards(call):
        texts = await _ask_each(call.services, shards, SHARD_METRICS, None)
        text = merge_expositions(texts)
    else:
        text = await _exposition(call.services, None)
    return web.Response(body=text.encode(), headers={"Content-Type": CONTENT_TYPE_LATEST})


async def wait_for_leaving_shards(services: Services) -> None:
    """Keep the first shard's port open until the machine's other leaving shards have exited."""
    first, *others = services.shards.local
    while services.shards.own == first:
        if not any((await _ask_each(services, others, SHARD_LEAVING, None)).values()):
            return
        await asyncio.sleep(LEAVING_POLL_S)


def _selected_shards(call: Call) -> Sequence[int]:
    shards, selection = call.services.shards, call.query.get("local_shard")
    if selection is None:
        return ()
    return shards.local if selection == "all" else [shards.parse_local(selection)]


async def _ask_each(
    services: Services, shards: Sequence[int], kind: ShardCall[Request, Answer], request: Request
) -> dict[int, Answer | None]:
    """Call shards of this machine. The result is None for those that do not respond."""

    async def ask(shard: int) -> Answer | None:
        try:
            return await kind.ask_local(services, shard, request)
        except Refused:
            return None

    return dict(zip(shards, await asyncio.gather(*map(ask, shards)), strict=True))


@SHARD_READY
async def _reasons(services: Services, served: str) -> list[str]:
    reasons = [*await _store_reasons(services), *_write_reasons(services.queue)]
    return reasons + _rank_reasons(services) if served == "ranks" else reasons


@SHARD_METRICS
async def _exposition(services: Services, _request: None) -> str:
    return generate_latest(services.registry).decode()


@SHARD_LEAVING
async def _is_leaving(services: Services, _request: None) -> bool:
    return services.leaving.phase is not None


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


async def _store_reasons(services: Services) -> list[str]:
    try:
        async with asyncio.timeout(STORE_LOOK_S):
            await services.readers.read(lambda snapshot: snapshot.newest_lsn)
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


def _rank_reasons(services: Services) -> list[str]:
    projector = services.projector
    if projector.outage:
        return ["ranks: Redis is down or rejecting commands"]
    status = projector.status()
    if status.phase not in (Phase.FOLLOWING, Phase.WAITING):
        return [f"ranks: {status.phase}"]
    return ["ranks: reads are failing"] if services.ranks.sets.health.error else []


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
