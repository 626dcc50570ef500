"""Finals: routes that show certified standings, and changes that came after them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from itertools import chain
from typing import TypeVar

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
    pending_of,
)
from agent.api.final_export import (
    FINAL_ROUTE,
    JSON_LINES,
    RowOrder,
    export,
    export_merged,
    is_export,
)
from agent.api.final_lookup import (
    FinalName,
    RequestedFinal,
    certificate_of,
    check_held,
    check_match,
    find_final,
    name_of_final,
    read_rows,
)
from agent.api.final_shards import (
    Whole,
    finals_of_shards,
    gained_region,
    whole_final,
    whole_versions,
)
from agent.api.http.route import Query, Route
from agent.api.operations import operation_of, run_in
from agent.api.queries import GENERATION, LIMIT, OFFSET, SHARD
from agent.boards.definition import shape_of
from agent.boards.final_rows import CHUNK_ROWS, FinalRow, unpack_chunk
from agent.boards.finals import Certificate
from agent.boards.score_encoding import ScoreEncoding
from agent.boards.score_format import INTEGERS, ScoreFormat
from agent.crdt.space import decode_space
from agent.entry import Score, time_ms
from agent.errors import Malformed, NotFound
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
LATE_ROUTE = "GET", "/v1/boards/{board}/windows/{window}/late"

Page = TypeVar("Page")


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


def _spans_shards(call: Call) -> bool:
    """Whether the request is for the merged standings of several shards."""
    return call.services.shards.count > 1 and call.origin is None and call.query["shard"] is None


def _pin_generation(call: Call) -> FinalName:
    """Make the request's generation explicit, so that a concurrent reset cannot change it."""
    name = name_of_final(call)
    call.query = {**call.query, "generation": name.generation}
    return name


async def _pages_of(
    call: Call, route: tuple[str, str], kind: type[Page], whole: Whole
) -> list[Page]:
    """Each certified shard's page, from its first row to the last one requested."""
    end = call.query["offset"] + (call.query["limit"] or PAGE_DEFAULT)
    if end > PAGE_MEMBERS_MAX:
        raise Malformed(
            f"offset: offset + limit is {end}; the maximum is {PAGE_MEMBERS_MAX}",
            hint="to page further on a sharded ring, query each `shard` separately",
        )

    async def page_of(shard: int, part: CertificateAnswer) -> Page:
        operation = await operation_of(call, route, for_client=False)
        operation.query |= {"offset": 0, "limit": end}
        if route == FINAL_ROUTE:
            operation.query |= {"version": part.version, "format": "json"}
            operation.headers["If-Match"] = part.hash
        outcome = await run_in(call.services, shard, operation)
        return msgspec.msgpack.decode(outcome.body, type=kind)

    return await asyncio.gather(
        *(page_of(shard, part) for shard, part in enumerate(whole.parts) if part)
    )


async def _merged(call: Call) -> web.StreamResponse:
    """The final over those of all shards, in the order that was frozen."""
    name = _pin_generation(call)
    (shards,) = await finals_of_shards(call.services, [name])
    whole = whole_final(name, shards, call.query["version"])
    certificate = whole.certificate
    headers = {"ETag": f'"{certificate.hash}"', "Cache-Control": "no-cache"}
    if check_match(call, certificate.hash, certificate.version):
        return web.Response(status=304, headers=headers)
    space = next(each.space for each in shards if each.certificates)
    orders = {part.order for part in whole.parts if part and part.members and part.order}
    shards_conflict = len(orders) > 1 or gained_region(shards, whole)
    if shards_conflict and call.query["version"] is None:
        call.services.certifier.report_shard_conflict(space)
    encoding = _encoding_of(call, whole, space)
    order = RowOrder(encoding)
    if is_export(call):
        return await export_merged(call, whole, order, headers)
    known = await _pages_of(call, FINAL_ROUTE, FinalAnswer, whole)
    first, offset = known[0], call.query["offset"]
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
    pending = [each.pending for each in shards if each.pending is not None]
    if pending:
        pending[0].waits_for = sorted({*chain(*(each.waits_for for each in pending))})
    merged = msgspec.structs.replace(
        first,
        certificate=certificate,
        history=[
            each.certificate
            for version, each in whole_versions(shards).items()
            if version != certificate.version
        ],
        pending=pending[0] if pending else None,
        conflict=shards_conflict or any(part.conflict for part in known),
        late=sum(part.late for part in known),
        offset=offset,
        total=certificate.members,
        entries=rows[offset : offset + (call.query["limit"] or PAGE_DEFAULT)],
    )
    return call.answer(merged, headers=headers)


