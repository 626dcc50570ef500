"""Metrics: the table of everything that GET /metrics shows, and its collector.

To add a metric, add a row. A name ends with its unit.
"""

from __future__ import annotations

import platform
import sqlite3
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from importlib.metadata import version
from itertools import accumulate
from typing import Any, Generic, NamedTuple, TypeAlias, TypeVar

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.registry import Collector

from agent.api.frontend import Frontend
from agent.crdt.member_status import Status
from agent.projection.status import Phase
from agent.region.counts import DURATION_BOUNDS_S, Counts
from agent.service.admin.alarms import raised
from agent.service.services import Services
from agent.tls import tls_of

PEER_STATES = ("ok", "suspect", "down")
BUILD = (version("tallyring"), platform.python_version(), sqlite3.sqlite_version)
VIOLATIONS = ("covered_changed", "forked", "peer_ahead")

Family: TypeAlias = CounterMetricFamily | GaugeMetricFamily | HistogramMetricFamily
Value: TypeAlias = float | Mapping[Any, float | None] | None


class ServerSources:
    """What the metrics of both agents and readers are read from, once per scrape."""

    def __init__(self, frontend: Frontend) -> None:
        self.services = frontend.services
        self.counts = frontend.services.counts
        self.live = frontend.live
        self.staleness = frontend.staleness
        self.player_reads = frontend.player_reads


class Sources(ServerSources):
    """The services and status objects that an agent's metrics are read from."""

    services: Services

    def __init__(self, frontend: Frontend) -> None:
        super().__init__(frontend)
        services = self.services
        self.exports = frontend.exports
        self.queue = services.queue
        self.state = services.queue.state
        self.peers = services.peers
        self.by_peer = {peer.name: peer for peer in services.peers.status() if peer.name}
        self.joiners = services.peers.joiners()
        self.projection = services.projector.status()
        self.finals = services.certifier.status()
        self.collector = services.collector.status()
        leaving = services.leaving
        self.awaited = {} if leaving.phase is None else leaving.lacking()


Of_contra = TypeVar("Of_contra", contravariant=True)


class Metric(NamedTuple, Generic[Of_contra]):
    """One row of the table.

    name: without the prefix `tallyring_`, and without a counter's suffix `_total`.
    read: returns a number, None if it is unknown, or a mapping from label values to numbers.
    """

    kind: type[CounterMetricFamily | GaugeMetricFamily]
    name: str
    help: str
    read: Callable[[Of_contra], Value]
    labels: tuple[str, ...] = ()


def counter(
    name: str, text: str, read: Callable[[Of_contra], Value], *labels: str
) -> Metric[Of_contra]:
    """A row for a number that only rises while the agent runs."""
    return Metric(CounterMetricFamily, name, text, read, labels)


def gauge(
    name: str, text: str, read: Callable[[Of_contra], Value], *labels: str
) -> Metric[Of_contra]:
    """A row for a number that rises and falls."""
    return Metric(GaugeMetricFamily, name, text, read, labels)


def counters(
    prefix: str, source: Callable[[Sources], object], **texts: str
) -> Iterator[Metric[Sources]]:
    """Rows for several attributes of one object of counts."""
    for name, text in texts.items():

        def read(of: Sources, name: str = name) -> Value:
            count: int = getattr(source(of), name)
            return count

        yield counter(f"{prefix}_{name}", text, read)


def by_peer(make: Callable[..., Metric[Sources]], **texts: str) -> Iterator[Metric[Sources]]:
    """Rows for attributes of each peer's status."""
    for name, text in texts.items():

        def read(of: Sources, name: str = name) -> Value:
            return {peer: getattr(status, name) for peer, status in of.by_peer.items()}

        yield make(f"peer_{name}", text, read, "peer")


def _requests(of: ServerSources) -> Value:
    return {
        (route, f"{digit}xx"): count
        for route, by_class in sorted(of.counts.requests.items())
        for digit, count in enumerate(by_class)
        if count
    }


def _agents(of: Sources) -> Value:
    agents = [agent.status for agent in of.state.ring.agents.values()]
    return {status.name.lower(): agents.count(status) for status in Status}


def _peer_states(of: Sources) -> Value:
    return {
        (name, state): float(peer.state == state)
        for name, peer in of.by_peer.items()
        for state in PEER_STATES
    }


