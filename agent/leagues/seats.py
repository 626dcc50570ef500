"""Finds the members of a window that need a seat, and the agent that is to give it.

If every agent seated every member, most seats would become gaps.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import NamedTuple

from agent.boards.leagues import BoardLeague
from agent.boards.windows.series import Window
from agent.crdt.group import group_in
from agent.finals.standings import entry_writers
from agent.store.reads import Snapshot

PAGE_CELLS = 250


class Unseated(NamedTuple):
    """The members that this agent is to seat, and how many it leaves to others."""

    own: list[bytes]
    others: int


def scored_after(
    snapshot: Snapshot, league: BoardLeague, space: bytes, after: bytes
) -> tuple[list[bytes], bytes | None]:
    """The next members with a score, and the name to continue after; None at the end."""
    rule = league.board.scoring
    if rule.many_cells:
        totals = snapshot.totals_after(space, after, PAGE_CELLS)
        page = [(name, rule.standing(total)) for name, total in totals]
    else:
        cells = snapshot.members_after(space, after, PAGE_CELLS)
        page = [(name, rule.standing_of(slots)) for name, slots in cells]
    return [name for name, standing in page if standing], page[-1][0] if page else None


def scored_among(
    snapshot: Snapshot, league: BoardLeague, space: bytes, members: Sequence[bytes]
) -> list[bytes]:
    """Those of some members that have a score."""
    rule = league.board.scoring
    if rule.many_cells:
        totals = snapshot.totals_of((space, member) for member in members)
        return [member for (_, member), total in totals.items() if rule.standing(total)]
    return [member for member in members if rule.standing_of(snapshot.slots_of(space, member))]


def unseated(
    snapshot: Snapshot,
    league: BoardLeague,
    window: Window,
    members: Sequence[bytes],
    agents: Collection[str],
    *,
    is_certified: bool = False,
) -> Unseated:
    """Divide the members without the right seat among `agents`, which include this one.

    A wrong seat is replaced by the agent that gave it, which is certain to see the newer tier
    afterwards. A missing one is given by an agent that accepted an entry.
    """
    state, space, slot = snapshot.state, league.counted.space_of(window), league.grouping.slot
    keys = [((space, member, slot), league.tier_key(member)) for member in members]
    values = snapshot.values_of(key for pair in keys for key in pair)
    own, others = [], 0
    for member, (seat_key, tier_key) in zip(members, keys, strict=True):
        cells = values.get(tier_key), values.get(seat_key)
        due = league.due_tier(window, *cells, is_certified=is_certified)
        if due is None or state.erased.closed(member):
            continue
        owners: list[str] = []
        if len(agents) > 1:
            seat = snapshot.cell(seat_key) if group_in(values.get(seat_key)) else None
            incs = [seat[0].inc] if seat else entry_writers(snapshot, space, member)
            owners = [name for inc in incs if (name := state.ring.agent_of.get(inc, "")) in agents]
        if min(owners or agents) == state.agent:
            own.append(member)
        else:
            others += 1
    return Unseated(own, others)
