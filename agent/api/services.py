"""Services: the agent's parts that handlers use, passed in at start."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import dataclass, field

from prometheus_client import CollectorRegistry

from agent.api.http.auth import Auth
from agent.api.http.shares import Shares
from agent.api.live_channels import Live
from agent.api.page_cache import TopPages
from agent.finals.certifier import Certifier
from agent.gossip.leaving import Leaving
from agent.limits import BODIES_BYTES_MAX, EXPORTS_MAX, PEER_BODIES_BYTES_MAX
from agent.region.counts import SAMPLES_MAX, Sample
from agent.region.region import Region
from agent.repair.audit import Auditor
from agent.repair.cell_scrubber import CellScrubber
from agent.repair.redis_scrubber import RedisScrubber
from agent.retention.collector import Collector
from agent.store.disk_room import DiskRoom

LARGE_ANSWER_ROWS = 100
LARGE_ANSWERS_MAX = 16  # made at once: each holds megabytes until it is written


@dataclass(frozen=True, slots=True, kw_only=True)
class Services(Region):
    """The region, plus the components that only HTTP handlers use.

    answer: answers a peer's call with (HTTP status, content type, body).
    leaving: removes this agent from the ring.
    registry: where GET /metrics collects.
    bodies, peer_bodies: of requests that are not answered yet. exports: of finals.
    """

    answer: Callable[[bytes], Awaitable[tuple[int, str, bytes]]]
    leaving: Leaving
    cell_scrubber: CellScrubber
    auditor: Auditor
    collector: Collector
    certifier: Certifier
    redis_scrubber: RedisScrubber
    disk: DiskRoom = field(default_factory=DiskRoom)
    registry: CollectorRegistry = field(default_factory=CollectorRegistry)
    bodies: Shares = field(
        default_factory=lambda: Shares("buffered request bytes", BODIES_BYTES_MAX)
    )
    peer_bodies: Shares = field(
        default_factory=lambda: Shares("buffered peer message bytes", PEER_BODIES_BYTES_MAX)
    )
    exports: Shares = field(default_factory=lambda: Shares("exports", EXPORTS_MAX))
    large_answers: asyncio.Semaphore = field(
        default_factory=lambda: asyncio.Semaphore(LARGE_ANSWERS_MAX)
    )
    auth: Auth = field(init=False)
    top: TopPages = field(init=False)
    live: Live = field(init=False)
    samples: deque[Sample] = field(default_factory=lambda: deque(maxlen=SAMPLES_MAX))

    def __post_init__(self) -> None:
        """Create the services that follow from the others."""
        Region.__post_init__(self)
        auth = Auth(
            self.config.auth.tokens_file,
            self.peers.secrets.current,
            region=self.config.agent.region,
            ring=self.config.ring.name,
        )
        object.__setattr__(self, "auth", auth)
        object.__setattr__(self, "top", TopPages(self.overload))
        object.__setattr__(self, "live", Live(self.overload, self.shards.count))

    def room_for(self, rows: int) -> AbstractAsyncContextManager[None]:
        """Wait until an answer of so many rows may be made: of large ones only a few at once."""
        return self.large_answers if rows > LARGE_ANSWER_ROWS else nullcontext()
