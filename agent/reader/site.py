"""A reader's routes: those of an agent, of which it serves some and forwards the others."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping
from copy import copy
from functools import partial
from typing import NoReturn

import structlog
from prometheus_client.exposition import CONTENT_TYPE_LATEST, generate_latest

from agent.api import probes
from agent.api.call import RankCall, runs_on_readers
from agent.api.frontend import Frontend
from agent.api.http.response import AnyResponse, Response
from agent.api.http.route import Route
from agent.api.metrics import (
    SERVER_METRICS,
    Metric,
    ServerSources,
    TableCollector,
    gauge,
    merge_expositions,
)
from agent.api.routes import ROUTES
from agent.api.server import Site
from agent.errors import Unavailable
from agent.reader.forwarding import forward
from agent.reader.services import ReaderServices
from agent.region.reader_reports import ReaderReports
from agent.service.admin.readiness import region_rank_reasons
from agent.shards import ShardId

log = structlog.get_logger("tallyring.reader")

PUBLISH_S = 1.0
NOT_LOADED = "definitions: shard 0 has not responded yet"


class ReaderSources(ServerSources):
    """What a reader's metrics are read from."""

    services: ReaderServices


def _definitions_age_s(of: ReaderSources) -> float | None:
    heard_ms = of.services.follower.heard_ms
    return None if heard_ms is None else (of.services.now_ms() - heard_ms) / 1_000


def _tokens_differ(of: ReaderSources) -> float | None:
    differ = of.services.tokens_differ()
    return None if differ is None else float(differ)


READER_METRICS: tuple[Metric[ReaderSources], ...] = (
    gauge(
        "reader_definitions_age_seconds",
        "Time since a reader last heard from shard 0; absent until it has.",
        _definitions_age_s,
    ),
    gauge(
        "reader_tokens_differ",
        "1 if a reader's tokens differ from shard 0's; absent while those are unknown.",
        _tokens_differ,
    ),
    gauge(
        "reader_stale_shards",
        "Shards whose ranks a reader marks as stale.",
        lambda of: len(of.staleness.shards),
    ),
    gauge("process_up", "1 if this process of a reader is running.", lambda _of: 1.0),
)


class ReaderSite:
    """The routes, probes and metrics of one process. The caller runs `report`.

    Args:
        forwards_metrics: the agent's metrics include this reader's, so a scrape gets those.
        is_supervised: an agent runs this reader, which starts and stops with it.
    """

    def __init__(
        self,
        services: ReaderServices,
        frontend: Frontend,
        reports: ReaderReports,
        process: int,
        *,
        forwards_metrics: bool,
        is_supervised: bool,
    ) -> None:
        self._services, self._reports, self._process = services, reports, process
        self._forwards_metrics = forwards_metrics
        self._is_supervised = is_supervised
        table: tuple[Metric[ReaderSources], ...] = *SERVER_METRICS, *READER_METRICS
        metrics = TableCollector(table, lambda: ReaderSources(frontend), services.counts)
        self.site = Site([*self._routes()], self._check, metrics)

    def _routes(self) -> Iterator[Route]:
        own = {probes.ready: self._ready, probes.metrics: self._metrics}
        for route in ROUTES:
            if route.tag.name != "internal":
                served = copy(route)
                if not runs_on_readers(route):
                    served.adapter = own.get(route.function, forward)
                elif route.scope == "submit":
                    served.adapter = partial(self._write, route)
                yield served

    async def _write(self, route: Route, call: RankCall) -> object:
        """Divide entries among their shards here, which needs current definitions and tokens.

        The shards check the token too, because this reader learns of a change only after a delay.
        """
        services = self._services
        is_current = not services.follower.loop.error and services.tokens_differ() is False
        if services.shards.count == 1 or not is_current:
            return await forward(call)
        return await (route.adapter(call) if route.adapter else call.run(await call.bind()))

    def _check(self, route: Route, _parts: Mapping[str, str]) -> None:
        is_empty = self._services.follower.heard_ms is None
        is_forwarded = route.adapter is forward or route.scope == "submit"
        if is_empty and not is_forwarded and route.tag.name != "agent":
            hint = "check shard 0 and this reader's log, and use another URL meanwhile"
            raise Unavailable("busy", "this reader has not loaded the definitions yet", hint=hint)

    async def _ready(self, call: RankCall) -> Response:
        services, served = self._services, probes.ready_for(call)
        reasons = [NOT_LOADED] if services.follower.heard_ms is None else []
        watermark, own = services.poller.watermark, services.shards.count
        if watermark and (shards := ShardId.of(watermark.claim.ring).count) != own:
            reasons.append(f"ring.shards is {own}, but the region has {shards}; restart the reader")
        elif (cause := services.poller.unreached) and self._must_reach_redis(call):
            reasons.append(f"ranks: this reader has not reached Redis yet ({cause})")
        elif served != "writes":
            reasons += await region_rank_reasons(services, served)
        return probes.readiness_response(call, reasons)

    def _must_reach_redis(self, call: RankCall) -> bool:
        """Whether a readiness check fails until this reader has reached Redis once.

        Rollouts use the check without `for`, and must not replace working readers with ones that
        cannot read ranks. An agent's own readers are exempt: they restart with the agent, and its
        writes pass through them even while Redis is down.
        """
        if "for" in call.request.query:
            return probes.ready_for(call) != "writes"
        return not self._is_supervised

    async def _metrics(self, call: RankCall) -> AnyResponse:
        self._publish()
        if self._forwards_metrics:
            return await forward(call)
        text = merge_expositions(self._reports.metrics.texts(), "process")
        return Response(text.encode(), CONTENT_TYPE_LATEST)

    def _publish(self) -> None:
        self._reports.metrics.publish(self._process, generate_latest(self._services.registry))
        self._reports.problems.publish(self._process, self._problem().encode(errors="replace"))

    def _problem(self) -> str:
        services = self._services
        if (error := services.follower.loop.error) or services.follower.heard_ms is None:
            return f"{error or NOT_LOADED}; check the TLS files, or fix ring.machines and restart"
        if services.ranks.sets.health.error:
            return f"cannot read ranks: {services.ranks.sets.health.error}"
        if problem := services.ranks.sets.unreadable.problem():
            return problem
        if problem := services.overload_problem():
            return f"it {problem}; raise agent.readers, or add machines"
        return ""

    async def report(self) -> NoReturn:
        """Until cancelled, share this process's state, and log when its tokens come to differ."""
        differed: bool | None = None
        while True:
            self._publish()
            if (differ := self._services.tokens_differ()) and not differed:
                log.warning("reader_tokens_differ", hint="copy the agents' auth.tokens_file here")
            differed = differ
            await asyncio.sleep(PUBLISH_S)
