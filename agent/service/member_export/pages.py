"""The action that exports a member's data. It runs the searches in turn, a page per request."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import NamedTuple
from zlib import crc32

import msgspec

from agent.crdt.cell import Key
from agent.cursors import decode_cursor, encode_cursor
from agent.entry import name_bytes
from agent.errors import Malformed
from agent.region.consistency import Freshness, least_fresh
from agent.region.overload import Reads
from agent.region.shard_client import ShardCall
from agent.scheduling.pace import Pace
from agent.service.dispatch import Context, Request, action
from agent.service.member_export.cells import CellsSearch
from agent.service.member_export.document import MemberData, MemberExport, Unsearched
from agent.service.member_export.final_rows import FinalRowsSearch
from agent.service.member_export.mentions import MentionsSearch
from agent.service.member_export.search import START, Search
from agent.service.paging import check_open
from agent.service.services import Services

PAGE_S = 3.0  # after which a page starts no further call to a shard
CALL_S = 1.0  # after which a call starts no further step
PAGE_ROWS = 1_000  # likewise for both, because the event loop encodes the rows

SEARCHES: dict[str, Callable[[Services, bytes], Search]] = {
    "cells": CellsSearch,
    "final_rows": FinalRowsSearch,
    "mentions": MentionsSearch,
}
COPIES = (
    Unsearched(
        "archive",
        "if agents archive results, 'tallyring archive find BOARD MEMBER --from TIME' lists them",
    ),
    Unsearched("backups", "backups have earlier states of this data until they expire"),
)
YESTERDAY = Unsearched(
    "yesterday",
    "windows with keep_yesterday have a copy of the ranks at the start of the day;"
    " read it with compare=yesterday",
)
UNSCANNED = (
    Unsearched("likes", "the scan for the member's likes was skipped"),
    Unsearched("trends", "the scan of `trend` boards was skipped"),
)


class ExportMember(Request):
    """A page of a member's export. Without `scan`, likes and trends are not searched."""

    member: str
    scan: bool = True
    cursor: str | None = None


class _Stage(NamedTuple):
    """One of the SEARCHES in one shard."""

    search: str
    shard: int


class _Cursor(NamedTuple):
    """plan_id: a checksum of the member and the stages. stage: an index into those."""

    plan_id: int
    stage: int
    after: Key


class _Call(NamedTuple):
    member: bytes
    search: str
    after: Key


class _Findings(NamedTuple):
    data: MemberData
    following: Key | None
    fresh: Freshness


SEARCH = ShardCall("member_export.search", _Call, _Findings)


@action("admin", load=Reads.FRIENDS)
async def export_member(context: Context, request: ExportMember) -> MemberExport:
    """Export everything that this region stores about a member.

    Repeat the request with `cursor` until `next` is null. It fails with `busy` if a shard does not
    respond. An item with the same name is not included.
    """
    services, member = context.services, name_bytes(request.member)
    stages = _stages(services, request)
    plan_id, stage, after = _start(request.cursor, crc32(msgspec.msgpack.encode((member, stages))))
    if stage >= len(stages):
        raise _invalid_cursor()
    data, freshness = MemberData(), list[Freshness]()
    deadline_s = time.monotonic() + PAGE_S
    while stage < len(stages):
        search, shard = stages[stage]
        findings = await SEARCH.run_in(services, shard, _Call(member, search, after))
        data.extend(findings.data)
        freshness.append(findings.fresh)
        after = findings.following or START
        if findings.following is None:
            stage += 1
        if data.count_rows() >= PAGE_ROWS or time.monotonic() >= deadline_s:
            break
    if request.cursor is None:
        data.not_searched += _not_searched(services, request)
    cursor = encode_cursor(_Cursor(plan_id, stage, after))
    return MemberExport(
        member=request.member,
        **msgspec.structs.asdict(data),
        **least_fresh(freshness)._asdict(),
        next=cursor if stage < len(stages) else None,
    )


def _stages(services: Services, request: ExportMember) -> list[_Stage]:
    stages = [_Stage("cells", services.shards.of(request.member)), _Stage("final_rows", 0)]
    if request.scan:
        stages += [_Stage("mentions", shard) for shard in range(services.shards.count)]
    return stages


def _start(text: str | None, plan_id: int) -> _Cursor:
    if text is None:
        return _Cursor(plan_id, 0, START)
    cursor = decode_cursor(text, _Cursor)
    if cursor.plan_id != plan_id or cursor.stage < 0:
        raise _invalid_cursor()
    return cursor


def _invalid_cursor() -> Malformed:
    text = "is not the `next` of a request with the same member, `scan` and shard count"
    return Malformed(text, field="cursor", hint="omit it to start again")


def _not_searched(services: Services, request: ExportMember) -> list[Unsearched]:
    places = [*COPIES]
    definitions = filter(None, (board.definition for board in services.state.catalog))
    if any(window.keep_yesterday for each in definitions for window in each.windows):
        places.append(YESTERDAY)
    if not request.scan:
        places += UNSCANNED
    return places


@SEARCH
async def _search(services: Services, call: _Call) -> _Findings:
    """Continue one search for at least a step, with rests for other requests."""
    fresh = services.freshness.of(services.queue.state)
    search, data = SEARCHES[call.search](services, call.member), MemberData()
    following = await search.step(call.after, data)
    # The first step also lists the spaces, so it must not use up the time of the others.
    pace, deadline_s = Pace(), time.monotonic() + CALL_S
    while following is not None and data.count_rows() < PAGE_ROWS and time.monotonic() < deadline_s:
        await pace.rest()
        following = await search.step(following, data)
    check_open(services.queue.state, call.member)  # last, as an erasure may have begun meanwhile
    return _Findings(data, following, fresh)
