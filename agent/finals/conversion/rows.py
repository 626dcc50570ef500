"""Merges the certified rows of single shards into one list, in the order that was served. Pure.

Version 0.3 recorded the position of an erased row before it removed the name:

    (~ties, member digest, Z version hash) -> (1 if guessed or else 2, 0, msgpack of `ahead`)

`ahead` counts, by shard, the rows that precede it. `hash` is 8 bytes of the combined hash.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import chain, pairwise
from typing import NamedTuple

from agent.boards.finals.protocol import VERSION_BYTES
from agent.boards.finals.rows import (
    FinalRow,
    ListHeader,
    ListPart,
    Order,
    PartPlace,
    hash_of_shards,
    split_chunk,
    unpack_chunk,
)
from agent.boards.score_encoding import ScoreEncoding
from agent.crdt import body
from agent.crdt.cell import Value
from agent.crdt.slot import Kind
from agent.finals.conversion.certificates import OldVersion
from agent.finals.conversion.order import Doubts, RowOrder, SortKey
from agent.store.lists.list_file import chunk_count
from agent.store.lists.old_rows import origins_in

HASH_PREFIX_BYTES = 8
EXACT = 2


class OldRows(NamedTuple):
    """A chunk of one shard, and by member digest the position cells of its erased rows."""

    chunk: bytes
    positions: dict[bytes, list[tuple[bytes, Value]]]


def merged_rows(
    version: OldVersion, defined: Order | None, read: Callable[[int, bytes, int], OldRows]
) -> tuple[ListHeader, Iterator[FinalRow]]:
    """The list of a version.

    Args:
        defined: the order by the board's definition, if that still has the window.
        read: (shard, hash, number) -> a chunk.
    """
    hashes, firsts = version.hashes, dict[int, OldRows]()
    for shard, part in enumerate(version.parts):
        if part is not None and (part.members or part.hash in version.shards[shard].window.rewards):
            firsts[shard] = read(shard, part.hash, 0)
    headers = {shard: split_chunk(first.chunk) for shard, first in firsts.items()}
    with_rows = [header for header, rows in headers.values() if rows]
    candidates = with_rows or [header for header, _ in headers.values()]
    rewards = next(filter(None, (header.rewards for header in candidates)), None)
    parts = tuple(
        ListPart(False, rewards)
        if hash_ is None
        else ListPart(True, headers[shard][0].rewards if shard in headers else None)
        for shard, hash_ in enumerate(hashes)
    )
    known = version.order or defined
    order = RowOrder(ScoreEncoding(*(known or _guessed_order(firsts.values()))))

    def keys(shard: int) -> Iterator[SortKey]:
        part = version.parts[shard]
        assert part is not None
        later = (read(shard, part.hash, each) for each in range(1, chunk_count(part.members)))
        return _keys(version, order, shard, chain([firsts[shard]], later))

    shards = [keys(shard) for shard in firsts]
    origins = [origins_in(firsts[shard].chunk)[:1] for shard, (_, rows) in headers.items() if rows]
    if all(each and 1 in (each[0] or {}) for each in origins):  # certified before the first split
        rows = _ranked(order, heapq.merge(*shards, key=_first_number), lambda _: False)
    else:
        is_uncertain = Doubts(order).add if known or len(with_rows) == 1 else lambda _: True
        rows = _ranked(order, order.merged(shards), is_uncertain)
    return ListHeader(rewards, parts, known), rows


def _first_number(key: SortKey) -> int:
    if 1 not in key.numbers:
        raise ValueError("a row lacks its number from before the first split")
    return key.numbers[1]


def _guessed_order(firsts: Iterable[OldRows]) -> Order:
    """For a board that was retired before its order was recorded."""
    pairs = (pair for first in firsts for pair in pairwise(unpack_chunk(first.chunk)))
    return "member", any(above.score < below.score for above, below in pairs), 0, 0, 1


def _ranked(
    order: RowOrder, keys: Iterable[SortKey], is_uncertain: Callable[[SortKey], bool]
) -> Iterator[FinalRow]:
    rank, before = 0, None
    for place, key in enumerate(keys, 1):
        if order.encoding.ties != "shared" or key.score != before:
            rank = place
        before = key.score
        yield key.row._replace(
            rank=rank, part=PartPlace(key.shard, key.row.rank, is_uncertain(key))
        )


def _keys(
    version: OldVersion, order: RowOrder, shard: int, chunks: Iterable[OldRows]
) -> Iterator[SortKey]:
    slot = Kind.CERTIFICATE.to_bytes() + version.version.to_bytes(VERSION_BYTES)
    hash_, number = hash_of_shards(version.hashes)[:HASH_PREFIX_BYTES], 0
    previous: SortKey | None = None
    for chunk, positions in chunks:
        origins = iter(origins_in(chunk))
        for row in unpack_chunk(chunk):
            former = next(origins, None) or {}
            tie = order.encoding.composite(0, row.reached_ms or 0)
            numbers = {**former, len(version.parts): number}
            key = SortKey(
                row.score, tie, row, row.member or order.leading_name, shard, number, numbers
            )
            if row.member is None:
                ahead, is_guess = _position(positions.get(row.proof, ()), slot, hash_, former)
                key = key._replace(ahead=ahead, is_guess=is_guess)
                if not ahead and previous is not None and previous.is_tied_with(key):
                    key = key._replace(name=previous.name, ahead=previous.ahead)
            previous, number = key, number + 1
            yield key


def _position(
    cells: Sequence[tuple[bytes, Value]], slot: bytes, hash_: bytes, former_shards: Collection[int]
) -> tuple[tuple[int, ...], bool]:
    """An erased row's `ahead`, and whether it is a guess. A split changed the hash."""
    positions = []
    for its, value in cells:
        ahead = body.unpack(value[2]) if its.startswith(slot) else None
        if not isinstance(ahead, list) or not all(isinstance(each, int) for each in ahead):
            continue
        if its == slot + hash_ or len(ahead) in former_shards:
            positions.append((tuple(ahead), value[0] != EXACT))
    return min(positions, key=lambda each: each[1], default=((), True))
