"""Ranks new scores in a window whose sorted sets are computed on a timer, and so lack them yet."""

from __future__ import annotations

from collections.abc import Mapping

from agent.boards.catalog import BoardWindow
from agent.ranks.sorted_sets import SortedSets
from agent.ranks.steps import Step
from agent.shards import NO_SHARD, shard_of


async def pending_ranks(
    sets: SortedSets, board_window: BoardWindow, composites: Mapping[bytes, int]
) -> dict[bytes, int]:
    """The rank that each member would have if these sort keys replaced their stored ones."""
    encoding, members = board_window.encoding, [*composites]
    steps = [Step("rank", NO_SHARD, each).at(composites[each], encoding) for each in members]
    lookups = [Step("scores", shard_of(each, len(sets.shards)), [each]) for each in members]
    reading = await sets.read(sets.source(board_window), steps + lookups)
    stored = {
        step.subject[0]: reading.composite(step.home, scores[0])
        for step, scores in zip(lookups, reading.results[len(steps) :], strict=True)
        if scores and scores[0]
    }

    def count_ahead(member: bytes, others: Mapping[bytes, int]) -> int:
        own, width = (composites[member], member), 1 if encoding.ties == "shared" else 2
        keys = ((composite, name)[:width] for name, composite in others.items())
        return sum(key < own[:width] if encoding.low else key > own[:width] for key in keys)

    ranks = {}
    for at, member in enumerate(members):
        ahead = sum(part.ahead for part in reading.parts(at))
        ranks[member] = 1 + ahead - count_ahead(member, stored) + count_ahead(member, composites)
    return ranks
