"""Actions that export final standings as signed JSON Lines, and list the verification keys.

An export has the rows of one copy, found by its hash, even if the window changes meanwhile. It
reads the next chunk only when the caller has consumed the previous one, so a slow caller costs no
memory.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from contextlib import aclosing
from functools import partial
from typing import NamedTuple

import msgspec
from msgspec import UNSET

from agent.boards.final_order import Doubts, RowOrder, SortKey
from agent.boards.final_rewards import Rewards, unranked_places
from agent.boards.final_rows import CHUNK_ROWS
from agent.boards.finals import Certificate
from agent.errors import Malformed
from agent.finals.export_lines import (
    FORMAT,
    CertificateLine,
    HeaderLine,
    RowLine,
    line_of,
    line_of_row,
)
from agent.finals.signing import Signer, name_of_key
from agent.service.answers import answer_from
from agent.service.dispatch import Context, Request, action, run_in
from agent.service.finals.certificates import certificate_answer
from agent.service.finals.copy_reads import read_copy, rewards_of
from agent.service.finals.groups import MergedPlaces
from agent.service.finals.lookup import RequestedFinal, VersionRequest, find_version
from agent.service.finals.merging import MergedFinal, find_merged
from agent.service.finals.seeking import keys_at
from agent.service.services import Services
from agent.shards import ring_name
from agent.store.final_copy import CopyReader


class KeyAnswer(msgspec.Struct):
    """An Ed25519 public key. `key` is its identifier; `signs` marks the current signing key."""

    key: str
    public_key: str
    signs: bool


class KeysAnswer(msgspec.Struct):
    """The public keys derived from this agent's ring secrets, with the signing key first."""

    ring: str
    keys: list[KeyAnswer]


class ExportFinal(VersionRequest):
    """An export from row `offset` on. It always runs to the last row, and has every group.

    `limit` and `group` must be unset.
    """

    offset: int = 0
    limit: int | None = None
    group: str | None = None


class Export(NamedTuple):
    """The hash of the final standings, and their lines unless the caller has them cached.

    The header precedes row 0, and the signature follows the last row. Iterating can raise.
    """

    hash: str
    lines: AsyncIterator[bytes] | None = None


class ExportChunk(msgspec.Struct):
    """The header line of a shard's export, and one chunk of its rows; both empty if cached."""

    hash: str
    header: bytes = b""
    lines: bytes = b""


_header_line = msgspec.json.Decoder(HeaderLine).decode
_row_lines = msgspec.json.Decoder(RowLine).decode_lines


@action("read", placement="receiver")
async def export_final(context: Context, request: ExportFinal) -> Export:
    """Export the final standings of one shard or of all."""
    services, shard = context.services, request.shard
    for field in ("limit", "group"):
        if getattr(request, field) is not None:
            raise Malformed(
                f"{field}: cannot be combined with format=jsonl",
                hint="an export always contains all rows",
            )
    if shard is None and services.shards.count > 1:
        return await _export_merged(context, request)
    if shard is not None and shard != services.shards.own:
        first = await run_in(context, shard, read_export_chunk, request)
        if not first.header:
            return Export(first.hash)
        chunks = _chunks_of(context, shard, first, request.offset)
        return _signed(services, first.header, chunks, request.offset)
    tag, copy = await find_version(services, request)
    if copy is None:
        return Export(tag)
    return _signed(services, *await _read_copy(services, request, *copy), request.offset)


@action("read")
async def read_export_chunk(context: Context, request: ExportFinal) -> ExportChunk:
    """Read the chunk of this shard's export that begins at `offset`."""
    tag, copy = await find_version(context.services, request)
    if copy is None:
        return ExportChunk(tag)
    header, chunks = await _read_copy(context.services, request, *copy)
    async with aclosing(chunks):
        return ExportChunk(tag, header, await anext(chunks, b""))


