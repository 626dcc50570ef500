"""Finals: routes that show certified standings, and changes that came after them."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain

import msgspec
from aiohttp import web
from msgspec import UNSET, UnsetType

from agent.api.answers import time_text
from agent.api.call import Call
from agent.api.certificates import (
    CertificateAnswer,
    PendingFinal,
    certificate_answer,
    history_of,
    merged_certificate,
    pending_of,
)
from agent.api.final_export import (
    JSON_LINES,
    RowOrder,
    export,
    export_merged,
    is_export,
)
from agent.api.final_lookup import (
    RequestedFinal,
    certificate_of,
    check_held,
    check_match,
    find_final,
    read_rows,
)
from agent.api.http.route import Query, Route
from agent.api.queries import GENERATION, LIMIT, OFFSET, SHARD
from agent.boards.final_rows import CHUNK_ROWS, FinalRow, hash_of_shards, unpack_chunk
from agent.boards.finals import Certificate
from agent.boards.score_encoding import ScoreEncoding
from agent.boards.score_format import INTEGERS, ScoreFormat
from agent.entry import Score, time_ms
from agent.errors import Malformed
from agent.finals.export_lines import name_of_row
from agent.finals.standings import LATE_SHOWN_MAX, Pace
from agent.limits import PAGE_DEFAULT, PAGE_MEMBERS_MAX, TIME_MS_MAX
from agent.replica.state import State
from agent.store.finals import chunk_of, rows_of
from agent.store.snapshot import SqliteSnapshot

ROWS = Query("limit", "integer", "Maximum number of rows; default 100.", None, 1, PAGE_MEMBERS_MAX)
VERSION = Query("version", "integer", "Certified version; defaults to the current one.")
FORMAT = Query("format", "string", "`json`, or `jsonl` to export all rows as signed JSON Lines.")
MATCHES = (
    ("If-Match", "Return 412 unless the final standings have this ETag."),
    ("If-None-Match", "Return 304 if the final standings have this ETag."),
)
FINAL_CODES = ("unknown_board", "unknown_generation", "unknown_window", "not_certified", "busy")
LACKING = ("unknown_board", "unknown_window")  # of a shard that had no member in the window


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


class LateEntry(msgspec.Struct):
    """A member whose live and final scores differ. A missing score is null."""

    member: str
    final_score: Score | None
    live_score: Score | None
    reached_at: str | None


class BannedEntry(msgspec.Struct):
    """A member of the final standings who is currently banned."""

    rank: int
    member: str
    score: Score


class LateAnswer(msgspec.Struct):
    """Changes since certification. `offset` and `limit` apply to both lists.

    late, entries: the count and list of members whose live score differs, sorted by name.
    banned, banned_entries: the count and list of currently banned members, in rank order.
    shown_max: the maximum number of items available in each list.
    """

    board: str
    generation: int
    window: str
    version: int
    hash: str
    late: int
    banned: int
    offset: int
    shown_max: int
    entries: list[LateEntry]
    banned_entries: list[BannedEntry]


async def _merged(call: Call, parts: Sequence[FinalAnswer | None]) -> web.StreamResponse:
    """The final over those of all shards, in the board's order."""
    known = [part for part in parts if part is not None]
    certificates = [part.certificate if part else None for part in parts]
    certificate = merged_certificate(certificates)
    headers = {"ETag": f'"{certificate.hash}"', "Cache-Control": "no-cache"}
    if check_match(call, certificate.hash, certificate.version):
        return web.Response(status=304, headers=headers)
    first, offset = known[0], call.query["offset"]
    encoding = _encoding_of(call, first)
    order = RowOrder(encoding)
    if is_export(call):
        return await export_merged(call, certificate, certificates, order, headers)

    stored = (certificate.score_format or INTEGERS).stored

    def place(row: FinalEntry) -> tuple[int, int, str]:
        at_ms = None if row.reached_at is None else time_ms(row.reached_at, TIME_MS_MAX)
        return order.place(stored(row.score), at_ms, row.member)

    rows = sorted(chain(*(part.entries for part in known)), key=place, reverse=not encoding.low)
    before: tuple[int, int] | None = None
    for at, row in enumerate(rows):
        score = stored(row.score)
        row.rank = order.rank(before, score, at)
        before = score, row.rank
    versions = {each.version for part in known for each in (part.certificate, *part.history)}
    pending = [part.pending for part in known if part.pending is not None]
    if pending:
        pending[0].waits_for = sorted({*chain(*(each.waits_for for each in pending))})
    merged = msgspec.structs.replace(
        first,
        certificate=certificate,
        history=[
            merged_certificate([_at(part, version) if part else None for part in parts])
            for version in sorted(versions - {certificate.version}, reverse=True)
        ],
        pending=pending[0] if pending else None,
        conflict=any(part.conflict for part in known),
        late=sum(part.late for part in known),
        offset=offset,
        total=certificate.members,
        entries=rows[offset : offset + (call.query["limit"] or PAGE_DEFAULT)],
    )
    return call.answer(merged, headers=headers)


