"""The model of windows in UTC. Days, weeks and months come from the demo's calendar."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import NamedTuple

from cluster.demo.windows import windows_at
from cluster.local_ring.board_spec import WindowSpec

HOUR_MS = 3_600_000


class Period(NamedTuple):
    """A window's ID and bounds. It does not include `end_ms`."""

    id: str
    start_ms: int
    end_ms: int


def period_at(name: str, at_ms: int) -> Period:
    """The `hour`, `day`, `week` or `month` that contains a time."""
    if name == "hour":
        start_ms = at_ms - at_ms % HOUR_MS
        return Period(f"hour:{_moment(start_ms):%Y-%m-%dT%H}", start_ms, start_ms + HOUR_MS)
    (window,) = windows_at((WindowSpec(name),), at_ms)
    return Period(window.id, window.start_ms, window.end_ms)


def occurrence_at(season: Period, every_ms: int, duration_ms: int, at_ms: int) -> Period | None:
    """The occurrence of a repeating season that contains a time. `every_ms` is not whole days."""
    start_ms = at_ms - (at_ms - season.start_ms) % every_ms
    end_ms = min(start_ms + duration_ms, season.end_ms)
    if not season.start_ms <= at_ms < end_ms:
        return None
    return Period(f"{season.id}:{_moment(start_ms):%Y-%m-%dT%H:%M}", start_ms, end_ms)


def _moment(ms: int) -> datetime:
    return datetime.fromtimestamp(ms / 1000, UTC)
