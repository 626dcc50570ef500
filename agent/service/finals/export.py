"""Actions that export final standings as signed JSON Lines, and list the verification keys.

An export has the rows of one copy, found by its hash, even if the window changes meanwhile. It
reads the next chunk only when the caller has consumed the previous one, so a slow caller costs no
memory.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import NamedTuple

import msgspec
from msgspec import UNSET

from agent.boards.finals.protocol import Certificate
from agent.boards.finals.rows import CHUNK_ROWS, FinalHash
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
from agent.service.finals.list_reads import read_list
from agent.service.finals.lookup import RequestedFinal, VersionRequest, find_version, is_cached
from agent.service.finals.names import SEPARATOR
from agent.service.tokens import Token
from agent.shards import ring_name
from agent.store.lists.list_file import ListReader, Summary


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
    """The header line of an export, and one chunk of its rows; both empty if cached."""

    hash: str
    header: bytes = b""
    lines: bytes = b""


_header_line = msgspec.json.Decoder(HeaderLine).decode


@action("read", placement="receiver")
async def export_final(context: Context, request: ExportFinal) -> Export:
    """Export a window's final standings."""
    for field in ("limit", "group"):
        if getattr(request, field) is not None:
            raise Malformed(
                f"{field}: cannot be combined with format=jsonl",
                hint="an export always contains all rows",
            )
    first = await run_in(context, 0, read_export_chunk, request)
    if not first.header:
        return Export(first.hash)
    head, offset = _header_line(first.header), request.offset
    if offset > head.members:
        raise Malformed(f"offset: {offset} exceeds the {head.members} rows of the final standings")
    signer = Signer(context.services.peers.secrets.current()[0], head.ring)

    async def lines() -> AsyncIterator[bytes]:
        if offset == 0:
            yield first.header + b"\n"
        yield first.lines
        for start in range(_chunk_end(offset), head.members, CHUNK_ROWS):
            pinned = ExportFinal(
                board=head.board,
                window=head.window + "".join(request.window.partition(SEPARATOR)[1:]),
                generation=head.generation,
                version=head.version,
                expected=frozenset({head.hash}),
                offset=start,
            )
            yield (await run_in(context, 0, read_export_chunk, pinned)).lines
        yield line_of(signer.end(first.header, head.members)) + b"\n"

    return Export(first.hash, lines())


def _chunk_end(row: int) -> int:
    return (row // CHUNK_ROWS + 1) * CHUNK_ROWS


@action("read", placement="policy")
async def read_export_chunk(context: Context, request: ExportFinal) -> ExportChunk:
    """Read the chunk of an export that begins at `offset`."""
    services = context.services
    requested, certificate = await find_version(services, request)
    hash_, ring = certificate.hash.hex(), ring_name(services.config.ring.name)
    # A cached export may hold a name that has been erased since.
    if is_cached(request, hash_) and not len(services.queue.state.erased):
        return ExportChunk(hash_)

    def read(reader: ListReader) -> ExportChunk:
        header = _header(context.caller, ring, requested, certificate, reader.summary)
        if request.shard:
            header = _without_rows(header, request.shard)
        numbers = range(header.members)[request.offset : _chunk_end(request.offset)]
        lines = (line_of(_row_line(reader, number, certificate)) + b"\n" for number in numbers)
        return ExportChunk(hash_, line_of(header), b"".join(lines))

    return await read_list(services, requested, certificate, read)


def _row_line(reader: ListReader, number: int, certificate: Certificate) -> RowLine:
    row, (rewards, parts, _) = reader.row(number), reader.summary.header
    band = UNSET if rewards is None else rewards.band(row, certificate.members)
    places = reader.places(row, rewards) if rewards is not None and rewards.groups else UNSET
    line = line_of_row(row, number, certificate.score_format, band, places)
    if not parts:
        return line
    shard, rank, is_uncertain = row.part or (0, row.rank, False)
    return msgspec.structs.replace(
        line, shard=shard, shard_rank=rank, rank_uncertain=is_uncertain or UNSET
    )


def _header(
    caller: Token, ring: str, requested: RequestedFinal, certificate: Certificate, summary: Summary
) -> HeaderLine:
    shown = certificate_answer(requested.final, certificate, caller)
    rewards, parts, _ = summary.header
    rewards_differ = any(part.rewards != rewards for part in parts)
    return HeaderLine(
        format=FORMAT,
        ring=ring,
        board=requested.board.name,
        generation=requested.generation,
        window=requested.window.partition(SEPARATOR)[0],  # verifiers compare it with the space
        space=requested.space.hex(),
        version=certificate.version,
        hash=shown.hash,
        members=certificate.members,
        certificate=answer_from(CertificateLine, shown),
        shards=[None if each is None else each.hex() for each in summary.hashes] or UNSET,
        score_format=shown.score_format,
        rewards=rewards or UNSET,
        shard_rewards=[part.rewards for part in parts] if rewards_differ else UNSET,
    )


def _without_rows(header: HeaderLine, shard: int) -> HeaderLine:
    """The header for a shard other than 0, which must verify although it has no rows."""
    hash_ = FinalHash(bytes.fromhex(header.space), header.rewards or None).digest().hex()
    return msgspec.structs.replace(
        header, hash=hash_, members=0, shards=UNSET, shard_rewards=UNSET, shard=shard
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
