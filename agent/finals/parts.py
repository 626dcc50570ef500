"""What shard 0 knows of a window in the other shards of its region. Pure.

A window's digest is a sum over its members, so the sums of the shards add up. Shard 0 runs the
protocol of agent/boards/finals/protocol.py with that total, and makes one list from the rows of all
shards. An empty shard reports 0. A shard that has not responded has no `WindowShare`, and blocks
the digest.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import NamedTuple

import msgpack

from agent.boards.catalog import BoardWindow
from agent.boards.finals.protocol import Final, order_of
from agent.boards.windows.retention_marks import series_window_of
from agent.replica.features import EXACT_TIES, ONE_LIST
from agent.replica.final_marks import is_seated
from agent.replica.membership import Ring
from agent.replica.state import State

SUM_BYTES = 32


class WindowShare(NamedTuple):
    """One shard's share of a window.

    regions: by name, the region of each of the shard's agents.
    unsettled: the agents that may have entries which have not arrived.
    unreachable: the agents that the shard cannot reach.
    seeds: those that may be unknown agents.
    outdated: the agents whose certificates of single shards may not all have arrived.
    is_complete: false while the shard is being restored, and once the window has expired in it.
    basis: see `basis_of`.
    total: the sum over the digests of its standings; None until it has been read, and while
        members of a league wait for seats.
    """

    regions: dict[str, str]
    unsettled: tuple[str, ...]
    unreachable: tuple[str, ...]
    seeds: tuple[str, ...]
    outdated: tuple[str, ...]
    is_complete: bool
    has_entries: bool
    basis: bytes
    total: bytes | None = None


def basis_of(board_window: BoardWindow | None) -> bytes:
    """What a shard's sum and the order of its rows depend on in the board's definition."""
    if board_window is None:
        return b""
    groupings = sorted(grouping.slot for grouping in board_window.definition.groups or ())
    basis: bytes = msgpack.packb([order_of(board_window.encoding.exact()), groupings])
    return basis


def has_exact_ties(ring: Ring) -> bool:
    """Whether new lists compare milliseconds. All agents must agree, or their hashes differ."""
    return not ring.agents_lacking(EXACT_TIES)


def part_of(
    space: bytes,
    state: State,
    total: int | None,
    *,
    has_entries: bool,
    unreachable: Collection[str] = (),
    seeds: Sequence[str] = (),
) -> WindowShare:
    """Describe a window in this shard. `total` and `has_entries` must be as new as `state`."""
    place, names = series_window_of(space), state.ring.names()
    return WindowShare(
        regions={agent.name: agent.region for agent in state.ring.active()},
        unsettled=tuple(
            name for name in names if not (place and state.marks.settled(*place, [name], state.vv))
        ),
        unreachable=tuple(name for name in names if name in unreachable),
        seeds=tuple(seeds),
        outdated=tuple(state.ring.agents_lacking(ONE_LIST)),
        is_complete=state.caught_up and state.agent in names and not state.marks.collects(space),
        has_entries=has_entries,
        basis=basis_of(state.catalog.window_of(space)),
        total=None
        if total is None or not is_seated(state, space, total)
        else total.to_bytes(SUM_BYTES),
    )


def are_settled(ring: Ring, parts: Sequence[WindowShare], final: Final) -> bool:
    """Whether every shard has all entries of the agents that the pending version requires.

    A seed that has not responded, or a region that only another shard has met, may have entries
    too. Only an override certifies without them.
    """
    met = {agent.region for agent in ring.agents.values()}
    has_unmet = any(part.seeds or not met.issuperset(part.regions.values()) for part in parts)
    if has_unmet and final.override is None:
        return False
    return all(
        part.is_complete and not part.outdated and not final.required(part.unsettled)
        for part in parts
    )


def total_of(parts: Sequence[WindowShare], board_window: BoardWindow) -> int | None:
    """The sum of the shards' sums; None unless all have one, under the same definition."""
    basis = basis_of(board_window)
    totals = [part.total for part in parts if part.total is not None and part.basis == basis]
    return sum(map(int.from_bytes, totals)) if len(totals) == len(parts) else None


def all_agents(ring: Ring, parts: Sequence[WindowShare]) -> set[str]:
    """The agents of shard 0 and of the other shards."""
    return {*ring.names()}.union(*(part.regions for part in parts))


def outdated_agents(state: State, parts: Sequence[WindowShare]) -> list[str]:
    """The agents whose old certificates a sharded ring awaits before it certifies anything."""
    own = () if state.shard is None else state.ring.agents_lacking(ONE_LIST)
    return sorted({*own}.union(*(part.outdated for part in parts)))


def stranded(ring: Ring, parts: Sequence[WindowShare], excluded: Collection[str]) -> set[str]:
    """The agents of shard 0 whose region has only excluded agents in another shard.

    They cannot add up the standings, so they must be excluded too.
    """
    lost = set[str]()
    for part in parts:
        remaining = {region for name, region in part.regions.items() if name not in excluded}
        lost |= {*part.regions.values()} - remaining
    return {agent.name for agent in ring.active() if agent.region in lost}
