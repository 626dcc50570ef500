"""The calls within a region, as the certifier, own_part.py and policy_copies.py make them.

A call fails if the shard is down or detached. Its result is used until the next call, so it can be
much older here than in an agent.
"""

from __future__ import annotations

from collections import Counter

from agent.boards.finals import shared_series
from agent.boards.windows.retention_marks import series_window_of
from agent.crdt.slot import Kind
from agent.crdt.space import BANS_SPACE, BOARDS_SPACE, ERASED_SPACE
from agent.finals.expiry import collected_of, has_returned, shared_expiry
from agent.finals.parts import Part, part_of
from agent.finals.shard_calls import Report
from agent.finals.standings import summed
from agent.finals.steps import gets_final, is_undecided
from agent.replica.final_marks import AddMarks, return_cell
from agent.replica.received import Import
from agent.retention.due import SharedExpiry, awaits_return
from agent.store.final_list import unpaced
from agent.store.finals import final_in
from cluster.simulator.agent import SimulatedAgent
from cluster.simulator.shards.ring import Node, ShardedRing

POLICY_SPACES = (BOARDS_SPACE, BANS_SPACE, ERASED_SPACE)


def copy_policy(ring: ShardedRing, node: Node) -> None:
    """Let a shard copy the definitions, bans and erasures of its shard 0."""
    first, agent = ring.regions[node.region][0], node.agent
    if first.agent is None or agent is None or ring.has("detach", node):
        return
    erased = agent.state.erased
    rows = tuple(
        row
        for _, row in first.disk.rows()
        if row.space in POLICY_SPACES and row.slot[0] != Kind.ACK
        if node.disk.value(row.key) != row.value
        if not (row.slot[0] == Kind.ERASURE and row.major > 1 and erased.has(row.member))
    )
    if rows:
        agent.run([Import(rows)], ring.now_ms)


def parts_of(ring: ShardedRing, region: str, space: bytes) -> list[Part] | None:
    """A window in the other shards; None if one does not respond."""
    others = ring.others(region)
    return None if None in others else [_part(ring, node, space) for node in others if node]


def _part(ring: ShardedRing, node: Node, space: bytes) -> Part:
    assert node.agent is not None
    snapshot, state, total = node.disk.snapshot(), node.agent.state, None
    placed = state.catalog.placed(space)
    if placed is not None and state.marks.closed_by_any(placed.counted.marks, placed.window.id):
        total = summed(snapshot, placed, state, unpaced).total
    has_entries = space in snapshot.spaces()
    return part_of(space, state, total, has_entries=has_entries, unreachable=ring.unreachable(node))


def query(ring: ShardedRing, region: str, agent: SimulatedAgent, seen: Counter[str]) -> None:
    """Update what the other shards say about the windows that shard 0 is certifying."""
    for space, window in agent.certifying.pending.items():
        window.others = None
        if is_undecided(space, final_in(agent.disk.snapshot(), space), agent.state):
            window.others = parts_of(ring, region, space)
            seen["window waits for an unknown shard"] += window.others is None
            seen["empty shard"] += not all(part.has_entries for part in window.others or ())


def survey(ring: ShardedRing, region: str, agent: SimulatedAgent, seen: Counter[str]) -> None:
    """Tell the other shards what has expired, keep their reports, and mark agents' returns."""
    state, others = agent.state, ring.others(region)
    reached = [node.agent for node in others if node and node.agent]
    for other in reached:
        other.certifying.granted = collected_of(state)
    if len(reached) == len(others):
        agent.certifying.reports = [*map(_report, reached)]
    snapshot, cells = agent.disk.snapshot(), []
    for space in snapshot.marked([Kind.SHARDED_CERTIFICATE]):
        if gets_final(space, state) and has_returned(space, agent.certifying.reports):
            final = final_in(snapshot, space)
            if final.certified_by(()) and awaits_return(final, state):
                cells.append(return_cell(space, final.version, ring.now_ms))
    if cells:
        agent.run([AddMarks(tuple(cells))], ring.now_ms)
        seen["excluded agent returned"] += 1


def _report(agent: SimulatedAgent) -> Report:
    state = agent.state
    marks, series = state.marks, shared_series(state.catalog)
    windows = [
        space
        for space, *_ in marks.grouped(agent.disk.snapshot().spaces())
        if (place := series_window_of(space)) and place.series in series
    ]
    acknowledged = {each: marks.window(Kind.ACK, each, state.agent) for each in series}
    collected = {each: marks.collected(each) for each in series}
    return Report(windows, acknowledged if state.caught_up else {}, collected, {})


def expiry_of(agent: SimulatedAgent) -> SharedExpiry | None:
    """Which windows may expire as far as the other shards are concerned; None without any."""
    state, process = agent.state, agent.certifying
    if state.shard is None:
        return None
    if state.shard:
        return SharedExpiry(process.granted)
    return shared_expiry(state, process.reports, process.pending)
