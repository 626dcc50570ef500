"""Records the positions of erased rows in their ties, before their names are removed.

Only names order tied rows of different shards, so this is the last chance to compare them. Each
shard has a row's name or its position at all times, which lets shards erase concurrently.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import NamedTuple, TypeVar

from agent.boards.final_order import SortKey
from agent.boards.final_rows import CHUNK_ROWS, unpack_chunk
from agent.boards.finals import HASH_BYTES, Final
from agent.boards.tie_positions import TiePosition, position_cell
from agent.crdt.slot import Kind
from agent.crdt.space import decode_space
from agent.errors import NotFound
from agent.finals.steps import gets_final
from agent.region.shard_client import ShardCall
from agent.replica.final_marks import RecordTiePositions, StoreFinalChunks
from agent.service.finals.lookup import FinalName
from agent.service.finals.merging import MergedFinal, merged_final
from agent.service.finals.seeking import key_reader
from agent.service.finals.shards import ShardFinal, ask_shard, finals_of_shards, whole_versions
from agent.service.services import Services
from agent.store.final_copy import CopyReader
from agent.store.final_keys import Cut, KeyReader, Merge
from agent.store.finals import Held, final_in

Result = TypeVar("Result")
RESPONSE_S = 3.0  # the collector closes no windows while it waits for a shard


class _Place(NamedTuple):
    """Where a row belongs among a shard's rows, and whether it is tied with one of those."""

    cut: Cut
    is_tied: bool


_Query = tuple[Held, Merge, list[SortKey]]
SHARD_PLACES: ShardCall[_Query, list[_Place] | None]
SHARD_PLACES = ShardCall("final_places", _Query, list[_Place] | None)


async def _read_keys(
    services: Services, copy: Held, merge: Merge, read: Callable[[KeyReader], Result]
) -> Result | None:
    """None if the copy is corrupt. That may be permanent, so an erasure must not wait for it."""
    keys_in = key_reader(services, copy, merge)
    try:
        return await services.readers.read(
            lambda snapshot: read(keys_in(CopyReader(snapshot, copy)))
        )
    except ValueError:
        services.certifier.fetch_again(copy)
        return None


@SHARD_PLACES
async def _place(services: Services, query: _Query) -> list[_Place] | None:
    copy, merge, keys = query

    def place(own: KeyReader, key: SortKey) -> _Place:
        cut = own.cut(key)
        following = cut.rows + (key.shard == services.shards.own)
        neighbors = [each for each in (cut.rows - 1, following) if 0 <= each < copy.members]
        return _Place(cut, any(key.is_tied_with(own.key(each)) for each in neighbors))

    return await _read_keys(services, copy, merge, lambda own: [place(own, key) for key in keys])


async def record_positions(services: Services, rewrite: StoreFinalChunks) -> bool:
    """Prepare the removal of names from chunks; False if it has to wait for certification.

    The erased members' cells must have been deleted, so that no other copy with their names can be
    frozen. Raises `busy` or TimeoutError if a shard does not respond.
    """
    space, state, decoded = rewrite.space, services.queue.state, decode_space(rewrite.space)
    own = await services.readers.read(partial(final_in, space=space))
    is_newest = _newest_hash(own, state.agent) == rewrite.hash
    if decoded is None or not (is_newest or rewrite.hash in own.hashes):
        return True
    name = FinalName(decoded.board, decoded.generation, decoded.window)
    async with asyncio.timeout(RESPONSE_S):
        (shards,) = await finals_of_shards(services, [name])
    if shards[services.shards.own].space != space:
        return True  # the window was defined again, and this copy is no longer served
    lacking, newest = _lacking_rows(shards), max(shard.version for shard in shards)
    if is_newest and gets_final(space, state) and _may_become_readable(lacking.get(newest)):
        return False
    for version in [version for version, unreadable in lacking.items() if not unreadable]:
        try:
            final = await merged_final(services, name, version)
        except NotFound:  # its order is unknown, so it cannot be read either
            continue
        copy = final.copies[services.shards.own]
        if copy is not None and copy.hash == rewrite.hash:
            await _record(services, final._replace(order=final.order.strict()), copy, rewrite)
    return True


def _newest_hash(final: Final, agent: str) -> bytes | None:
    """The hash of this shard's newest version, if that is certified or frozen here."""
    if (certificate := final.certificate(final.version)) is not None:
        return certificate.hash
    frozen = final.said(Kind.FROZEN, agent)
    return frozen[-HASH_BYTES:] if frozen else None


def _lacking_rows(shards: list[ShardFinal]) -> dict[int, list[ShardFinal]]:
    """For each version that all shards have certified, those that cannot read its rows."""
    return {
        version: [
            shard
            for shard, part in zip(shards, whole.parts, strict=True)
            if part is not None and part.version in shard.unreadable
        ]
        for version, whole in whole_versions(shards).items()
    }


def _may_become_readable(lacking: list[ShardFinal] | None) -> bool:
    """Whether a version is not yet certified (None), or its missing rows can come from peers."""
    return lacking is None or (bool(lacking) and all(len(each.active) > 1 for each in lacking))


async def _record(
    services: Services, final: MergedFinal, own: Held, rewrite: StoreFinalChunks
) -> None:
    """Record the positions of the tied rows that are about to lose their names."""
    merge = final.merge
    digests = {
        number: row.member_digest
        for chunk, rows in rewrite.chunks
        for number, row in enumerate(unpack_chunk(rows), chunk * CHUNK_ROWS)
        if row.member is None
    }
    erased = await _read_keys(services, own, merge, lambda reader: [*map(reader.key, digests)])
    keys = [key for key in erased or () if key.is_named]

    async def places_in(shard: int, copy: Held | None) -> list[_Place] | None:
        if copy is None:
            return [_Place(Cut(0, is_guess=False), is_tied=False)] * len(keys)
        return await ask_shard(services, shard, SHARD_PLACES, (copy, merge, keys))

    results = await asyncio.gather(*(places_in(*each) for each in enumerate(final.copies)))
    by_shard = [places for places in results if places is not None]
    if len(by_shard) < len(results):
        return
    cells = []
    for key, *places in zip(keys, *by_shard, strict=True):
        if any(place.is_tied for place in places):  # also within its shard, which may be split
            ahead = tuple(place.cut.rows for place in places)
            position = TiePosition(ahead, any(place.cut.is_guess for place in places))
            cells.append(position_cell(digests[key.number], merge.version, merge.hash, position))
    if cells:
        await services.queue.submit(RecordTiePositions(tuple(cells)))
