"""Lists the subboards that have ranks in a family's window: all of them, or those of a member."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import NamedTuple

from agent.boards.catalog import BoardWindow
from agent.pairs import WILDCARD, subboard_name
from agent.ranks.reads import ROWS_MAX, SEARCH_ROWS
from agent.ranks.sorted_sets import SortedSets
from agent.ranks.steps import Step
from agent.shards import NO_SHARD, shard_of

_AFTER_VERSIONS = b"$"  # sorts after `#`, and before every character of a board's name


class LabelSizes(NamedTuple):
    """Labels in order, with their numbers of members."""

    sizes: list[tuple[bytes, int]]
    has_more: bool
    as_of: Mapping[str, int | None]


def first_label(family: str, prefix: str, cursor: str) -> bytes | None:
    """The least label whose board can start with `prefix` and follow `cursor`; None if none can."""
    start = family.removesuffix(WILDCARD).encode()
    first = max(start, prefix.encode(), cursor.encode() + _AFTER_VERSIONS)
    is_within = first.startswith(start) and first.startswith(prefix.encode())
    return first.removeprefix(start) if is_within else None


async def subboards_of(
    sets: SortedSets, window: BoardWindow, member: bytes, first: bytes, limit: int
) -> list[str]:
    """The names of up to `limit` subboards that rank a member, from the label `first` on.

    A name may appear although its pair is superseded, so callers must read the rank.
    """
    home = shard_of(member, len(sets.shards))
    step = Step("labels", home, (member, first), below=limit)
    shards = sorted({sets.own, home} - {NO_SHARD})
    reading = await sets.read(sets.source(window), [step], shards=shards)
    return [subboard_name(window.board.name, label) for label in reading.results[0]]


async def label_sizes(
    sets: SortedSets, window: BoardWindow, first: bytes, limit: int
) -> LabelSizes:
    """The next `limit` labels from `first` on, over all shards."""
    steps = [Step("subboards", shard, first, below=limit + 1) for shard in sets.shards]
    is_large = 2 * SEARCH_ROWS * limit * len(steps) > ROWS_MAX
    reading = await sets.read(sets.source(window), steps, split=is_large)
    sizes = Counter[bytes]()
    for rows in reading.results:
        sizes.update(dict(rows))
    return LabelSizes(sorted(sizes.items())[:limit], len(sizes) > limit, reading.as_of)