def _encoding_of(call: Call, part: FinalAnswer) -> ScoreEncoding:
    """What orders the rows of a final's parts.

    It stands in certificates, but for those from before the ring had shards: then as the board
    orders now.
    """
    if part.certificate.order is not UNSET:
        return ScoreEncoding(*part.certificate.order)
    board = call.services.queue.state.catalog.board(part.board)
    return board.place(board.resolve(part.window, call.services.board_now_ms())).encoding


def _at(part: FinalAnswer, version: int) -> CertificateAnswer | None:
    """The newest version of a shard's final that is not above another one."""
    known = [each for each in (part.certificate, *part.history) if each.version <= version]
    return max(known, key=lambda each: each.version, default=None)


@Route(
    "GET",
    "/v1/boards/{board}/windows/{window}/final",
    "read",
    answer=FinalAnswer,
    query=(OFFSET, ROWS, GENERATION, VERSION, FORMAT, SHARD),
    merge=_merged,
    lacking=LACKING,
    codes=(*FINAL_CODES, "final_changed"),
    streamed=JSON_LINES,
    headers=MATCHES,
    statuses=(200, 304),
)
async def show_final(call: Call) -> web.StreamResponse:
    """Get a page of a window's final standings, or export them as signed JSON Lines."""
    exports = is_export(call)
    requested = await find_final(call)
    certificate = certificate_of(call, requested)
    known = check_match(call, certificate.hash.hex(), certificate.version)
    headers = {"ETag": f'"{certificate.hash.hex()}"', "Cache-Control": "no-cache"}
    if known:
        return web.Response(status=304, headers=headers)
    check_held(requested, certificate)
    if exports:
        if call.query["limit"] is not None:
            raise Malformed(
                "limit: cannot be combined with format=jsonl",
                hint="an export always contains all rows",
            )
        return await export(call, requested, certificate, headers)
    return call.answer(await _page(call, requested, certificate), headers=headers)


async def _page(call: Call, requested: RequestedFinal, certificate: Certificate) -> FinalAnswer:
    offset = call.query["offset"]
    limit = call.query["limit"] or PAGE_DEFAULT
    services = call.services
    state = services.queue.state
    rows = await read_rows(
        call,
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


def _merged_late(call: Call, parts: Sequence[LateAnswer | None]) -> LateAnswer:
    """What came after the finals of all shards; the rank of a banned member is that in its own."""
    known = [part for part in parts if part is not None]
    offset, end = call.query["offset"], call.query["offset"] + call.query["limit"]
    entries = sorted(chain(*(part.entries for part in known)), key=lambda entry: entry.member)
    banned = sorted(chain(*(part.banned_entries for part in known)), key=lambda entry: entry.rank)
    hashes = [bytes.fromhex(part.hash) if part else None for part in parts]
    return msgspec.structs.replace(
        known[0],
        version=max(part.version for part in known),
        hash=hash_of_shards(hashes).hex(),
        late=sum(part.late for part in known),
        banned=sum(part.banned for part in known),
        offset=offset,
        entries=entries[offset:end],
        banned_entries=banned[offset:end],
    )


@Route(
    "GET",
    "/v1/boards/{board}/windows/{window}/late",
    "read",
    query=(OFFSET, LIMIT, GENERATION, SHARD),
    merge=_merged_late,
    lacking=LACKING,
    codes=FINAL_CODES,
)
async def show_late(call: Call) -> LateAnswer:
    """List score changes and bans since a window was certified."""
    requested = await find_final(call)
    certificate = certificate_of(call, requested)
    check_held(requested, certificate)
    services, board = call.services, requested.board.name
    state = services.queue.state
    hidden = frozenset(state.bans.hidden(board))
    count, banned = 0, list[BannedEntry]()
    if hidden:
        count, banned = await read_rows(
            call,
            requested,
            certificate,
            lambda snapshot: _banned(snapshot, requested.space, certificate, hidden),
        )
    late = services.certifier.late_of(requested.space)
    offset, limit = call.query["offset"], call.query["limit"]
    end = offset + limit
    return LateAnswer(
        board=board,
        generation=requested.generation,
        window=requested.window,
        version=certificate.version,
        hash=certificate.hash.hex(),
        late=late.members,
        banned=count,
        offset=offset,
        shown_max=LATE_SHOWN_MAX,
        entries=[
            LateEntry(
                member=member.member.decode(errors="replace"),
                final_score=certificate.score_format.show_optional(member.final_score),
                live_score=certificate.score_format.show_optional(member.live_score),
                reached_at=time_text(member.reached_ms),
            )
            for member in late.shown[offset:end]
            if not state.erased.closed(member.member)
        ],
        banned_entries=banned[offset:end],
    )


def _banned(
    snapshot: SqliteSnapshot, space: bytes, certificate: Certificate, hidden: frozenset[bytes]
) -> tuple[int, list[BannedEntry]]:
    """How many members of a final are banned now, and the first of them."""
    count, banned, pace = 0, list[BannedEntry](), Pace()
    for number, row in enumerate(rows_of(snapshot, space, certificate.hash), 1):
        if row.member is not None and row.member in hidden:
            count += 1
            if len(banned) < LATE_SHOWN_MAX:
                name = row.member.decode(errors="replace")
                banned.append(BannedEntry(row.rank, name, certificate.score_format.show(row.score)))
        if number % CHUNK_ROWS == 0:
            pace()
    return count, banned
