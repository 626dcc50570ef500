"""Finds where a deep page of merged final standings begins in each shard.

A list is either all rows or those of one group. Any sort key cuts every shard's list in two, so a
few cuts narrow down a position without reading the rows before it.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from cachetools import LRUCache

from agent.boards.final_order import RowOrder, SortKey
from agent.boards.final_rewards import Group
from agent.boards.finals import Order, order_of
from agent.boards.score_encoding import ScoreEncoding
from agent.region.shard_client import ShardCall
from agent.service.finals.copy_reads import read_copy
from agent.service.finals.merging import MergedFinal
from agent.service.finals.shards import ask_shard
from agent.service.services import Services
from agent.store.final_copy import CopyReader
from agent.store.finals import Held

SLACK_ROWS = 200  # reading this many more rows costs about as much as another cut
CUTS_MAX = 40  # only a long run of erased rows, which share a key, can use them up
FIRST_KEYS_CACHED = 64  # copies; each has one key per 1,000 rows


class _List(NamedTuple):
    copy: Held
    group: Group | None
    order: Order


@dataclass(slots=True)
class _Cache:
    first_keys: LRUCache[tuple[Held, Order], dict[int, SortKey]] = field(
        default_factory=lambda: LRUCache(FIRST_KEYS_CACHED)
    )
    erasures: int = 0


def first_keys(services: Services, copy: Held, order: Order) -> dict[int, SortKey]:
    """The cache for `CopyReader.count_outranking`."""
    cache, erasures = services.process_state(_Cache), len(services.queue.state.erased)
    if cache.erasures != erasures:
        cache.erasures = erasures
        cache.first_keys.clear()
    return cache.first_keys.setdefault((copy, order), {})


SHARD_KEY: ShardCall[tuple[_List, int], SortKey]
SHARD_KEY = ShardCall("final_key", tuple[_List, int], SortKey)
SHARD_CUT: ShardCall[tuple[_List, SortKey | None], int]
SHARD_CUT = ShardCall("final_cut", tuple[_List, SortKey | None], int)


@SHARD_KEY
async def _key_at(services: Services, request: tuple[_List, int]) -> SortKey:
    (copy, group, order), position = request

    def read(reader: CopyReader) -> SortKey:
        number = position if group is None else reader.index.rows(group, position, 1)[0]
        return reader.sort_key(number, RowOrder(ScoreEncoding(*order)))

    return await read_copy(services, copy, read)


@SHARD_CUT
async def _cut_at(services: Services, request: tuple[_List, SortKey | None]) -> int:
    (copy, group, order), key = request
    firsts = first_keys(services, copy, order)

    def read(reader: CopyReader) -> int:
        rows = copy.members
        if key is not None:
            rows = reader.count_outranking(key, RowOrder(ScoreEncoding(*order)), firsts)
        return rows if group is None else reader.index.count_before(group, rows)

    return await read_copy(services, copy, read)


async def count_outranking(
    services: Services, final: MergedFinal, group: Group | None, key: SortKey | None
) -> list[int]:
    """By shard, how many rows of a list outrank a key; all of them if it is None."""
    order = order_of(final.order.encoding)

    async def count(shard: int, copy: Held | None) -> int:
        if copy is None:
            return 0
        return await ask_shard(services, shard, SHARD_CUT, (_List(copy, group, order), key))

    return await asyncio.gather(*(count(shard, copy) for shard, copy in enumerate(final.copies)))


async def seek(
    services: Services, final: MergedFinal, group: Group | None, offset: int
) -> list[int]:
    """By shard, its share of a list's first rows. Their sum is at most `offset`, and near it."""
    encoding = final.order.encoding
    if encoding.ties == "shared":  # a cut must also divide a tie, which is listed by name
        final = final._replace(order=RowOrder(replace(encoding, ties="member")))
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
        copy = final.copies[shard]
        assert copy is not None
        # Members are spread evenly, so interpolation is close. Bisection bounds the worst case.
        step = span * (remaining - SLACK_ROWS // 2) // sum(spans) if attempt % 3 < 2 else span // 2
        request = _List(copy, group, order_of(final.order.encoding)), low[shard] + step
        key = await ask_shard(services, shard, SHARD_KEY, request)
        cut = await count_outranking(services, final, group, key)
        low, high = (cut, high) if sum(cut) <= offset else (low, cut)
    return low
