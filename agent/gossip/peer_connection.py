"""Connection state for one peer: errors, backoff, progress. In memory only."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

from agent.errors import ExchangeRefused, TallyringError
from agent.gossip.bridge_state import Bridge
from agent.gossip.peer_call import Endpoint
from agent.gossip.zone_check import ZoneReport
from agent.replica.catch_up import Progress, Transfer
from agent.replica.exchange import Boot, Cursor, Reply, Request
from agent.replica.received import Merge
from agent.scheduling.failure_log import FailureLog

SUSPECT_S = 5.0
DOWN_S = 30.0
DIVERGED_TIMES = 3  # consecutive, because a write in flight can make states differ once
PULLING_S = 5.0  # how long a peer that pulls a backlog is expected to continue


@dataclass(frozen=True, slots=True)
class Joiner:
    """A new agent that is downloading a snapshot from this one.

    rows_left: the number of cells that it has not received yet.
    rows_per_s: the number of cells that it receives per second.
    heard: the time of its last request, on the event loop's clock.
    """

    name: str
    rows_left: int
    rows_per_s: float
    heard: float


@dataclass(slots=True)
class PeerConnection(Endpoint):
    """Connection state for the agent at one URL, updated by exchanges in both directions.

    Times in ms are Unix times; other times are on the event loop's clock.

    log: the log ID that the peer last reported; 0 until it has responded.
    times, behind: as last reported, the time up to which it has each agent's writes, and how many
        entries of its log each other agent lacks.
    told_ms: when it reported them.
    alarms: the service alarms of its region, from its last request.
    boot, zones_sent: its process that last replied, and the zone report that this process has.
    diverged: consecutive exchanges in which it had the same writes as this agent but other cells.
    failure_log: logs the errors of calls to it.
    knows_removal: whether it has rejected this agent as removed.
    is_outdated: whether this agent rejected its release when it last responded.
    log_read: the log that this agent has read to the end since this process started.
    rows_behind: how many entries of the local log it has not acknowledged; None if unknown.
    cursor: how far this agent has read its log; None before its first chunk. This and `rows_behind`
        are as of the last `Peers.status`.
    clock_offset_ms: its clock minus the local clock, as of the last exchange.
    receiving, sending: this agent's progress through its log, and the reverse.
    chunks, ahead: how many chunks to request next, and those to merge during that request.
    is_merging: its reply waits for the local writer, which is no sign of the peer's failure.
    reachable: set when it calls, or responds to a probe.
    pulled_from, pulls_until: where its last pull of the local log started, and the time until which
        pushes are suspended.
    batches_until: when to stop batching rows for the next exchange (`schedule.batching_s`).
    rescheduled: set when its exchange has moved that time, or a request waits for replication.
    wants_turn, is_requesting_turn: whether the next exchange, and the running one, ask the peer to
        project; see `Peers.request_turn_of`.
    own_commits_seen: how many commits that need an early exchange preceded the last call to it.
    bridge: set while it has another shard count. Responses over the bridge count as contact.
    """

    log: int = 0
    times: Mapping[str, int] = field(default_factory=dict)
    behind: Mapping[str, int] = field(default_factory=dict)
    told_ms: int | None = None
    alarms: Sequence[str] = ()
    boot: Boot | None = None
    zones_sent: ZoneReport | None = None
    diverged: int = 0
    log_read: int = 0
    rows_behind: int | None = None
    cursor: Cursor | None = None
    receiving: Transfer = field(default_factory=Transfer)
    sending: Transfer = field(default_factory=Transfer)
    chunks: int = 1
    ahead: Sequence[Merge] = ()
    is_merging: bool = False
    reachable: asyncio.Event = field(default_factory=asyncio.Event)
    pulled_from: int = 0
    pulls_until: float = 0.0
    batches_until: float = 0.0
    rescheduled: asyncio.Event = field(default_factory=asyncio.Event)
    due: asyncio.Event = field(default_factory=asyncio.Event)
    wants_turn: bool = False
    is_requesting_turn: bool = False
    own_commits_seen: int = 0
    bridge: Bridge | None = None
    began: float = 0.0
    last_success: float | None = None
    last_success_ms: int | None = None
    last_error: str = ""
    last_error_code: str = ""
    last_error_ms: int | None = None
    failure_log: FailureLog = field(default_factory=lambda: FailureLog("exchange_failed"))
    knows_removal: bool = False
    is_outdated: bool = False
    failures_in_a_row: int = 0
    not_before: float = 0.0
    clock_offset_ms: int | None = None
    exchanges: int = 0
    failures: int = 0
    bytes_sent: int = 0
    bytes_received: int = 0

    @property
    def has_diverged(self) -> bool:
        """Whether the peer has different cells for the same writes, which starts a fast scrub."""
        return self.diverged >= DIVERGED_TIMES

    @property
    def has_read(self) -> bool:
        """Whether this agent has read the peer's log to the end since this process started."""
        return bool(self.log) and self.log_read == self.log

    @property
    def state(self) -> str:
        """ "ok"; "suspect" after 5 s, and "down" after 30 s without a successful exchange."""
        if self.is_merging:
            return "ok"
        now = asyncio.get_running_loop().time()
        idle_s = now - (self.began if self.last_success is None else self.last_success)
        return "down" if idle_s > DOWN_S else "suspect" if idle_s > SUSPECT_S else "ok"

    @property
    def is_working(self) -> bool:
        """Whether it leads to a known peer, and the last exchange did not fail."""
        return bool(self.name) and not self.failures_in_a_row

    def call_now(self) -> None:
        """Start an exchange at once, or directly after the one that is running."""
        self.due.set()
        self.rescheduled.set()

    def pulled(self, request: Request, reply: Reply, now: float) -> None:
        """Record the chunks of the local log that the peer has pulled.

        While it advances through a backlog, or reads that from another agent first, a push would
        only send each chunk a second time.
        """
        start = reply.chunks[0].start
        if reply.head:
            self.pulls_until = 0.0
        elif request.chunks != 1 or start > self.pulled_from:
            self.pulls_until = now + PULLING_S
        self.pulled_from = start
        if request.chunks or reply.head:
            self.sending.advance(replace(reply.chunks[-1], start=start), now)

    @property
    def rows_left(self) -> int | None:
        """How many entries of its log are unread; None before its first chunk."""
        return self.receiving.left

    @property
    def rows_per_s(self) -> float:
        """Entries of its log read per second in the last seconds; 0 at its head."""
        return self.receiving.rows_per_s(asyncio.get_running_loop().time())

    @property
    def bridge_lag_ms(self) -> int | None:
        """The lag of the bridge; None if it is unknown or there is no bridge."""
        lag_s = self.bridge.lag_s(asyncio.get_running_loop().time()) if self.bridge else None
        return None if lag_s is None else round(1_000 * lag_s)

    def progress(self) -> tuple[Progress | None, Progress | None]:
        """Catch-up progress as (from the peer, to the peer); None where none is running."""
        now = asyncio.get_running_loop().time()
        return self.receiving.progress(now), self.sending.progress(now)

    def reached(self, now: float, now_ms: int) -> None:
        """Record that the peer has responded."""
        self.last_success = now
        self.last_success_ms = now_ms

    def succeeded(self, now: float, now_ms: int) -> None:
        """Reset the peer's backoff after a completed exchange in either direction."""
        self.reached(now, now_ms)
        self.failures_in_a_row = 0
        self.not_before = now
        self.bridge = None
        self.is_outdated = False

    def failed(self, error: TallyringError, now_ms: int) -> None:
        """Record why a call failed, for example an unreachable peer or a rejection."""
        self.last_error_code = error.reason if isinstance(error, ExchangeRefused) else ""
        if self.last_error_code == "removed":
            self.knows_removal = True
        if isinstance(error, ExchangeRefused) and error.reason == "wire_version":
            self.is_outdated = not error.proven  # otherwise the peer has rejected this agent
        self.receiving.interrupt()
        self.chunks, self.ahead = 1, ()
        self.failures += 1
        self.failures_in_a_row += 1
        self.last_error = str(error)
        self.last_error_ms = now_ms
