"""Derives from the shards' reports which windows may expire. Pure.

A window expires in shard 0 first, when no shard needs its cells for a list or a revision. The other
shards follow, so a list is never made from shards that have lost their part.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from agent.boards.finals.protocol import shared_series
from agent.boards.windows.retention_marks import series_window_of
from agent.crdt.slot import Kind
from agent.finals.shard_calls import LateCount, Report
from agent.replica.state import State
from agent.retention.due import SharedExpiry
from agent.store.reads import Snapshot


def collected_of(state: State) -> dict[bytes, str]:
    """By series, the newest window that has expired in this shard."""
    return {series: state.marks.collected(series) for series in shared_series(state.catalog)}


def report_in(snapshot: Snapshot, state: State, late: dict[bytes, LateCount]) -> Report:
    """A shard's response to a survey. The snapshot must be at least as new as `state`."""
    marks, series = state.marks, shared_series(state.catalog)
    windows = [
        space
        for space, *_ in marks.grouped(snapshot.spaces())
        if (place := series_window_of(space)) and place.series in series
    ]
    acknowledged = {each: marks.window(Kind.ACK, each, state.agent) for each in series}
    return Report(windows, acknowledged if state.caught_up else {}, collected_of(state), late)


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
