"""The response of `GET /v1/ring`. Its docstrings are published in the OpenAPI document."""

from __future__ import annotations

import msgspec

from agent.finals.certifier import FinalsStatus
from agent.gossip.peer_connection import PeerConnection
from agent.region.diagnosis import pending_of, problems_of
from agent.service.admin.faulty import ImpossibleValue
from agent.service.answers import answer_from, time_text


class CursorAnswer(msgspec.Struct):
    """This agent's read position in a peer's log: hexadecimal log ID and sequence number."""

    log: str
    lsn: int


class CatchUpAnswer(msgspec.Struct):
    """The progress of one agent through another's backlog.

    percent: the share of the backlog that has been read.
    seconds_left: an estimate that allows for new writes; null while the backlog is not shrinking.
    waits_for: the peer whose backlog is read first, usually with the same changes; or empty.
    """

    percent: int
    seconds_left: int | None
    waits_for: str


class BridgeAnswer(msgspec.Struct):
    """Replication with a peer that has another shard count, during a split.

    shards: the peer's shard count.
    lag_ms: the greater lag of the two directions; null until both have caught up, and while the
        peer cannot serve ranks or accept writes.
    """

    shards: int
    lag_ms: int | None


class ContactAnswer(msgspec.Struct):
    """This agent's connection to a peer. Times are RFC 3339.

    state: ok, suspect (unreachable for 5 s) or down (30 s).
    last_error_code: a peer error code from docs/reference/errors.md, or empty.
    rows_behind: local changes that the peer has not acknowledged.
    rows_left, rows_per_s: the peer's changes not yet read, and the read rate; null if unknown.
    fetching, serving: this agent's catch-up from the peer, and the reverse; null without one.
    clock_offset_ms: the peer's clock minus this agent's.
    secret: the identifier of the shared ring secret; empty before the first response.
    diverged: consecutive exchanges with identical writes but different data; normally 0.
    alarms: the service alarms that the peer last reported for its region.
    bridge: null unless the peer has another shard count.
    """

    state: str
    url: str
    last_exchange: str | None
    last_error: str
    last_error_code: str
    last_error_at: str | None
    rows_behind: int | None
    rows_left: int | None
    rows_per_s: float | None
    fetching: CatchUpAnswer | None
    serving: CatchUpAnswer | None
    clock_offset_ms: int | None
    exchanges: int
    failures: int
    bytes_sent: int
    bytes_received: int
    secret: str
    diverged: int
    alarms: list[str]
    bridge: BridgeAnswer | None = None


class RingAgentAnswer(msgspec.Struct):
    """One agent of the ring, as known to the responding agent.

    version: its software version; empty if unknown.
    features: the optional replicated features that it supports.
    uploads: which of `backups` and `archive` it is configured to upload; null if unknown.
    incarnations: its writer identities, in hexadecimal.
    boot: its latest known process start number.
    as_of, lag_ms: the time up to which its writes have been replicated here, and the lag.
    unconfirmed: active agents that have not acknowledged its latest status or URL.
    cursor, contact: null for the responding agent, and before the first exchange.
    """

    name: str
    region: str
    url: str
    version: str
    features: list[str]
    status: str
    incarnations: list[str]
    boot: int
    as_of: str | None
    lag_ms: int | None
    unconfirmed: list[str]
    cursor: CursorAnswer | None
    contact: ContactAnswer | None
    uploads: list[str] | None = None


class IdentityAnswer(msgspec.Struct):
    """The identity under which this agent writes.

    since: when the incarnation was created.
    minted: why this process replaced an incarnation in the last day, or null.
    burnt: why the incarnation was retired, or empty. The next write creates a new one.
    complete: whether this agent is known to have every write that it ever acknowledged. Until then,
        its own `as_of` is null.
    unread: peers whose logs must still be read, or otherwise seeds that have not responded.
    secrets: the identifiers of its ring secrets, with the signing secret first.
    """

    incarnation: str
    log: str
    boot: int
    since: str
    minted: str | None
    retired_because: str = msgspec.field(name="burnt")
    complete: bool
    unread: list[str]
    secrets: list[str]


class LagAnswer(msgspec.Struct):
    """Replication lag between two regions. A value is null if it is unknown for any agent.

    region, of: the destination and source regions.
    lag_ms: how far `region` was behind `of` when it last reported.
    rows: changes from `of` that `region` has not acknowledged.
    age_ms: the age of the report; 0 for the responding agent's own state.
    """

    region: str
    of: str
    lag_ms: int | None
    rows: int | None
    age_ms: int | None


class WaitAnswer(msgspec.Struct):
    """A peer that a leaving agent is waiting for. `rows` is its backlog, or null if unknown."""

    name: str
    rows: int | None