async def _read_copy(
    services: Services, request: ExportFinal, requested: RequestedFinal, certificate: Certificate
) -> tuple[bytes, AsyncGenerator[bytes, None]]:
    """Return the header line of this shard's copy, and its row lines in chunks."""
    copy, is_whole = requested.held[certificate.hash], services.shards.count == 1
    rewards = await rewards_of(services, copy)
    header = _header(ring_name(services.config.ring.name), requested, certificate)
    if rewards is not None:
        shard = UNSET if is_whole else services.shards.own
        header = msgspec.structs.replace(header, rewards=rewards, shard=shard)
        if rewards.groups and is_whole:  # a failure after the first line would abort the stream
            await read_copy(services, copy, lambda reader: reader.index)

    def lines(rows: range, reader: CopyReader) -> bytes:
        return b"".join(
            line_of(_row_line(reader, number, certificate, rewards, is_whole=is_whole)) + b"\n"
            for number in rows
        )

    async def chunks() -> AsyncGenerator[bytes, None]:
        for number in _chunk_numbers(request.offset, copy.members):
            rows = range(copy.members)[
                max(request.offset, number * CHUNK_ROWS) : (number + 1) * CHUNK_ROWS
            ]
            yield await read_copy(services, copy, partial(lines, rows))

    return line_of(header), chunks()


def _row_line(
    reader: CopyReader,
    number: int,
    certificate: Certificate,
    rewards: Rewards | None,
    *,
    is_whole: bool,
) -> RowLine:
    row, score_format = reader.row(number), certificate.score_format
    if rewards is None:
        return line_of_row(row, number, score_format)
    band = rewards.band(row.rank, certificate.members) if is_whole else UNSET
    places = reader.places(row, rewards) if is_whole else unranked_places(row.groups)
    return line_of_row(row, number, score_format, band, places if rewards.groups else UNSET)


def _signed(services: Services, header: bytes, chunks: AsyncIterator[bytes], offset: int) -> Export:
    """Put the header and the signature around the rows."""
    head = _header_line(header)
    if offset > head.members:
        raise Malformed(f"offset: {offset} exceeds the {head.members} rows of the final standings")
    signer = Signer(services.peers.secrets.current()[0], head.ring)

    async def lines() -> AsyncIterator[bytes]:
        if offset == 0:
            yield header + b"\n"
        async for chunk in chunks:
            yield chunk
        yield line_of(signer.end(header, head.members)) + b"\n"

    return Export(head.hash, lines())


async def _chunks_of(
    context: Context, shard: int, first: ExportChunk, offset: int
) -> AsyncIterator[bytes]:
    """Yield the rows of a shard's export, starting with a chunk that was read at `offset`."""
    yield first.lines
    head = _header_line(first.header)
    for number in _chunk_numbers(offset, head.members)[1:]:
        request = ExportFinal(
            board=head.board,
            window=head.window,
            generation=head.generation,
            version=head.version,
            expected=frozenset({head.hash}),
            offset=number * CHUNK_ROWS,
        )
        yield (await run_in(context, shard, read_export_chunk, request)).lines