def _encoding_of(call: Call, whole: Whole, space: bytes) -> ScoreEncoding:
    """The order of the rows: from a certificate, or else from a definition of the same shape."""
    for part in whole.parts:
        if part is not None and part.order is not UNSET:
            return ScoreEncoding(*part.order)
    decoded = decode_space(space)
    assert decoded is not None
    board = call.services.queue.state.catalog.board(decoded.board)
    placed = board.place(board.resolve(decoded.window, call.services.board_now_ms()))
    if shape_of(placed.definition, placed.counted.series) != decoded.shape:
        raise NotFound(
            "not_certified",
            f"the order of {decoded.window} was not recorded, and the board has changed since",
            hint="query each `shard` separately",
        )
    return placed.encoding


@Route(
    "GET",
    "/v1/boards/{board}/windows/{window}/final",
    "read",
    answer=FinalAnswer,
    query=(OFFSET, ROWS, GENERATION, VERSION, FORMAT, SHARD),
    codes=(*FINAL_CODES, "final_changed"),
    streamed=JSON_LINES,
    headers=MATCHES,
    statuses=(200, 304),
)
async def show_final(call: Call) -> web.StreamResponse:
    """Get a page of a window's final standings, or export them as signed JSON Lines."""
    exports = is_export(call)
    if _spans_shards(call):
        return await _merged(call)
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


async def _merged_late(call: Call) -> LateAnswer:
    """What came after the finals of all shards; the rank of a banned member is that in its own."""
    name = _pin_generation(call)
    (shards,) = await finals_of_shards(call.services, [name])
    whole = whole_final(name, shards, None)
    known = await _pages_of(call, LATE_ROUTE, LateAnswer, whole)
    if [part.hash for part in known] != [part.hash for part in whole.parts if part]:
        raise NotFound(
            "not_certified",
            f"a new version of {name.window} is certified in only some shards",
            hint="retry when it is certified in all shards",
        )
    offset, end = call.query["offset"], call.query["offset"] + call.query["limit"]
    entries = sorted(chain(*(part.entries for part in known)), key=lambda entry: entry.member)
    banned = sorted(chain(*(part.banned_entries for part in known)), key=lambda entry: entry.rank)
    return msgspec.structs.replace(
        known[0],
        version=whole.certificate.version,
        hash=whole.certificate.hash,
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
    codes=FINAL_CODES,
)
async def show_late(call: Call) -> LateAnswer:
    """List score changes and bans since a window was certified."""
    if _spans_shards(call):
        return await _merged_late(call)
    requested = await find_final(call)
    certificate = certificate_of(call, requested)
    check_held(requested, certificate)
    services, board = call.services, requested.board.name
    state = services.queue.state
    hides = partial(state.bans.hides, board=board)
    count, banned = 0, list[BannedEntry]()
    if state.bans.hidden_sum(board):
        count, banned = await read_rows(
            call,
            requested,
            certificate,
            lambda snapshot: _banned(snapshot, requested.space, certificate, hides),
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
    snapshot: SqliteSnapshot, space: bytes, certificate: Certificate, hides: Callable[[bytes], bool]
) -> tuple[int, list[BannedEntry]]:
    """How many members of a final are banned now, and the first of them."""
    count, banned, pace = 0, list[BannedEntry](), Pace()
    for number, row in enumerate(rows_of(snapshot, space, certificate.hash), 1):
        if row.member is not None and hides(row.member):
            count += 1
            if len(banned) < LATE_SHOWN_MAX:
                name = row.member.decode(errors="replace")
                banned.append(BannedEntry(row.rank, name, certificate.score_format.show(row.score)))
        if number % CHUNK_ROWS == 0:
            pace()
    return count, banned
