"""Groups in certified standings: the `group` parameter, and the places of rows in their groups."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from itertools import chain

from msgspec import UNSET, UnsetType

from agent.boards.final_order import GroupRanks
from agent.boards.final_rewards import Group, GroupPlace, Rewards, group_of
from agent.boards.groupings import DIVISION_BYTES_MAX, value_bytes
from agent.errors import Malformed
from agent.region.shard_client import ShardCall
from agent.service.finals.copy_reads import read_copy
from agent.service.finals.shards import ask_shard
from agent.service.services import Services
from agent.store.final_copy import CopyReader
from agent.store.finals import Held

Places = dict[str, GroupPlace] | UnsetType

_CountQuery = tuple[Held, list[Group], tuple[int, ...]]
SHARD_GROUP_COUNTS: ShardCall[_CountQuery, list[list[int]]]
SHARD_GROUP_COUNTS = ShardCall("final_group_counts", _CountQuery, list[list[int]])


def requested_group(
    text: str | None, rewards: Rewards | None, window: str, *, needs_value: bool = False
) -> tuple[str | None, str | None]:
    """Parse `group` against the groupings that were certified, or raise Malformed."""
    if text is None:
        return None, None
    name, has_value, value = text.partition(":")
    if rewards is None or name not in rewards.groups:
        raise Malformed(
            f"{window} was certified without a grouping {name[:40]!r}",
            field="group",
            hint=f"its groupings: {', '.join(rewards.groups)}"
            if rewards and rewards.groups
            else "",
        )
    if has_value:
        value_bytes(value, "group", DIVISION_BYTES_MAX)
    elif needs_value:
        hint = f"a member's certified rank with group={name} returns its `group`"
        raise Malformed(f"expected {name}:VALUE", field="group", hint=hint)
    return name, value or None


@SHARD_GROUP_COUNTS
async def _count_groups(services: Services, query: _CountQuery) -> list[list[int]]:
    """For each group, how many of its rows precede each of some row numbers."""
    copy, groups, numbers = query

    def read(reader: CopyReader) -> list[list[int]]:
        return [[reader.index.count_before(group, each) for each in numbers] for group in groups]

    return await read_copy(services, copy, read)


class MergedPlaces:
    """Assigns places to consecutive merged rows of all shards.

    Args:
        skipped, outranking: by shard, the number of its rows before the first one that is passed,
            and how many of those have a better rank. By default there are none.
    """

    def __init__(
        self,
        services: Services,
        copies: Sequence[Held | None],
        rewards: Rewards,
        skipped: Sequence[int] = (),
        outranking: Sequence[int] = (),
    ) -> None:
        self._services = services
        self._copies = copies
        self._rewards = rewards
        self._skipped = skipped or [0] * len(copies)
        self._outranking = outranking or self._skipped
        self._ranks = GroupRanks()
        self._sizes: dict[Group, int] = {}

    async def load_groups(self, rows: Iterable[Places]) -> None:
        """Request the sizes of the groups of the next rows from every shard."""
        places = chain.from_iterable(each.values() for each in rows if each)
        groups = [*{group for each in places if (group := group_of(each.group)) not in self._sizes}]
        if not groups:
            return
        queries = {
            shard: (copy, groups, (copy.members, self._skipped[shard], self._outranking[shard]))
            for shard, copy in enumerate(self._copies)
            if copy is not None
        }
        results = await asyncio.gather(
            *(
                ask_shard(self._services, shard, SHARD_GROUP_COUNTS, query)
                for shard, query in queries.items()
            )
        )
        for group, *counts in zip(groups, *results, strict=True):
            self._sizes[group], skipped, outranking = map(sum, zip(*counts, strict=True))
            self._ranks.resume(group, skipped, 1 + sum(self._outranking), outranking)

    def next(self, places: Places, rank: int) -> Places:
        """Complete the places of the next row, given its overall rank."""
        if not self._rewards.groups and not places:
            return UNSET
        groups = (group_of(place.group) for place in (places or {}).values())
        return {
            group[0]: self._rewards.place(group, self._ranks.add(group, rank), self._sizes[group])
            for group in groups
        }
