"""Decides whether a shard without a window's cells can still be missing entries. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from agent.boards.windows.retention_marks import series_window_of
from agent.crdt.slot import Kind
from agent.crdt.space import decode_space
from agent.replica.features import SHARD_FINALS
from agent.replica.membership import Ring
from agent.replica.state import State


class EmptyQuery(NamedTuple):
    """A window, and what another shard's certificate says about it.

    certified_ms: when that shard had closed the window everywhere.
    certifiers: the name and region of the agents that it required, unless since removed.
    without: the agents that it excludes. Older versions did not record that in an empty shard.
    """

    space: bytes
    certified_ms: int | None = None
    certifiers: tuple[tuple[str, str], ...] = ()
    without: tuple[str, ...] = ()


def unproven_agents(
    query: EmptyQuery, state: State, seeds: Sequence[str], *, manual_clock: bool
) -> list[str]:
    """Return the agents and seeds that may have entries for the window which `state` lacks.

    Retention marks are the proof. Some never come: older agents do not close a series without
    cells, and no agent closes one that has left the catalog. Others wait for a system clock to be
    confirmed. It then suffices to have an agent's writes up to `certified_ms`.

    Args:
        seeds: those that certification waits for.
    """
    space, marks = query.space, state.marks
    place, decoded = series_window_of(space), decode_space(space)
    board = None if decoded is None else state.catalog.find(decoded.board)
    if place is None or decoded is None or board is None or not state.caught_up:
        return [state.agent]
    is_gone = state.catalog.placed(space) is None
    names = [name for name in state.ring.names() if not marks.settled(*place, [name], state.vv)]
    marks_will_come = manual_clock and not (is_gone or state.ring.agents_lacking(SHARD_FINALS))
    if query.certified_ms is not None and not marks_will_come:
        names = [
            name
            for name in names
            if name not in (state.agent, *query.without)
            and state.times.get(name, 0) < query.certified_ms
        ]
    # The marks below may have been set before this shard knew of these agents.
    if missing := _missing_certifiers(query, state.ring, names):
        return missing
    if marks.collects(space):
        return []
    # A series that was removed from the definition is acknowledged without being closed.
    was_removed = is_gone and not board.retired and board.generation == decoded.generation
    ackers = marks.of(Kind.ACK, place.series).values()
    if not was_removed and any(
        mark.window >= place.window and mark.seq <= state.vv.get(mark.inc, 0) for mark in ackers
    ):
        return []
    return [*names, *seeds]


def _missing_certifiers(query: EmptyQuery, ring: Ring, unproven: Sequence[str]) -> list[str]:
    """One that does not run this shard is represented by the agents of its region that do."""
    missing = []
    for name, region in query.certifiers:
        of_region = [agent.name for agent in ring.agents.values() if agent.region == region]
        agents = [name] if name in ring.agents else of_region
        if not agents or any(agent in unproven for agent in agents):
            missing.append(name)
    return missing
