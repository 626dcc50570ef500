"""Event counters and request latency histograms, for metrics and alarms."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from agent.gossip.incidents import AlarmName, Incidents
from agent.replica.membership import Cause, Retirement
from agent.replica.state import Alarms
from agent.store.committer import Commit

# The invariant violations that a commit can report (agent/replica/state.py), with their remedies.
INCIDENTS: dict[AlarmName, str] = {
    "forked": (
        "two processes wrote different values under the same agent identity, and only the greater"
        " is kept; run 'tallyring audit --repair' on both, then give one its own name and an empty"
        " data_dir. Correct the scores that an audit lists as forked, or that the"
        " write_with_two_values log events name"
    ),
    "peer_ahead": (
        "a peer has writes from this agent that are missing from the local database: data_dir was"
        " rolled back. The agent recovers them from its peers by itself; if the rollback was not"
        " intended, check the disk"
    ),
    "covered_changed": (
        "this agent lacked a write that it had reported as stored, and has copied it from a peer;"
        " run 'tallyring audit --repair' to find any others, and check the disk"
    ),
    "late_facts": (
        "entries were imported or replicated after their idempotency keys expired, so those that a"
        " client also sent to another agent count twice; compare the scores with your own records,"
        " and correct them"
    ),
}
DURATION_BOUNDS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)


@dataclass(slots=True)
class Durations:
    """A latency histogram of one route's requests.

    load: "read" or "write" for routes that the history counts; any other word for the rest.
    counts: requests per bucket of DURATION_BOUNDS_S, followed by those above the last bound.
    """

    load: str
    counts: list[int] = field(default_factory=lambda: [0] * (len(DURATION_BOUNDS_S) + 1))
    total_s: float = 0.0

    def add(self, duration_s: float) -> None:
        """Count a request."""
        self.counts[bisect_left(DURATION_BOUNDS_S, duration_s)] += 1
        self.total_s += duration_s


class Counts:
    """Event counts since the agent started; agent/api/metrics.py describes them.

    retired: the most recently retired incarnation, if any. durations: by method and path.
    """

    def __init__(self) -> None:
        self.accepted = 0
        self.refused = 0
        self.rate_limited = 0
        self.rows = 0
        self.alarms = Alarms()
        self.damaged = 0
        self.incarnations = dict.fromkeys(Cause, 0)
        self.retired: Retirement | None = None
        self.incidents = Incidents()
        self.requests: dict[str, list[int]] = {}
        self.durations: dict[tuple[str, str], Durations] = {}

    def of(self, route: str) -> list[int]:
        """The counts of a route's requests, by the first digit of their status."""
        return self.requests.setdefault(route, [0] * 6)

    def committed(self, commit: Commit) -> None:
        """Count the events of a commit; called after each one."""
        self.rows += commit.rows
        if commit.alarms != Alarms():
            self.alarms.add(commit.alarms)
            for name, message in INCIDENTS.items():
                if getattr(commit.alarms, name):
                    self.incidents.note(name, message)
        self.damaged += len(commit.damaged)
        if commit.replaced:
            self.incarnations[commit.replaced.cause] += 1
            self.retired = commit.replaced


SAMPLE_S = 10.0
SAMPLES_MAX = 360  # an hour
ANSWERED_PART = 0.99  # the latency percentile that is reported


class Sample(NamedTuple):
    """The load over `SAMPLE_S`, and the lags and the memory at its end.

    writes_per_s: accepted entries. reads_per_s: requests that read boards, members or counters.
    write_ms, read_ms: p99 latency; None without requests.
    lag_ms: the greatest replication lag behind any region; None if unknown.
    ranks_lag_ms: the age of the oldest commit that is not in Redis.
    memory_bytes: of the process; None if the system does not report it.
    """

    at_ms: int
    writes_per_s: float
    reads_per_s: float
    write_ms: float | None
    read_ms: float | None
    lag_ms: int | None
    ranks_lag_ms: int
    memory_bytes: int | None


def answered_within_ms(counts: Sequence[int]) -> float | None:
    """Estimate the p99 latency from a histogram; None without requests.

    Args:
        counts: requests per bucket, as in `Durations`. The result is interpolated linearly within
            a bucket, as in Prometheus.
    """
    remaining, lower_s = ANSWERED_PART * sum(counts), 0.0
    if not remaining:
        return None
    for bound_s, count in zip(DURATION_BOUNDS_S, counts, strict=False):
        if remaining <= count:
            return round(1000 * (lower_s + (bound_s - lower_s) * remaining / count), 1)
        remaining, lower_s = remaining - count, bound_s
    return 1000 * lower_s
