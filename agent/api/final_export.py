"""Export of a final: sends its signed JSON lines, from any row on.

An export sends the rows of one copy, found by its hash, even if the window changes meanwhile. It
reads one chunk at a time, and the next one only when the client has taken this one. So a slow
client costs no memory, and one that takes nothing is disconnected.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping
from functools import partial
from typing import NamedTuple

import msgspec
import structlog
from aiohttp import web

from agent.api.answers import answer_from
from agent.api.call import Call
from agent.api.certificates import certificate_answer
from agent.api.final_lookup import RequestedFinal, read_rows
from agent.api.final_shards import Whole
from agent.api.http.bodies import MSGPACK
from agent.api.http.connections import send
from agent.api.http.route import Route
from agent.api.operations import operation_of, run_in
from agent.boards.final_rows import CHUNK_ROWS, unpack_chunk
from agent.boards.finals import Certificate
from agent.boards.score_encoding import ScoreEncoding
from agent.errors import Malformed, TallyringError, words_of
from agent.finals.export_lines import (
    FORMAT,
    CertificateLine,
    HeaderLine,
    RowLine,
    line_of,
    lines_of_rows,
)
from agent.finals.signing import Signer, name_of_key
from agent.shards import ring_name
from agent.store.finals import chunk_of
from agent.store.snapshot import SqliteSnapshot

JSON_LINES = "application/x-ndjson"
FINAL_ROUTE = "GET", "/v1/boards/{board}/windows/{window}/final"
TAKE_S = 60.0  # within which a client takes a chunk

_log = structlog.get_logger(__name__)


class KeyAnswer(msgspec.Struct):
    """An Ed25519 public key. `key` is its identifier; `signs` marks the current signing key."""

    key: str
    public_key: str
    signs: bool


class KeysAnswer(msgspec.Struct):
    """The public keys derived from this agent's ring secrets, with the signing key first."""

    ring: str
    keys: list[KeyAnswer]


class _Chunk(NamedTuple):
    """What a shard call returns of an export: the header line and one chunk of row lines."""

    header: bytes
    lines: bytes


_chunk = msgspec.msgpack.Decoder(_Chunk).decode
_header_line = msgspec.json.Decoder(HeaderLine).decode
_row_lines = msgspec.json.Decoder(RowLine).decode_lines


def is_export(call: Call) -> bool:
    """Whether the client asks for JSON lines, by `format` or by Accept."""
    asked = call.query["format"]
    if asked not in (None, "json", "jsonl"):
        raise Malformed(f"format: expected json or jsonl, got {asked[:40]!r}")
    return asked == "jsonl" or (
        asked is None and JSON_LINES in call.request.headers.get("Accept", "")
    )


async def export(
    call: Call, requested: RequestedFinal, certificate: Certificate, headers: Mapping[str, str]
) -> web.StreamResponse:
    """Send a final from row `offset` on: the header before row 0, the signature after the last."""
    offset, services = call.query["offset"], call.services
    header = line_of(_header(ring_name(services.config.ring.name), requested, certificate))

    async def read_chunk(number: int) -> bytes:
        erased, final = services.queue.state.erased.closed, (requested.space, certificate)
        read = partial(_lines, final=final, number=number, offset=offset, erased=erased)
        return await read_rows(call, requested, certificate, read)

    numbers = _chunk_numbers(offset, certificate.members)
    if call.origin is not None:
        chunk = _Chunk(header, await read_chunk(numbers[0]) if numbers else b"")
        return call.answer(chunk, headers=headers)
    return await _stream(call, header, (await read_chunk(each) for each in numbers), headers)


async def export_of_shard(call: Call, shard: int) -> web.StreamResponse:
    """Send the export of another shard."""
    operation = await operation_of(call, FINAL_ROUTE, for_client=True)
    operation.query["format"], operation.headers["Accept"] = "jsonl", MSGPACK
    status, headers, body = await run_in(call.services, shard, operation)
    if not body:  # not modified
        return web.Response(status=status, headers=headers)
    first = _chunk(body)
    return await _stream(
        call, first.header, _chunks_of(call, shard, first, call.query["offset"]), headers
    )


