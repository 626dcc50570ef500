"""Actions that export final standings as signed JSON Lines, and list the verification keys.

An export has the rows of one copy, found by its hash, even if the window changes meanwhile. It
reads the next chunk only when the caller has consumed the previous one, so a slow caller costs no
memory.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping
from contextlib import aclosing
from functools import partial
from typing import NamedTuple

import msgspec

from agent.boards.final_rows import CHUNK_ROWS, unpack_chunk
from agent.boards.finals import Certificate
from agent.errors import Malformed
from agent.finals.export_lines import (
    FORMAT,
    CertificateLine,
    HeaderLine,
    RowLine,
    line_of,
    lines_of_rows,
)
from agent.finals.signing import Signer, name_of_key
from agent.service.answers import answer_from
from agent.service.dispatch import Context, Request, action, run_in
from agent.service.finals.certificates import certificate_answer
from agent.service.finals.lookup import RequestedFinal, VersionRequest, find_version, read_rows
from agent.service.finals.merging import RowOrder, find_merged
from agent.service.services import Services
from agent.shards import ring_name
from agent.store.finals import chunk_of
from agent.store.snapshot import SqliteSnapshot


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
    """An export from row `offset` on. It always runs to the last row, so `limit` must be unset."""

    offset: int = 0
    limit: int | None = None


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
    return _signed(services, *_read_copy(services, request, *copy), request.offset)


@action("read")
async def read_export_chunk(context: Context, request: ExportFinal) -> ExportChunk:
    """Read the chunk of this shard's export that begins at `offset`."""
    tag, copy = await find_version(context.services, request)
    if copy is None:
        return ExportChunk(tag)
    header, chunks = _read_copy(context.services, request, *copy)
    async with aclosing(chunks):
        return ExportChunk(tag, header, await anext(chunks, b""))


def _read_copy(
    services: Services, request: ExportFinal, requested: RequestedFinal, certificate: Certificate
) -> tuple[bytes, AsyncGenerator[bytes, None]]:
    """Return the header line of this shard's copy, and its row lines in chunks."""
    if request.limit is not None:
        raise Malformed(
            "limit: cannot be combined with format=jsonl", hint="an export always contains all rows"
        )

    async def chunks() -> AsyncGenerator[bytes, None]:
        for number in _chunk_numbers(request.offset, certificate.members):
            erased, final = services.queue.state.erased.closed, (requested.space, certificate)
            read = partial(_lines, final=final, number=number, offset=request.offset, erased=erased)
            yield await read_rows(services, requested, certificate, read)

    return line_of(_header(ring_name(services.config.ring.name), requested, certificate)), chunks()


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
    (certificate, parts, hashes), order = merged.whole, merged.order
    firsts: dict[int, ExportChunk] = {}
    for shard, part in enumerate(parts):
        if part is not None:
            pinned = ExportFinal(
                board=request.board,
                window=request.window,
                generation=merged.generation,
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
    )

    async def rows_of(shard: int) -> AsyncIterator[RowLine]:
        async for lines in _chunks_of(context, shard, firsts[shard], 0):
            for row in _row_lines(lines):
                yield row

    async def chunks() -> AsyncIterator[bytes]:
        lines: list[bytes] = []
        async for row in _merged_rows({shard: rows_of(shard) for shard in firsts}, order):
            if row.row >= request.offset:
                lines.append(line_of(row) + b"\n")
            if len(lines) == CHUNK_ROWS:
                yield b"".join(lines)
                lines.clear()
        yield b"".join(lines)

    return _signed(context.services, line_of(header), chunks(), request.offset)


async def _merged_rows(
    rows: Mapping[int, AsyncIterator[RowLine]], order: RowOrder
) -> AsyncIterator[RowLine]:
    """The rows of all shards in the board's order, with their ranks there."""
    heads: dict[int, RowLine] = {}

    async def move(shard: int) -> None:
        heads.pop(shard, None)
        if (row := await anext(rows[shard], None)) is not None:
            heads[shard] = row

    def place(shard: int) -> tuple[int, int, str]:
        row = heads[shard]
        return order.place(row.score, row.reached_ms, row.member)

    for shard in rows:
        await move(shard)
    best, before, number = min if order.encoding.low else max, None, 0
    while heads:
        shard = best(heads, key=place)
        row = heads[shard]
        rank = order.rank(before, row.score, number)
        yield msgspec.structs.replace(row, row=number, rank=rank, shard=shard, shard_rank=row.rank)
        before, number = (row.score, rank), number + 1
        await move(shard)


def _lines(
    snapshot: SqliteSnapshot,
    final: tuple[bytes, Certificate],
    number: int,
    offset: int,
    erased: Callable[[bytes], bool],
) -> bytes:
    """The lines of one chunk of a copy (its space and certificate), from row `offset` on."""
    space, certificate = final
    chunk = chunk_of(snapshot, space, certificate.hash, number)
    if chunk is None:
        raise ValueError(f"chunk {number} of the final standings is no longer stored on this agent")
    first = max(offset, number * CHUNK_ROWS)
    rows = unpack_chunk(chunk)[first - number * CHUNK_ROWS :]
    shown = (row.erased() if row.member is not None and erased(row.member) else row for row in rows)
    return lines_of_rows(shown, first, certificate.score_format)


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
