"""Finds where a deep page of merged final standings begins in each shard.

A list is either all rows or those of one group. Any sort key cuts every shard's list in two, so a
few cuts narrow down a position without reading the rows before it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from cachetools import LRUCache

from agent.boards.final_order import SortKey
from agent.boards.final_rewards import Group
from agent.boards.finals import Order
from agent.region.shard_client import ShardCall
from agent.service.finals.copy_reads import read_copy
from agent.service.finals.merging import MergedFinal
from agent.service.finals.shards import ask_shard
from agent.service.services import Services
from agent.store.final_copy import CopyReader
from agent.store.final_keys import KeyReader, Merge
from agent.store.finals import Held

SLACK_ROWS = 200  # reading this many more rows costs about as much as another cut
CUTS_MAX = 40  # shards that were certified with different orders can use them up
FIRST_KEYS_CACHED = 64  # copies; each has one key per 1,000 rows


class _List(NamedTuple):
    copy: Held
    group: Group | None
    merge: Merge


@dataclass(slots=True)
class _Cache:
    first_keys: LRUCache[tuple[Held, Order], dict[int, SortKey]] = field(
        default_factory=lambda: LRUCache(FIRST_KEYS_CACHED)
    )
    erasures: int = 0


def key_reader(services: Services, copy: Held, merge: Merge) -> Callable[[CopyReader], KeyReader]:
    """A function that returns the keys of this shard's copy, on a reader's thread."""
    cache, erasures = services.process_state(_Cache), len(services.queue.state.erased)
    if cache.erasures != erasures:  # the keys contain names
        cache.erasures = erasures
        cache.first_keys.clear()
    firsts, shards = cache.first_keys.setdefault((copy, merge.order), {}), services.shards
    return lambda reader: KeyReader(reader, merge, shards.own, shards.count, firsts)


SHARD_KEYS: ShardCall[tuple[_List, int, int], list[SortKey]]
SHARD_KEYS = ShardCall("final_keys", tuple[_List, int, int], list[SortKey])
SHARD_CUT: ShardCall[tuple[_List, SortKey | None], int]
SHARD_CUT = ShardCall("final_cut", tuple[_List, SortKey | None], int)


@SHARD_KEYS
async def _keys_at(services: Services, request: tuple[_List, int, int]) -> list[SortKey]:
    (copy, group, merge), offset, limit = request
    keys = key_reader(services, copy, merge)

    def read(reader: CopyReader) -> list[SortKey]:
        return [*map(keys(reader).key, reader.numbers(group, offset, limit))]

    return await read_copy(services, copy, read)


@SHARD_CUT
async def _cut_at(services: Services, request: tuple[_List, SortKey | None]) -> int:
    (copy, group, merge), key = request
    keys = key_reader(services, copy, merge)

    def read(reader: CopyReader) -> int:
        rows = copy.members if key is None else keys(reader).cut(key).rows
        return rows if group is None else reader.index.count_before(group, rows)

    return await read_copy(services, copy, read)


async def keys_at(
    services: Services, final: MergedFinal, group: Group | None, shard: int, positions: range
) -> list[SortKey]:
    """The keys of consecutive rows of a list in one shard."""
    copy = final.copies[shard]
    assert copy is not None
    request = _List(copy, group, final.merge), positions.start, len(positions)
    return await ask_shard(services, shard, SHARD_KEYS, request)


async def count_outranking(
    services: Services, final: MergedFinal, group: Group | None, key: SortKey | None
) -> list[int]:
    """By shard, how many rows of a list outrank a key; all of them if it is None."""

    async def count(shard: int, copy: Held | None) -> int:
        if copy is None:
            return 0
        return await ask_shard(services, shard, SHARD_CUT, (_List(copy, group, final.merge), key))

    return await asyncio.gather(*(count(shard, copy) for shard, copy in enumerate(final.copies)))


async def seek(
    services: Services, final: MergedFinal, group: Group | None, offset: int
) -> list[int]:
    """By shard, its share of a list's first rows. Their sum is at most `offset`, and near it."""
    final = final._replace(order=final.order.strict())  # a cut must also divide a shared rank
    low, high = [0] * len(final.copies), await count_outranking(services, final, group, None)
    if offset >= sum(high):
        return high
    for attempt in range(CUTS_MAX):
        remaining = offset - sum(low)
        if remaining <= SLACK_ROWS:
            break
        spans = [end - start for start, end in zip(low, high, strict=True)]
        span = max(spans)
        shard = spans.index(span)
        # Members are spread evenly, so interpolation is close. Bisection bounds the worst case.
        step = span * (remaining - SLACK_ROWS // 2) // sum(spans) if attempt % 3 < 2 else span // 2
        at = low[shard] + step
        (key,) = await keys_at(services, final, group, shard, range(at, at + 1))
        cut = await count_outranking(services, final, group, key)
        low, high = (cut, high) if sum(cut) <= offset else (low, cut)
    return low