# fmt: off
SERVER_METRICS: tuple[Metric[ServerSources], ...] = (
    counter("requests", "HTTP requests.", _requests, "route", "status"),
    gauge("late_seconds", "Minimum request queueing delay.",
        lambda of: of.services.overload.late_s),
    counter("player_reads_limited", "Reads over api.player_reads_per_s.",
        lambda of: of.player_reads.rejected),
    gauge("live_listeners", "Open live streams.", lambda of: of.live.streams.held),
    gauge("live_tops", "Distinct top-N pages being streamed.", lambda of: of.live.tops.held),
    counter("live_events", "Top-N pages sent to live streams.", lambda of: of.live.sent),
    counter("live_dropped", "Live streams closed because the client stopped reading.",
        lambda of: of.live.dropped),
    gauge("build_info", "Always 1; labels give the versions.", lambda _of: {BUILD: 1.0},
        "version", "python", "sqlite"),
    gauge("tls_expiry_timestamp_seconds", "Unix time at which a certificate in use expires.",
        lambda of: tls_of(of.services.config.tls).expiry_s(), "file"),
)
METRICS: tuple[Metric[Sources], ...] = (
    *SERVER_METRICS,
    counter("entries", "Entries submitted by clients.",
        lambda of: {"accepted": of.counts.accepted, "refused": of.counts.refused}, "outcome"),
    counter("rate_limited", "Entries over a rate limit.", lambda of: of.counts.rate_limited),
    # The log and the state
    counter("rows_changed", "Cells changed by commits.", lambda of: of.counts.rows),
    gauge("queue_waiting", "Entries and rows in the commit queue.",
        lambda of: of.queue.waiting_cost),
    gauge("seq", "Commits of this incarnation.", lambda of: of.state.seq),
    gauge("lsn", "Number of the newest local change.", lambda of: of.state.lsn),
    gauge("cells", "Cells stored.", lambda of: of.queue.cells),
    gauge("boards", "Boards known, retired ones included.", lambda of: len(of.state.catalog)),
    gauge("boards_overruled", "Definitions superseded by a concurrent one.",
        lambda of: sum(len(board.overruled) for board in of.state.catalog)),
    gauge("facts", "Idempotency keys retained.", lambda of: of.state.records),
    gauge("facts_live", "Idempotency keys within their retention.",
        lambda of: of.state.live_records),
    gauge("facts_max", "The agent.facts_max setting.",
        lambda of: of.services.config.agent.facts_max),
    gauge("disk_room_bytes", "Free and reusable disk space left until writes are rejected.",
        lambda of: of.services.disk.room_bytes),
    gauge("disk_full_seconds", "Estimated time until the disk is full, while it fills steadily.",
        lambda of: of.services.disk.full_in_s),
    counter("late_facts", "Entries received after their idempotency keys expired.",
        lambda of: of.counts.alarms.late_facts),
    gauge("bans", "Active bans.", lambda of: of.state.bans.standing),
    gauge("erasures", "Erased names.", lambda of: len(of.state.erased)),
    gauge("backup_age_seconds", "Age of the region's last full backup; +Inf if none is known.",
        lambda of: of.services.backups.age_s()),
    gauge("backup_interval_seconds", "Interval between full backups, if backups are scheduled.",
        lambda of: of.services.backups.every_s),
    gauge("backup_pending_seconds", "Age of the oldest write that a continuous backup still lacks.",
        lambda of: of.services.backups.pending_s()),
    gauge("archive_spool_bytes", "Size of the entries that await their upload to the archive.",
        lambda of: of.services.archiver.spool.size_bytes),
    # Garbage collection
    gauge("collecting_spaces", "Expired windows that still have cells here.",
        lambda of: of.collector.collecting),
    gauge("held_spaces", "Closed windows kept because an agent has not read them.",
        lambda of: of.collector.held, "peer"),
    gauge("purging_names", "Erased names that may still have data here.",
        lambda of: of.collector.purging),
    gauge("unconfirmed_erasures", "Erased names that an agent has not confirmed.",
        lambda of: of.collector.unconfirmed, "peer"),
    *counters(
        "keeping",
        lambda of: of.services.collector.counts,
        marks="Retention marks written.",
        dropped="Cells deleted.",
        lifted="Expired bans lifted.",
        confirmed="Erasures confirmed.",
        forgotten="Names deleted from their tombstones.",
    ),
    # Finals
    gauge("finals_windows", "Closed windows by certification stage.",
        lambda of: of.services.certifier.by_state(), "state"),
    gauge("finals_waiting", "Windows whose certification is waiting for an agent.",
        lambda of: of.finals.waiting, "peer"),
    gauge("finals_pending", "Closed windows not yet certified on this agent.",
        lambda of: of.finals.pending),
    gauge("finals_fetching", "Certified windows whose rows are being fetched.",
        lambda of: of.finals.fetching),
    gauge("finals_disagreeing", "Windows whose digests have differed for 5 minutes.",
        lambda of: of.finals.disagreeing),
    gauge("finals_late", "Windows changed since certification.", lambda of: of.finals.late),
    gauge("finals_conflicts", "Windows with conflicting or incomplete certificates.",
        lambda of: of.finals.conflicts),
    gauge("finals_exporting", "Exports in progress.", lambda of: of.exports.held),
    *counters(
        "finals",
        lambda of: replace(of.services.certifier.counts,
                           scans=of.services.own_part.scans + of.services.late_changes.scans),
        scans="Scans of all standings of a window.",
        frozen="Copies of standings frozen.",
        thawed="Frozen copies discarded because the window changed.",
        certified="Final standings certified.",
        fetched="Final standings fetched from a peer.",
    ),
    # The region's Redis
    gauge("projection_phase", "1 for the projector's phase.",
        lambda of: {phase.value: float(phase == of.projection.phase) for phase in Phase}, "phase"),
    gauge("projection_lsn", "Newest local change that is in Redis.", lambda of: of.projection.lsn),
    gauge("projection_behind_seconds", "Age of the oldest commit that is not in Redis.",
        lambda of: of.projection.behind_s),
    gauge("projection_filling", "Boards with a window being rebuilt.",
        lambda of: len(of.projection.boards_rebuilding)),
    gauge("projection_filling_done", "Members already written to the windows being rebuilt.",
        lambda of: of.projection.refill_done),
    gauge("projection_filling_total", "Total members of the windows being rebuilt.",
        lambda of: of.projection.refill_total),
    gauge("redis_clock_offset_ms", "Redis' clock minus this agent's.",
        lambda of: of.services.projector.server_clock.offset_ms),
    *counters(
        "projection",
        lambda of: of.projection.counts,
        members="Scores written from the log.",
        refilled="Scores written by window rebuilds.",
        clamped="Scores clamped to the range of a Redis score.",
        batches="Script calls that changed Redis.",
        rebuilds="Rebuilds of all windows.",
        refills="Window rebuilds, including those in full rebuilds.",
        computed="Sliding windows and trends computed.",
        take_overs="Times the projector continued from another log's watermark.",
        lost="Windows whose keys were missing in Redis.",
        leftovers="Keys deleted that belonged to no window.",
        mismatches="Changes rejected because of an unexpected watermark.",
        failures="Projection cycles that failed with a Redis error.",
    ),
    *counters(
        "patrol",
        lambda of: of.services.redis_scrubber.counts,
        rounds="Scrubber rounds over all windows in Redis.",
        scans="Scrubber scans of every member.",
        windows="Windows compared by the scrubber.",
        members="Members compared by the scrubber.",
        differences="Differences between SQLite and Redis.",
        repaired="Members corrected in Redis.",
        keys="Windows whose metadata or expiry was corrected.",
        refilled="Windows rebuilt because of a difference.",
    ),
    # Invariants and identity
    counter("alarms", "Violated invariants; each must stay 0.",
        lambda of: {name: getattr(of.counts.alarms, name) for name in VIOLATIONS}
            | {"damaged": of.counts.damaged}, "alarm"),
    gauge("alarm_raised", "1 for each active alarm.",
        lambda of: raised(of.services), "alarm"),
    counter("incarnations_minted", "New incarnations, by retirement cause.",
        lambda of: of.counts.incarnations, "reason"),
    gauge("incarnations", "Incarnations that this agent has ever had.",
        lambda of: list(of.state.ring.agent_of.values()).count(of.state.agent)),
    gauge("burnt", "1 while the incarnation is retired; the next write begins a new one.",
        lambda of: float(of.state.retired_because is not None)),
    gauge("complete", "1 once this agent is known to have every write it acknowledged.",
        lambda of: float(of.state.caught_up)),
    gauge("boot", "Process start number.", lambda of: of.state.boot.number),
    gauge("clock_off_ms", "This machine's clock minus the ring's; 0 below a minute.",
        lambda of: of.peers.clock.off_ms),
    gauge("clock_confirmed", "1 while this agent's clock may close windows.",
        lambda of: float(of.services.clock is not None or of.peers.confirmed_ms() is not None)),
    gauge("shard_up", "1 if the shard responded to this scrape.", lambda _of: 1.0),
    # The ring
    gauge("ring_members", "Agents of the ring.", _agents, "status"),
    gauge("leaving", "1 while this agent leaves the ring.",
        lambda of: float(of.services.leaving.phase is not None)),
    gauge("leaving_waits", "Agents that a leaving agent waits for.", lambda of: len(of.awaited)),
    gauge("leaving_rows", "Largest peer backlog of a leaving agent.",
        lambda of: max((rows or 0 for rows in of.awaited.values()), default=0)),
    gauge("joiner_rows_left", "Cells that a new agent has not fetched yet.",
        lambda of: {joiner.name: joiner.rows_left for joiner in of.joiners}, "peer"),
    gauge("joiner_rows_per_s", "Cells that a new agent fetches per second.",
        lambda of: {joiner.name: joiner.rows_per_s for joiner in of.joiners}, "peer"),
    counter("exchanges_refused", "Peer messages rejected.", lambda of: of.peers.refused, "reason"),
    *by_peer(
        counter,
        exchanges="Exchanges with the peer.",
        failures="Failed exchanges with the peer.",
        bytes_sent="Bytes of messages sent to the peer.",
        bytes_received="Bytes of messages received from the peer.",
    ),
    *by_peer(
        gauge,
        rows_behind="Local changes that the peer has not acknowledged.",
        rows_left="Peer changes not yet read.",
        bridge_lag_ms="Lag of the bridge to a peer with another shard count.",
        rows_per_s="Peer changes read per second.",
        clock_offset_ms="The peer's clock minus this one's.",
        diverged="Consecutive exchanges with identical writes but different data.",
    ),
    gauge("peer_last_success_ms", "Unix time of the last successful exchange, or 0 if none yet.",
        lambda of: {name: peer.last_success_ms or 0 for name, peer in of.by_peer.items()}, "peer"),
    gauge("peer_cursor_lsn", "Position up to which this agent has read the peer's log.",
        lambda of: {name: peer.cursor and peer.cursor.lsn for name, peer in of.by_peer.items()},
        "peer"),
    gauge("peer_state", "1 for the peer's state.", _peer_states, "peer", "state"),
    # Repair of this agent's file
    gauge("damaged_cells", "Corrupt cells awaiting repair.",
        lambda of: len(of.peers.damaged)),
    gauge("diverged_peers", "Peers with identical writes but different data.",
        lambda of: sum(peer.has_diverged for peer in of.by_peer.values())),
    *counters(
        "repair",
        lambda of: of.services.cell_scrubber.counts,
        cells="Cells scrubbed.",
        passes="Scrubs of all cells.",
        recounts="Recounts of all sums.",
        damaged="Corrupt cells detected.",
        mended="Corrupt cells repaired.",
        lost="Corrupt cells that no agent could restore.",
        repaired="Missing cells fetched from a peer.",
        sums="Buckets and totals corrected.",
    ),
)
# fmt: on


