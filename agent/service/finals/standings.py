"""The action that reads a page of a window's certified final standings."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from itertools import chain

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.final_rows import CHUNK_ROWS, FinalRow, unpack_chunk
from agent.boards.finals import Certificate
from agent.boards.score_format import INTEGERS, ScoreFormat
from agent.entry import Score, time_ms
from agent.finals.export_lines import name_of_row
from agent.limits import PAGE_DEFAULT, TIME_MS_MAX
from agent.replica.state import State
from agent.service.answers import time_text
from agent.service.dispatch import Context, Coordinated, action, from_first_row, run_in
from agent.service.finals.certificates import (
    CertificateAnswer,
    PendingFinal,
    certificate_answer,
    history_of,
    pending_of,
)
from agent.service.finals.lookup import (
    RequestedFinal,
    VersionRequest,
    find_version,
    read_rows,
)
from agent.service.finals.merging import MergedFinal, find_merged
from agent.service.finals.shards import (
    whole_versions,
)
from agent.service.services import Services
from agent.store.finals import chunk_of
from agent.store.snapshot import SqliteSnapshot


class FinalEntry(msgspec.Struct):
    """One row of the final standings.

    member: null if the member was erased, in which case `member_digest` is present.
    banned: present and true if the member is currently banned. The certified row does not change.
    """

    rank: int
    member: str | None
    score: Score
    reached_at: str | None
    banned: bool | UnsetType = UNSET
    member_digest: str | UnsetType = UNSET


class FinalAnswer(msgspec.Struct):
    """A page of a window's certified final standings, in rank order.

    certificate: the version returned.
    history: the other certified versions, newest first.
    pending: the version being certified to replace it, or null.
    conflict: the newest version has differing certificates, or lacks the entries of an agent that
        was omitted without an override.
    late: the number of members whose live score differs from the current final standings.
    total: the number of rows.
    """

    board: str
    generation: int
    window: str
    certificate: CertificateAnswer
    history: list[CertificateAnswer]
    pending: PendingFinal | None
    conflict: bool
    late: int
    offset: int
    total: int
    entries: list[FinalEntry]


class ShowFinal(VersionRequest):
    """A page of final standings."""

    offset: int = 0
    limit: int | None = None


class FinalPage(msgspec.Struct):
    """The hash of the final standings, and the page unless the caller has it cached."""

    hash: str
    page: FinalAnswer | None = None


async def _merge_shards(context: Context, request: ShowFinal) -> FinalPage:
    """Read a page over all shards, in the order that was frozen."""
    tag, merged = await find_merged(context.services, request)
    if merged is None:
        return FinalPage(tag)
    leading = from_first_row(request)

    async def page_of(shard: int, part: CertificateAnswer) -> FinalAnswer:
        pinned = msgspec.structs.replace(
            leading,
            generation=merged.generation,
            version=part.version,
            expected=frozenset({part.hash}),
            cached=frozenset(),
        )
        result: FinalPage = await run_in(context, shard, show_final, pinned)
        assert result.page is not None, "nothing is cached"
        return result.page

    pages = await asyncio.gather(
        *(page_of(shard, part) for shard, part in enumerate(merged.whole.parts) if part)
    )
    return FinalPage(tag, _merge_pages(request, merged, pages))


def _merge_pages(
    request: ShowFinal, final: MergedFinal, pages: Sequence[FinalAnswer]
) -> FinalAnswer:
    shards, order, certificate = final.shards, final.order, final.whole.certificate
    offset = request.offset
    stored = (certificate.score_format or INTEGERS).stored

    def place(row: FinalEntry) -> tuple[int, int, str]:
        at_ms = None if row.reached_at is None else time_ms(row.reached_at, TIME_MS_MAX)
        return order.place(stored(row.score), at_ms, row.member)

    rows = sorted(
        chain(*(part.entries for part in pages)), key=place, reverse=not order.encoding.low
    )
    before: tuple[int, int] | None = None
    for at, row in enumerate(rows):
        score = stored(row.score)
        row.rank = order.rank(before, score, at)
        before = score, row.rank
    pending = [each.pending for each in shards if each.pending is not None]
    if pending:
        pending[0].waits_for = sorted({*chain(*(each.waits_for for each in pending))})
    return msgspec.structs.replace(
        pages[0],
        certificate=certificate,
        history=[
            each.certificate
            for version, each in whole_versions(shards).items()
            if version != certificate.version
        ],
        pending=pending[0] if pending else None,
        conflict=final.has_conflict or any(part.conflict for part in pages),
        late=sum(part.late for part in pages),
        offset=offset,
        total=certificate.members,
        entries=rows[offset : offset + (request.limit or PAGE_DEFAULT)],
    )


@action("read", placement=Coordinated(_merge_shards))
async def show_final(context: Context, request: ShowFinal) -> FinalPage:
    """Get a page of a window's final standings, or export them as signed JSON Lines."""
    tag, copy = await find_version(context.services, request)
    return FinalPage(tag, None if copy is None else await _page(context.services, request, *copy))


async def _page(
    services: Services, request: ShowFinal, requested: RequestedFinal, certificate: Certificate
) -> FinalAnswer:
    offset = request.offset
    limit = request.limit or PAGE_DEFAULT
    state = services.queue.state
    rows = await read_rows(
        services,
        requested,
        certificate,
        lambda snapshot: _rows(snapshot, requested.space, certificate, offset, limit),
    )
    late = services.certifier.late_of(requested.space)
    return FinalAnswer(
        board=requested.board.name,
        generation=requested.generation,
        window=requested.window,
        certificate=certificate_answer(requested.final, certificate),
        history=history_of(requested.final, certificate),
        pending=pending_of(state, requested.space, requested.final),
        conflict=requested.final.conflict,
        late=late.members,
        offset=offset,
        total=certificate.members,
        entries=[
            _entry(state, requested.board.name, row, certificate.score_format) for row in rows
        ],
    )


def _rows(
    snapshot: SqliteSnapshot, space: bytes, certificate: Certificate, offset: int, limit: int
) -> list[FinalRow]:
    rows: list[FinalRow] = []
    last = min(offset + limit, certificate.members)
    for number in range(offset // CHUNK_ROWS, -(-last // CHUNK_ROWS)):
        chunk = chunk_of(snapshot, space, certificate.hash, number)
        if chunk is None:
            break
        begin = number * CHUNK_ROWS
        rows += unpack_chunk(chunk)[max(0, offset - begin) : last - begin]
    return rows


def _entry(state: State, board: str, row: FinalRow, score_format: ScoreFormat) -> FinalEntry:
    if row.member is not None and state.erased.closed(row.member):
        row = row.erased()  # the file follows in a moment
    name = name_of_row(row)
    entry = FinalEntry(
        rank=row.rank,
        member=name,
        score=score_format.show(row.score),
        reached_at=time_text(row.reached_ms),
    )
    if row.member is not None and state.bans.hides(row.member, board):
        entry.banned = True
    if name is None:
        entry.member_digest = row.member_digest.hex()
    return entry