class LeavingAnswer(msgspec.Struct):
    """The progress of a leaving agent: draining, removing or left."""

    phase: str
    waits_for: list[WaitAnswer]


class JoinerAnswer(msgspec.Struct):
    """A new agent downloading a snapshot: cells remaining, and cells per second."""

    name: str
    rows_left: int
    rows_per_s: float


class RanksAnswer(msgspec.Struct):
    """The state of the region's Redis.

    state: `following` (this agent updates it), `waiting` (another agent does), `starting`,
        `rebuilding` (each window is unavailable until it is loaded), `refused` (it belongs to
        another region or ring) or `down`.
    detail: the cause of a problem and a suggested fix, or empty.
    as_of, lag_ms: the time up to which ranks include this region's writes, and the lag; null if
        unknown.
    filled, to_fill: completed and total members of the windows being rebuilt; `to_fill` is null
        until known.
    boards: how many boards have ranks; null if it is unknown here which of them are served.
    unserved, unserved_past: the boards with an open window that is not served yet, and those that
        lack only past windows.
    open_left_s, left_s: the estimated time until the open windows are served, and until all are;
        null if unknown.
    """

    state: str
    detail: str
    as_of: str | None
    lag_ms: int | None
    filled: int
    to_fill: int | None
    boards: int | None = None
    unserved: list[str] = []
    unserved_past: list[str] = []
    open_left_s: int | None = None
    left_s: int | None = None


class BackupAnswer(msgspec.Struct):
    """The region's newest complete full backup. `taken_at` and `age_ms` are null if none is known.

    pending_ms: with `backup.continuous`, the age of the oldest write that is not uploaded, or 0.
    """

    taken_at: str | None
    age_ms: int | None
    pending_ms: int | None = None


class ReadersAnswer(msgspec.Struct):
    """The readers that this agent runs: their port, their number, and how many are healthy."""

    port: int
    processes: int
    healthy: int


class RingProblem(msgspec.Struct, frozen=True):
    """A condition that needs an operator, and the suggested fix. For alarms, `what` has both."""

    what: str
    do: str


class RingAnswer(msgspec.Struct):
    """The ring as known to the responding agent, named in `agent`.

    shard, shards: the responding shard, and the URL of each shard in this region.
    alarms: descriptions of the active alarms; empty when healthy.
    impossible: quarantined invalid values that no operator has dismissed.
    ranks: the state of the region's Redis.
    refuses: why client writes are rejected, by cause; empty when they are accepted.
    finals: certification progress.
    leaving: null unless this agent is leaving.
    problems: everything that needs an operator, including alarms; empty when healthy.
    pending: conditions that normally end without an operator.
    unreachable_shards: shards of this region that did not respond. Every lag is then null, and the
        other fields describe only the remaining shards.
    disk_full_in_s: the estimated time until writes are rejected for lack of disk space; null unless
        the disk fills steadily.
    backup: null unless backups are scheduled.
    warnings: future problems, such as a TLS certificate of this agent that expires within 30 days.
    readers: null unless `agent.readers` is set.
    """

    ring: str
    agent: str
    shard: int
    shards: list[str]
    identity: IdentityAnswer
    alarms: list[str]
    impossible: list[ImpossibleValue]
    ranks: RanksAnswer
    refuses: dict[str, str]
    finals: FinalsStatus
    leaving: LeavingAnswer | None
    joining: list[JoinerAnswer]
    members: list[RingAgentAnswer]
    matrix: list[LagAnswer]
    problems: list[RingProblem] = []
    pending: list[str] = []
    unreachable_shards: list[int] = []
    disk_full_in_s: int | None = None
    backup: BackupAnswer | None = None
    warnings: list[RingProblem] = []
    readers: ReadersAnswer | None = None

    def diagnosed(self) -> RingAnswer:
        """Return a copy with `problems` and `pending` derived from the other fields."""
        document = msgspec.to_builtins(self)
        problems = [RingProblem(*problem) for problem in problems_of(document)]
        return msgspec.structs.replace(self, problems=problems, pending=pending_of(document))


def contact_of(contact: PeerConnection) -> ContactAnswer:
    """A peer's status as answers show it."""
    fetching, serving = contact.progress()
    return answer_from(
        ContactAnswer,
        contact,
        bridge=contact.bridge and BridgeAnswer(contact.bridge.shards, contact.bridge_lag_ms),
        fetching=fetching and CatchUpAnswer(*fetching),
        serving=serving and CatchUpAnswer(*serving),
        last_exchange=time_text(contact.last_success_ms),
        last_error_at=time_text(contact.last_error_ms),
        rows_per_s=round(contact.rows_per_s, 1),
    )
