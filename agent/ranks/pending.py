"""Ranks new scores in a window whose sorted sets are computed on a timer, and so lack them yet."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence

from agent.boards.catalog import BoardWindow
from agent.ranks.sorted_sets import SortedSets
from agent.ranks.steps import Step
from agent.ranks.ties import LookUp, TieBreaker, with_margin
from agent.ranks.views import View, view_of
from agent.shards import NO_SHARD, shard_of


async def pending_views(
    sets: SortedSets,
    board_window: BoardWindow,
    composites: Mapping[bytes, int],
    neighbors: int,
    look_up: LookUp,
) -> list[View]:
    """Each member with its neighbors, as if these sort keys had replaced their stored ones."""
    kind, shards = "around" if neighbors else "rank", len(sets.shards)
    steps = [Step(kind, shard_of(each, shards), each, neighbors, neighbors) for each in composites]
    if not (neighbors and board_window.encoding.is_coarse):
        return await _read(sets, board_window, composites, steps)

    async def read_again(step: Step) -> View:
        (view,) = await _read(sets, board_window, composites, [step])
        return view

    views = await _read(sets, board_window, composites, [*map(with_margin, steps)])
    ties = TieBreaker(look_up)
    return await asyncio.gather(
        *(
            ties.ordered(board_window, step, view, read_again)
            for step, view in zip(steps, views, strict=True)
        )
    )


async def _read(
    sets: SortedSets,
    board_window: BoardWindow,
    composites: Mapping[bytes, int],
    steps: Sequence[Step],
) -> list[View]:
    """Run `rank` or `around` steps for some of the members, in one script call."""
    encoding, count = board_window.encoding, len(composites)
    new_rows = [(key, each, shard_of(each, len(sets.shards))) for each, key in composites.items()]
    counts = [Step("rank", NO_SHARD, each).at(key, encoding) for key, each, _ in new_rows]
    lookups = [Step("scores", home, [each]) for _, each, home in new_rows]
    slices = [  # with room for the members' stored rows, which are dropped
        Step("around", NO_SHARD, step.subject, step.above + count, step.below + count).at(
            composites[step.subject], encoding
        )
        for step in steps
        if step.kind == "around"
    ]
    reading = await sets.read(sets.source(board_window), counts + lookups + slices)
    stored = {
        step.subject[0]: reading.composite(step.home, scores[0])
        for step, scores in zip(lookups, reading.results[count : 2 * count], strict=True)
        if scores and scores[0]
    }

    def count_ahead(composite: int, member: bytes, others: Mapping[bytes, int]) -> int:
        width = 1 if encoding.ties == "shared" else 2
        own = (composite, member)[:width]
        keys = ((key, name)[:width] for name, key in others.items())
        return sum(key < own if encoding.low else key > own for key in keys)

    stored_ranks = {
        row: 1 + sum(part.ahead for part in reading.parts(at)) for at, row in enumerate(new_rows)
    }
    total, views = reading.total + count - len(stored), list[View]()
    for at, step in enumerate(steps):
        own = composites[step.subject], step.subject, step.home
        rows = [own]
        if slices:
            near = view_of(reading, slices[at], reading.parts(2 * count + at))
            unchanged = {
                row: rank
                for row, rank in zip(near.rows, near.ranks, strict=True)
                if row[1] not in composites
            }
            stored_ranks |= unchanged
            rows = sorted([*unchanged, *new_rows], reverse=not encoding.low)
            anchor = rows.index(own)
            rows = rows[max(0, anchor - step.above) : anchor + 1 + step.below]
        ranks = [
            stored_ranks[row] - count_ahead(*row[:2], stored) + count_ahead(*row[:2], composites)
            for row in rows
        ]
        views.append(View(reading, total, ranks[0] - 1, rows, ranks, rows.index(own), exact=False))
    return views