def _chunk_numbers(offset: int, rows: int) -> range:
    return range(offset // CHUNK_ROWS, -(-rows // CHUNK_ROWS))


async def _fetch_chunk(call: Call, shard: int, window: str, tag: str, **query: int) -> _Chunk:
    """One chunk of a shard's export; `final_changed` unless its hash is still `tag`."""
    operation = await operation_of(call, FINAL_ROUTE, for_client=False)
    operation.query |= {"format": "jsonl", "limit": None, **query}
    operation.parts["window"], operation.headers["If-Match"] = window, tag
    return _chunk((await run_in(call.services, shard, operation)).body)


async def _chunks_of(call: Call, shard: int, first: _Chunk, offset: int) -> AsyncIterator[bytes]:
    """The lines of a shard's export, starting with a chunk that was read at `offset`."""
    yield first.lines
    head = _header_line(first.header)
    fetch = partial(
        _fetch_chunk,
        call,
        shard,
        head.window,
        head.hash,
        generation=head.generation,
        version=head.version,
    )
    for number in _chunk_numbers(offset, head.members)[1:]:
        yield (await fetch(offset=number * CHUNK_ROWS)).lines


async def _stream(
    call: Call, header: bytes, chunks: AsyncIterator[bytes], headers: Mapping[str, str]
) -> web.StreamResponse:
    """Send and sign an export. Once it has begun, a failure can only abort the connection."""
    offset, head = call.query["offset"], _header_line(header)
    if offset > head.members:
        raise Malformed(f"offset: {offset} exceeds the {head.members} rows of the final standings")
    call.hold(call.services.exports, 1)
    response = web.StreamResponse(headers={**headers, "Content-Type": JSON_LINES})
    signer = Signer(call.services.peers.secrets.current()[0], head.ring)
    try:
        await response.prepare(call.request)
        if call.request.method == "HEAD":
            return response
        if offset == 0:
            await send(response, header + b"\n", TAKE_S)
        async for lines in chunks:
            await send(response, lines, TAKE_S)
        await send(response, line_of(signer.end(header, head.members)) + b"\n", TAKE_S)
        await response.write_eof()
    except (TallyringError, ValueError, TimeoutError, ConnectionError) as error:
        _log.warning("export_aborted", path=call.request.path, error=words_of(error))
        if call.request.transport is not None:
            call.request.transport.abort()
    return response


class RowOrder(NamedTuple):
    """The order of a board's rows, by its encoding of scores."""

    encoding: ScoreEncoding

    def place(self, score: int, reached_ms: int | None, member: str | None) -> tuple[int, int, str]:
        """By what a row is ordered: the least is the best where lower scores are better."""
        tie = self.encoding.composite(0, reached_ms or 0)
        return score, tie, member or ""

    def rank(self, before: tuple[int, int] | None, score: int, number: int) -> int:
        """The rank of row `number`, counted from 0, behind one with this (score, rank)."""
        tied = self.encoding.ties == "shared" and before is not None and before[0] == score
        return before[1] if before is not None and tied else number + 1


async def export_merged(
    call: Call,
    whole: Whole,
    order: RowOrder,
    headers: Mapping[str, str],
) -> web.StreamResponse:
    """Send the final over those of all shards, as `export`."""
    certificate, parts, hashes = whole
    firsts = {
        shard: await _fetch_chunk(
            call, shard, call.path("window"), part.hash, version=part.version, offset=0
        )
        for shard, part in enumerate(parts)
        if part is not None
    }
    header = msgspec.structs.replace(
        _header_line(firsts[min(firsts)].header),
        hash=certificate.hash,
        version=certificate.version,
        members=certificate.members,
        certificate=answer_from(CertificateLine, certificate),
        shards=hashes,
    )

    async def rows_of(shard: int) -> AsyncIterator[RowLine]:
        async for lines in _chunks_of(call, shard, firsts[shard], 0):
            for row in _row_lines(lines):
                yield row

    async def chunks() -> AsyncIterator[bytes]:
        lines: list[bytes] = []
        async for row in _merged_rows({shard: rows_of(shard) for shard in firsts}, order):
            if row.row >= call.query["offset"]:
                lines.append(line_of(row) + b"\n")
            if len(lines) == CHUNK_ROWS:
                yield b"".join(lines)
                lines.clear()
        yield b"".join(lines)

    return await _stream(call, line_of(header), chunks(), headers)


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


@Route("GET", "/v1/ring/keys", "read", boards="any")
async def show_keys(call: Call) -> KeysAnswer:
    """List the public keys for verifying exported final standings."""
    services = call.services
    ring = ring_name(services.config.ring.name)
    keys = [Signer(secret, ring).public_key for secret in services.peers.secrets.current()]
    return KeysAnswer(
        ring,
        [KeyAnswer(name_of_key(key), key.hex(), not n) for n, key in enumerate(keys)],
    )
