"""Services: the agent's parts that handlers use, passed in at start."""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import dataclass, field

from cachetools import LRUCache
from prometheus_client import CollectorRegistry

from agent.api.consistency import FreshnessCache, Position
from agent.api.counts import SAMPLES_MAX, Counts, Sample
from agent.api.http.auth import Auth
from agent.api.http.shares import Shares
from agent.api.live_channels import Live
from agent.api.overload import Overload
from agent.api.page_cache import TopPages
from agent.api.policy_copies import PolicyCopies
from agent.api.rate_limit import Rates
from agent.api.shard_client import Shards
from agent.api.standings import Standings
from agent.boards.catalog import Board, BoardWindow
from agent.config import Config
from agent.entry import rfc3339
from agent.errors import NotFound
from agent.finals.certifier import Certifier
from agent.gossip.leaving import Leaving
from agent.gossip.peers import Peers
from agent.limits import BODIES_BYTES_MAX, EXPORTS_MAX, PEER_BODIES_BYTES_MAX
from agent.projection.projector import Projector
from agent.ranks.reads import Ranks
from agent.repair.audit import Auditor
from agent.repair.cell_scrubber import CellScrubber
from agent.repair.redis_scrubber import RedisScrubber
from agent.replica.state import State
from agent.retention.collector import Collector
from agent.store.commit_queue import CommitQueue
from agent.store.manual_clock import ManualClock
from agent.store.readers import Readers

OPEN_WINDOWS_MAX = 10_000
LARGE_ANSWER_ROWS = 100
LARGE_ANSWERS_MAX = 16  # made at once: each holds megabytes until it is written


@dataclass(frozen=True, slots=True)
class Services:
    """The agent's parts that handlers use.

    now_ms: the physical clock, for `as_of`.
    answer: answers a peer's call with (HTTP status, content type, body).
    leaving: removes this agent from the ring.
    clock: the manual clock; None if entries get the system's time.
    registry: where GET /metrics collects.
    counts: `counts.committed` has to be called after each commit.
    shards: of this region, and calls to them.
    windows: the open ones that were found, by the names that clients use.
    bodies, peer_bodies: of requests that are not answered yet. exports: of finals.
    """

    config: Config
    queue: CommitQueue
    readers: Readers
    ranks: Ranks
    projector: Projector
    now_ms: Callable[[], int]
    answer: Callable[[bytes], Awaitable[tuple[int, str, bytes]]]
    peers: Peers
    leaving: Leaving
    cell_scrubber: CellScrubber
    auditor: Auditor
    collector: Collector
    certifier: Certifier
    redis_scrubber: RedisScrubber
    clock: ManualClock | None = None
    registry: CollectorRegistry = field(default_factory=CollectorRegistry)
    counts: Counts = field(default_factory=Counts)
    rates: Rates = field(default_factory=lambda: Rates(time.monotonic))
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
    policy: PolicyCopies = field(init=False)
    freshness: FreshnessCache = field(init=False)
    standings: Standings = field(init=False)
    overload: Overload = field(init=False)
    top: TopPages = field(init=False)
    windows: LRUCache[tuple[str, str | None], tuple[Board, BoardWindow]] = field(
        default_factory=lambda: LRUCache(OPEN_WINDOWS_MAX)
    )
    live: Live = field(init=False)
    shards: Shards = field(default_factory=Shards)
    samples: deque[Sample] = field(default_factory=lambda: deque(maxlen=SAMPLES_MAX))

    def __post_init__(self) -> None:
        """Create the services that follow from the others."""
        auth = Auth(
            self.config.auth.tokens_file,
            self.peers.secrets.current,
            region=self.config.agent.region,
            ring=self.config.ring.name,
        )
        object.__setattr__(self, "auth", auth)
        overload = Overload(self.config.api.late_ms_max)
        object.__setattr__(self, "overload", overload)
        object.__setattr__(self, "top", TopPages(overload))
        object.__setattr__(self, "live", Live(overload, self.shards.count))
        policy = PolicyCopies(self.shards, self.queue, self.readers)
        object.__setattr__(self, "policy", policy)
        object.__setattr__(self, "freshness", FreshnessCache(self.now_ms))
        object.__setattr__(self, "standings", Standings(self.readers, self.shards))

    def position(self, state: State) -> str:
        """The position of a state of this agent: a read `after` it includes all of the state."""
        position = str(Position(state.inc, state.seq, state.lsn))
        return position if self.shards.count == 1 else f"{self.shards.own}:{position}"

    def room_for(self, rows: int) -> AbstractAsyncContextManager[None]:
        """Wait until an answer of so many rows may be made: of large ones only a few at once."""
        return self.large_answers if rows > LARGE_ANSWER_ROWS else nullcontext()

    def window(self, name: str, text: str | None) -> BoardWindow:
        """A window of a board in use; see `window_of`."""
        state = self.queue.state
        board = state.catalog.board(name)
        known = self.windows.get((name, text))
        if known is not None and known[0] is board:
            placed = known[1]
            if placed.window.start_ms <= self.board_now_ms() < placed.window.end_ms:
                return placed
        placed = window_of(self, state, board, text)
        if not placed.slides:
            self.windows[name, text] = (board, placed)
        return placed

    def board_now_ms(self) -> int:
        """The boards' time in ms since 1970: for entries without `at`, and for ends of windows."""
        return self.now_ms() if self.clock is None else self.clock.now_ms()


def window_of(services: Services, state: State, board: Board, text: str | None) -> BoardWindow:
    """A window by name (the one open now) or id, by default the first one; or `unknown_window`."""
    now_ms = services.board_now_ms()
    placed = board.place(board.resolve(text, now_ms))
    if is_gone(state, placed, now_ms):
        over = placed.expires_ms if placed.expires_ms is not None else placed.window.end_ms
        raise NotFound(
            "unknown_window",
            f"window: {placed.window.id!r} of board {board.name!r} expired at {rfc3339(over)}",
            hint="`keep` in the board definition sets how long windows are retained after their"
            " grace period",
        )
    return placed


def is_gone(state: State, placed: BoardWindow, now_ms: int) -> bool:
    """Whether a window has expired by this agent's clock, or was collected in all regions."""
    if placed.expires_ms is not None and placed.expires_ms <= now_ms:
        return True
    return not placed.slides and state.marks.collects(placed.space)