def _durations(counts: Counts) -> HistogramMetricFamily:
    family = HistogramMetricFamily(
        "tallyring_request_duration_seconds",
        "Time from request headers to response, including the body upload.",
        labels=("method", "route"),
    )
    bounds = (*map(str, DURATION_BOUNDS_S), "+Inf")
    for labels, durations in sorted(counts.durations.items()):
        if any(durations.counts):
            buckets = list(zip(bounds, accumulate(durations.counts), strict=True))
            family.add_metric(labels, buckets, durations.total_s)
    return family


class TableCollector(Collector, Generic[Of_contra]):
    """Collects a table of metrics. Nothing is read from disk or from Redis for it."""

    def __init__(
        self, table: Sequence[Metric[Of_contra]], sources: Callable[[], Of_contra], counts: Counts
    ) -> None:
        self._table, self._sources, self._counts = table, sources, counts

    def collect(self) -> Iterator[Family]:
        """All metrics, as they are now."""
        yield _durations(self._counts)
        sources = self._sources()
        for kind, name, text, read, labels in self._table:
            family = kind(f"tallyring_{name}", text, labels=labels)
            value = read(sources)
            samples = value if isinstance(value, Mapping) else {(): value}
            for key, number in samples.items():
                if number is not None:
                    family.add_metric([key] if isinstance(key, str) else key, number)
            yield family


def merge_expositions(texts: Mapping[int, str | None], label: str, own: str = "") -> str:
    """Merge the Prometheus text of processes, adding a label. None marks one that is down.

    The samples of `own` get no label. The format requires all samples of a metric to follow a
    single HELP and TYPE header.
    """
    families: dict[str, dict[str, None]] = {}
    lines: dict[str, None] = {}
    for number, text in ((None, own), *texts.items()):
        for line in (text or "").split("\n")[:-1]:
            if line.startswith("#"):
                lines = families.setdefault(line.split()[2], {})
                lines[line] = None
            elif number is None:
                lines[line] = None
            elif "{" in line:
                lines[line.replace("{", f'{{{label}="{number}",', 1)] = None
            else:
                lines[line.replace(" ", f'{{{label}="{number}"}} ', 1)] = None
    up = f"tallyring_{label}_up"
    for number, text in texts.items():
        if text is None:
            families.setdefault(up, {})[f'{up}{{{label}="{number}"}} 0.0'] = None
    return "".join(f"{line}\n" for family in families.values() for line in family)