def _chunk_numbers(offset: int, rows: int) -> range:
    return range(offset // CHUNK_ROWS, -(-rows // CHUNK_ROWS))


async def _export_merged(context: Context, request: ExportFinal) -> Export:
    """Export the rows of all shards in one order."""
    tag, merged = await find_merged(context.services, request)
    if merged is None:
        return Export(tag)
    certificate, parts, hashes = merged.whole
    firsts: dict[int, ExportChunk] = {}
    for shard, part in enumerate(parts):
        if part is not None:
            pinned = ExportFinal(
                board=request.board,
                window=merged.name.window,
                generation=merged.name.generation,
                version=part.version,
                expected=frozenset({part.hash}),
            )
            firsts[shard] = await run_in(context, shard, read_export_chunk, pinned)
    header = msgspec.structs.replace(
        _header_line(firsts[min(firsts)].header),
        hash=certificate.hash,
        version=certificate.version,
        members=certificate.members,
        certificate=answer_from(CertificateLine, certificate),
        shards=hashes,
        rewards=merged.rewards or UNSET,
        shard_rewards=_shard_rewards(merged) or UNSET,
        shard=UNSET,
    )

    async def rows_of(shard: int) -> AsyncIterator[tuple[SortKey, RowLine]]:
        async for lines in _chunks_of(context, shard, firsts[shard], 0):
            if rows := _row_lines(lines):
                numbers = range(rows[0].row, rows[-1].row + 1)
                keys = await keys_at(context.services, merged, None, shard, numbers)
                for pair in zip(keys, rows, strict=True):
                    yield pair

    rewards = merged.rewards
    places = None if rewards is None else MergedPlaces(context.services, merged.copies, rewards)

    async def lines_of(rows: list[RowLine]) -> bytes:
        if rewards is not None and places is not None:
            await places.load_groups(row.groups for row in rows)
            rows = [
                msgspec.structs.replace(
                    row,
                    band=rewards.band(row.rank, certificate.members),
                    groups=places.next(row.groups, row.rank),
                )
                for row in rows
            ]
        return b"".join(line_of(row) + b"\n" for row in rows if row.row >= request.offset)

    async def chunks() -> AsyncIterator[bytes]:
        rows: list[RowLine] = []
        async for row in _merged_rows({shard: rows_of(shard) for shard in firsts}, merged.order):
            rows.append(row)
            if len(rows) == CHUNK_ROWS:
                if lines := await lines_of(rows):
                    yield lines
                rows = []
        yield await lines_of(rows)

    return _signed(context.services, line_of(header), chunks(), request.offset)


def _shard_rewards(final: MergedFinal) -> list[Rewards | None] | None:
    """The rewards in each shard's hash, unless those are all the ones that apply."""
    rewards = [
        shard.rewards.get(part.version) if part is not None and hash_ else final.rewards
        for shard, part, hash_ in zip(
            final.shards, final.whole.parts, final.whole.hashes, strict=True
        )
    ]
    return rewards if any(each != final.rewards for each in rewards) else None


async def _merged_rows(
    rows: Mapping[int, AsyncIterator[tuple[SortKey, RowLine]]], order: RowOrder
) -> AsyncIterator[RowLine]:
    """The rows of all shards in the board's order, with their ranks there."""
    heads: dict[int, RowLine] = {}
    keys: dict[int, SortKey] = {}

    async def move(shard: int) -> None:
        if (pair := await anext(rows[shard], None)) is None:
            keys.pop(shard, None)
        else:
            keys[shard], heads[shard] = pair

    for shard in rows:
        await move(shard)
    doubts, before, number = Doubts(order), None, 0
    while keys:
        key = order.first(keys.values())
        row = heads[key.shard]
        rank = order.rank(before, row.score, number)
        yield msgspec.structs.replace(
            row,
            row=number,
            rank=rank,
            shard=key.shard,
            shard_rank=row.rank,
            rank_uncertain=doubts.add(key) or UNSET,
        )
        before, number = (row.score, rank), number + 1
        await move(key.shard)


def _header(ring: str, requested: RequestedFinal, certificate: Certificate) -> HeaderLine:
    shown = certificate_answer(requested.final, certificate)
    return HeaderLine(
        format=FORMAT,
        ring=ring,
        board=requested.board.name,
        generation=requested.generation,
        window=requested.window,
        space=requested.space.hex(),
        version=certificate.version,
        hash=shown.hash,
        members=certificate.members,
        certificate=answer_from(CertificateLine, shown),
        score_format=shown.score_format,
    )


@action("read", boards="any")
async def show_keys(context: Context, _: Request) -> KeysAnswer:
    """List the public keys for verifying exported final standings."""
    services = context.services
    ring = ring_name(services.config.ring.name)
    keys = [Signer(secret, ring).public_key for secret in services.peers.secrets.current()]
    return KeysAnswer(
        ring,
        [KeyAnswer(name_of_key(key), key.hex(), not n) for n, key in enumerate(keys)],
    )
