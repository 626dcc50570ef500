"""Runs the product's dry run of a revision, and compares it with the list that follows."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from agent.finals.comparison import Compared, Result
from agent.finals.drafting import draft_of
from agent.finals.expired_bans import expired_bans_in
from agent.finals.previews import previewed
from agent.store.lists.list_file import unpaced
from agent.store.lists.marks import final_in
from tests.simulator import lists
from tests.simulator.agent import SimulatedAgent
from tests.simulator.certifying import sorted_shard


def dry_run(shards: Sequence[SimulatedAgent], space: bytes, base: bytes) -> Compared:
    """Compare a region's live standings with the database of a window's current list."""
    state, snapshot = shards[0].state, shards[0].disk.snapshot()
    placed = state.catalog.window_of(space)
    assert placed is not None
    expired = dict(expired_bans_in(snapshot, space, final_in(snapshot, space), unpaced))
    members = [sorted_shard(shard.disk, placed, shard.state)[1] for shard in shards]
    with lists.opened(base) as reader:
        draft = draft_of(placed, state, reader, current_rules=False)
        return previewed(draft, expired, members, unpaced).compared


def dry_run_problems(compared: Compared, base: bytes, revised: bytes) -> Iterator[str]:
    """The dry run lists each changed member's new result, and no other result has changed."""
    before, after = _results(base), _results(revised)
    listed = {each.member: each.after for each in compared.shown}
    for member in sorted({*before, *after, *listed}):
        was, now = before.get(member), after.get(member)
        is_same = was is not None and now is not None and was.without_ranks() == now.without_ranks()
        if not (listed[member] == now if member in listed else is_same):
            yield f"the dry run gives {member!r} {listed.get(member, was)}, the revision {now}"


def _results(database: bytes) -> dict[bytes, Result]:
    (rewards, *_), rows = lists.content_of(database)
    with lists.opened(database) as reader:
        return {
            row.member: Result(
                row.rank, row.score, None, reader.places(row, rewards) if rewards else {}
            )
            for row in rows
            if row.member is not None
        }
