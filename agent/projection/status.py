"""Status of the projector, for readiness, metrics and the console."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum


class Phase(StrEnum):
    """The projector's current activity."""

    STARTING = "starting"
    FOLLOWING = "following"
    REBUILDING = "rebuilding"  # a full rebuild, which serves each window once it is complete
    WAITING = "waiting"  # another agent of the region holds the lease
    REFUSED = "refused"  # this Redis belongs to another ring or region
    DOWN = "down"  # Redis is unreachable or returns errors


@dataclass(slots=True)
class Counts:
    """The projector's counters since it started; agent/api/metrics.py describes each."""

    members: int = 0
    refilled: int = 0
    clamped: int = 0
    batches: int = 0
    rebuilds: int = 0
    refills: int = 0
    computed: int = 0
    take_overs: int = 0
    lost: int = 0
    leftovers: int = 0
    mismatches: int = 0
    failures: int = 0


@dataclass(frozen=True, slots=True)
class Status:
    """The state of the projector at one moment.

    error: why it is down, refused or waiting, and what to do about it; otherwise empty. After a
        failure it remains set until a write to Redis succeeds.
    lsn: the position up to which this agent's log is in Redis; 0 while another agent projects.
    as_of: per region, the Unix time in ms up to which Redis includes its writes; empty if unknown.
    behind_s: the age of the oldest commit that is not in Redis; 0 at the head of the log, and while
        another agent projects.
    boards_rebuilding: boards with a window that is being filled; it may be served meanwhile.
    refill_done, refill_total: the members of those windows written so far, and their total, which
        is None until it is known. Computed windows are excluded. A full rebuild also counts the
        windows that it has completed.
    """

    phase: Phase
    error: str
    lsn: int
    as_of: Mapping[str, int | None]
    behind_s: float
    boards_rebuilding: tuple[str, ...]
    refill_done: int
    refill_total: int | None
    counts: Counts
