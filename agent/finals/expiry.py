"""Derives from the shards' reports which windows may expire. Pure.

A window expires in shard 0 first, when no shard needs its cells for a list or a revision. The other
shards follow, so a list is never made from shards that have lost their part.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from agent.boards.finals import shared_series
from agent.boards.windows.retention_marks import series_window_of
from agent.finals.shard_calls import Report
from agent.replica.state import State
from agent.retention.due import SharedExpiry


def collected_of(state: State) -> dict[bytes, str]:
    """What shard 0 sends in a survey: by series, the newest window that has expired."""
    return {series: state.marks.collected(series) for series in shared_series(state.catalog)}


def acknowledged_in(reports: Sequence[Report], series: bytes) -> str:
    """The newest window for which all other shards have the entries of all agents."""
    return min((report.acknowledged.get(series, "") for report in reports), default="")


def shared_expiry(
    state: State, reports: Sequence[Report], pending: Collection[bytes]
) -> SharedExpiry:
    """The limits for shard 0's collector."""
    series = shared_series(state.catalog)
    return SharedExpiry(
        {each: acknowledged_in(reports, each) for each in series},
        {*pending}.union(*(report.windows for report in reports)),
        {
            each: max((report.collected.get(each, "") for report in reports), default="")
            for each in series
        },
    )


def has_returned(space: bytes, reports: Sequence[Report]) -> bool:
    """Whether the other shards have the entries of all agents for a window."""
    place = series_window_of(space)
    return place is not None and place.window <= acknowledged_in(reports, place.series)
