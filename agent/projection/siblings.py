"""Detects writes that a sibling, another agent of the region, has and this agent lacks.

Gossip cannot show this while the sibling is unreachable, but the Redis that they share can: each
agent stores a report of its writes there, which outlives its process. Without the reports, an agent
that returns before its sibling would present its older data as the region's current ranks.

Two differences are ignored. A crash nearly always strands the sibling's last moments of writes, and
a failover must not be stale for those. A sibling in contact may be passing on the backlog of a
partition, which never makes ranks stale (see agent/gossip/backlogs.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

import msgspec
import structlog
from redis.exceptions import OutOfMemoryError

from agent.config import Config
from agent.ranks.client import RankClient
from agent.ranks.staleness import STALE_S
from agent.replica.state import State

logger = structlog.get_logger()

PATIENCE_S = 600.0  # for a sibling that is down; Kubernetes delays a restart by up to five minutes
REPORT_EXPIRY_S = 86_400


class Report(msgspec.Struct, frozen=True):
    """The writes that an agent had at `at_ms`, by its own clock. Later versions may add fields.

    ring: includes the shard count, because version vectors from before a split do not compare.
    """

    ring: str
    at_ms: int
    vv: dict[int, int]

    def is_ahead_of(self, state: State, sibling: str) -> bool:
        """Whether a state lacks some of these writes, and over STALE_S of the sibling's time."""
        if all(state.vv.get(inc, 0) >= seq for inc, seq in self.vv.items()):
            return False
        included_ms = state.times.get(sibling)
        return included_ms is None or self.at_ms - included_ms > 1_000 * STALE_S


class _Awaited(NamedTuple):
    report: Report
    deadline_s: float


class Siblings:
    """Exchanges reports with the region's other agents. Without any, it sends no commands.

    A wait for a sibling ends when its writes arrive, when it is removed from the ring, or when its
    report has not changed for PATIENCE_S.

    is_in_contact: whether exchanges with the named agent currently succeed; the caller sets it.
    """

    def __init__(
        self,
        config: Config,
        client: RankClient,
        state: Callable[[], State],
        now_ms: Callable[[], int],
    ) -> None:
        self._ring, self._region = config.ring.name, config.agent.region
        self._client = client
        self._state = state
        self._now_ms = now_ms
        self.is_in_contact: Callable[[str], bool] = lambda _: False
        self._awaited: dict[str, _Awaited] = {}

    def are_ahead(self) -> bool:
        """Whether this agent still waits for writes that `read_reports` found missing."""
        if not self._awaited:
            return False
        now_s = asyncio.get_running_loop().time()
        return any(
            now_s < awaited.deadline_s and awaited.report.is_ahead_of(self._state(), name)
            for name, awaited in self._awaited.items()
        )

    async def write_report(self) -> None:
        """Store this agent's report, unless Redis is full."""
        if not self._names():
            return
        state = self._state()
        report = msgspec.json.encode(Report(self._ring, self._now_ms(), dict(state.vv)))
        key = self._client.keys.sibling_report(state.agent)
        with suppress(OutOfMemoryError):
            await self._client.command("SET", key, report, "EX", REPORT_EXPIRY_S)

    async def read_reports(self) -> None:
        """Begin, extend or end the wait for each sibling."""
        reports = await self._fetch_reports()
        state, now_s = self._state(), asyncio.get_running_loop().time()
        for name in self._awaited.keys() - self._names():
            del self._awaited[name]
        for name, report in reports.items():
            awaited = self._awaited.get(name)
            if not report.is_ahead_of(state, name):
                self._awaited.pop(name, None)
            elif awaited is None:
                if not self.is_in_contact(name):
                    logger.info("waiting_for_sibling_writes", peer=name)
                    self._awaited[name] = _Awaited(report, now_s + PATIENCE_S)
            elif report != awaited.report:  # the sibling is running
                self._awaited[name] = _Awaited(report, now_s + PATIENCE_S)

    async def _fetch_reports(self) -> dict[str, Report]:
        """The valid reports by name."""
        names = self._names()
        if not names:
            return {}
        values = await self._client.command("MGET", *map(self._client.keys.sibling_report, names))
        reports = {}
        for name, value in zip(names, values, strict=True):
            with suppress(msgspec.DecodeError):
                report = msgspec.json.decode(value or b"", type=Report)
                if report.ring == self._ring:
                    reports[name] = report
        return reports

    def _names(self) -> list[str]:
        state = self._state()
        peers = state.ring.peers_of(state.agent)
        return [peer.name for peer in peers if peer.region == self._region]
