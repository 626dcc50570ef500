"""Decides whether a shard without a window's cells can still be missing entries. Pure."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from agent.boards.windows.retention_marks import series_window_of
from agent.crdt.slot import Kind
from agent.crdt.space import decode_space
from agent.replica.features import SHARD_FINALS
from agent.replica.state import State


def unproven_agents(
    space: bytes,
    state: State,
    seeds: Sequence[str],
    certified_ms: int | None,
    without: Collection[str],
) -> list[str]:
    """Return the agents and seeds that may have entries for the window which `state` lacks.

    Retention marks are the proof. Some marks never come: older agents do not close a series
    without cells, and no agent closes one that has left the catalog. It then suffices to have an
    agent's writes up to `certified_ms`, when another shard had closed the window everywhere.

    Args:
        seeds: those that certification waits for.
        without: the agents that the other shard's certificate excludes. Older versions did not
            record an override in an empty shard.
    """
    place, decoded, marks = series_window_of(space), decode_space(space), state.marks
    board = None if decoded is None else state.catalog.find(decoded.board)
    if place is None or decoded is None or board is None or not state.caught_up:
        return [state.agent]
    if marks.collects(space):
        return []
    is_gone = state.catalog.placed(space) is None
    # A series that was removed from the definition is acknowledged without being closed.
    was_removed = is_gone and not board.retired and board.generation == decoded.generation
    ackers = marks.of(Kind.ACK, place.series).values()
    if not was_removed and any(
        mark.window >= place.window and mark.seq <= state.vv.get(mark.inc, 0) for mark in ackers
    ):
        return []
    names = [name for name in state.ring.names() if not marks.settled(*place, [name], state.vv)]
    if certified_ms is not None and (is_gone or state.ring.agents_lacking(SHARD_FINALS)):
        names = [
            name
            for name in names
            if name not in (state.agent, *without) and state.times.get(name, 0) < certified_ms
        ]
    return [*names, *seeds]
