"""State of the contact with one peer: errors, backoff, progress. In memory only."""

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

SUSPECT_S = 5.0
DOWN_S = 30.0
DIVERGED_TIMES = 3  # in a row: a write in flight can make states differ once
PULLING_S = 5.0  # how long a peer that pulls a backlog is expected to continue


@dataclass(frozen=True, slots=True)
class Joiner:
    """A new agent that fetches a snapshot of this one.

    rows_left: how many cells it has not got yet.
    rows_per_s: how many of them it gets in a second.
    heard: when it was last heard of, by the event loop's clock.
    """

    name: str
    rows_left: int
    rows_per_s: float
    heard: float


@dataclass(slots=True)
class PeerConnection(Endpoint):
    """Contact with the agent at one URL, by this agent's and its own exchanges.

    Times in ms are since 1970, others those of the event loop's clock.

    log: its log, as it last said; 0 before it answered.
    times, behind: how far its state reached when it last told, and by how many entries of its log
        others lag.
    told_ms: when it told that.
    alarms: what is wrong with the service of its region, as its last request told.
    boot, zones_sent: its process that last replied, and the zone report that this process has.
    diverged: how often in a row it claimed the same writes as I and had other cells.
    logged_error: why calls fail, as it was logged last; empty once one succeeded again.
    knows_removal: whether it has refused this agent as a removed one.
    log_read: the log that I have read to the end since this process began.
    rows_behind: how many of my log entries it has not confirmed; None if unknown.
    cursor: how far I have read its log; None before its first chunk. Both are as of the last
        `Peers.status`.
    clock_offset_ms: its clock minus mine, by the last exchange.
    receiving, sending: my progress through its log, and its progress through mine.
    chunks, ahead: how many chunks to request next, and those to merge during that request.
    reachable: set when it calls, or responds to a probe.
    pulled_from, pulls_until: where its last pull of my log began, and until when not to push.
    batches_until: until when to collect rows for the next exchange (`schedule.batching_s`).
    rescheduled: set when its exchange has moved that time, or a request waits for replication.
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
    reachable: asyncio.Event = field(default_factory=asyncio.Event)
    pulled_from: int = 0
    pulls_until: float = 0.0
    batches_until: float = 0.0
    rescheduled: asyncio.Event = field(default_factory=asyncio.Event)
    due: asyncio.Event = field(default_factory=asyncio.Event)
    bridge: Bridge | None = None
    began: float = 0.0
    last_success: float | None = None
    last_success_ms: int | None = None
    last_error: str = ""
    last_error_code: str = ""
    last_error_ms: int | None = None
    logged_error: str = ""
    knows_removal: bool = False
    failures_in_a_row: int = 0
    not_before: float = 0.0
    clock_offset_ms: int | None = None
    exchanges: int = 0
    failures: int = 0
    bytes_sent: int = 0
    bytes_received: int = 0

    @property
    def has_diverged(self) -> bool:
        """Whether it has other cells for the same writes: then a fast scrub begins."""
        return self.diverged >= DIVERGED_TIMES

    @property
    def has_read(self) -> bool:
        """Whether I have read its log to the end since this process began."""
        return bool(self.log) and self.log_read == self.log

    @property
    def state(self) -> str:
        """ "ok"; "suspect" after 5 s, and "down" after 30 s without a successful exchange."""
        now = asyncio.get_running_loop().time()
        silent_s = now - (self.began if self.last_success is None else self.last_success)
        return "down" if silent_s > DOWN_S else "suspect" if silent_s > SUSPECT_S else "ok"

    def pulled(self, request: Request, reply: Reply, now: float) -> None:
        """Note the chunks of my log that it has pulled.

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
        """My catch-up from it, and its catch-up from me; None where there is none."""
        now = asyncio.get_running_loop().time()
        return self.receiving.progress(now), self.sending.progress(now)

    def reached(self, now: float, now_ms: int) -> None:
        """Note that the peer has answered."""
        self.last_success = now
        self.last_success_ms = now_ms

    def succeeded(self, now: float, now_ms: int) -> None:
        """End the peer's backoff: an exchange was completed, in either direction."""
        self.reached(now, now_ms)
        self.failures_in_a_row = 0
        self.not_before = now
        self.bridge = None

    def failed(self, error: TallyringError, now_ms: int) -> None:
        """Note why a call failed: the peer could not be reached, or refused."""
        self.last_error_code = error.reason if isinstance(error, ExchangeRefused) else ""
        if self.last_error_code == "removed":
            self.knows_removal = True
        self.receiving.interrupt()
        self.chunks, self.ahead = 1, ()
        self.failures += 1
        self.failures_in_a_row += 1
        self.last_error = str(error)
        self.last_error_ms = now_ms
