"""Export of a final: sends its signed JSON lines, from any row on.

An export sends the rows of one copy, found by its hash, even if the window changes meanwhile. It
reads one chunk at a time, and the next one only when the client has taken this one. So a slow
client costs no memory, and one that takes nothing is disconnected.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, contextmanager
from functools import partial
from typing import NamedTuple

import msgspec
import structlog
from aiohttp import ClientError, web

from agent.api.answers import answer_from
from agent.api.call import Call
from agent.api.certificates import CertificateAnswer, certificate_answer
from agent.api.final_lookup import RequestedFinal, read_rows
from agent.api.http.auth import CALLER
from agent.api.http.connections import send
from agent.api.http.route import Route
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
    response = await _begun(call, certificate.members, headers)
    if call.request.method == "HEAD":
        return response
    ring = ring_name(services.config.ring.name)
    header = line_of(_header(ring, requested, certificate))
    signer = Signer(services.peers.secrets.current()[0], ring)
    with whole_or_aborted(call):
        if offset == 0:
            await send(response, header + b"\n", TAKE_S)
        for number in range(offset // CHUNK_ROWS, -(-certificate.members // CHUNK_ROWS)):
            erased = services.queue.state.erased.closed
            final = (requested.space, certificate)
            read = partial(_lines, final=final, number=number, offset=offset, erased=erased)
            await send(response, await read_rows(call, requested, certificate, read), TAKE_S)
        await send(response, line_of(signer.end(header, certificate.members)) + b"\n", TAKE_S)
        await response.write_eof()
    return response


@contextmanager
def whole_or_aborted(call: Call) -> Iterator[None]:
    """Abort the connection of an export that fails: as its head is sent, nothing else tells it."""
    try:
        yield
    except (TallyringError, ClientError, ValueError, TimeoutError, ConnectionError) as error:
        _log.warning("export_aborted", path=call.request.path, error=words_of(error))
        if call.request.transport is not None:
            call.request.transport.abort()


async def _begun(call: Call, rows: int, headers: Mapping[str, str]) -> web.StreamResponse:
    """Send the head of an export with so many rows; Malformed if its `offset` is beyond them."""
    offset = call.query["offset"]
    if offset > rows:
        raise Malformed(f"offset: {offset} exceeds the {rows} rows of the final standings")
    call.hold(call.services.exports, 1)
    response = web.StreamResponse(headers={**headers, "Content-Type": JSON_LINES})
    await response.prepare(call.request)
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
    certificate: CertificateAnswer,
    parts: Sequence[CertificateAnswer | None],
    order: RowOrder,
    headers: Mapping[str, str],
) -> web.StreamResponse:
    """Send the final over those of all shards, as `export`; None for a shard without."""
    offset, services = call.query["offset"], call.services
    response = await _begun(call, certificate.members, headers)
    if call.request.method == "HEAD":
        return response
    ring = ring_name(services.config.ring.name)
    path = f"{call.request.raw_path.partition('?')[0]}?format=jsonl"
    if call.query["generation"] is not None:
        path += f"&generation={call.query['generation']}"
    with whole_or_aborted(call):
        async with AsyncExitStack() as stack:
            lines: dict[int, AsyncIterator[bytes]] = {}
            for shard, part in enumerate(parts):
                if part is not None:
                    asked = f"{path}&version={part.version}"
                    opened = services.shards.open(
                        shard, "GET", asked, headers={CALLER: "export"}, within_s=None
                    )
                    lines[shard] = aiter((await stack.enter_async_context(opened)).content)
            heads = [
                msgspec.json.decode(await anext(each), type=HeaderLine) for each in lines.values()
            ]
            header = line_of(
                msgspec.structs.replace(
                    heads[0],
                    hash=certificate.hash,
                    version=certificate.version,
                    members=certificate.members,
                    certificate=answer_from(CertificateLine, certificate),
                    shards=[None if part is None else part.hash for part in parts],
                )
            )
            if offset == 0:
                await send(response, header + b"\n", TAKE_S)
            waiting: list[bytes] = []
            async for row in _merged_rows(lines, order):
                if row.row >= offset:
                    waiting.append(line_of(row) + b"\n")
                if len(waiting) == CHUNK_ROWS:
                    await send(response, b"".join(waiting), TAKE_S)
                    waiting.clear()
            signer = Signer(services.peers.secrets.current()[0], ring)
            waiting.append(line_of(signer.end(header, certificate.members)) + b"\n")
            await send(response, b"".join(waiting), TAKE_S)
            await response.write_eof()
    return response


async def _merged_rows(
    lines: Mapping[int, AsyncIterator[bytes]], order: RowOrder
) -> AsyncIterator[RowLine]:
    """The rows of all shards in the board's order, with their ranks there."""
    heads: dict[int, RowLine] = {}

    async def move(shard: int) -> None:
        line = await anext(lines[shard])
        heads.pop(shard, None)
        if not line.startswith(b'{"rows"'):  # the end of this shard's own export
            heads[shard] = msgspec.json.decode(line, type=RowLine)

    def place(shard: int) -> tuple[int, int, str]:
        row = heads[shard]
        return order.place(row.score, row.reached_ms, row.member)

    for shard in lines:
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
