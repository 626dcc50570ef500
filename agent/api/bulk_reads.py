"""Bulk reads: several ranks, tops or members of any boards in one request."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Annotated, Any

import msgspec

from agent.api.answers import RankedEntry, WindowAnswer, about
from agent.api.call import Call
from agent.api.http.problem import problem_of
from agent.api.http.route import Route
from agent.api.queries import AFTER, MAX_LAG, RANK_CODES, WINDOW
from agent.api.ranks import completed, member_answer, member_answers, page_answer
from agent.api.waiting import placed_after, wait_stored
from agent.boards.catalog import BoardWindow
from agent.entry import Name, Numbers, Whole, name_bytes
from agent.errors import Refused
from agent.limits import AMONG_BYTES_MAX, NEIGHBORS_MAX
from agent.ranks.reads import AMONG_MAX
from agent.region.consistency import freshness_of
from agent.region.overload import Reads
from agent.region.waiting import deadline

READS_MAX = 100
TOP_MAX = 100  # members of one page


class AmongAnswer(WindowAnswer):
    """The requested members, ranked relative to each other.

    `total` counts those that are ranked in the window; `missing` lists the others.
    """

    total: int
    entries: list[RankedEntry]
    missing: list[str]


class ReadsAnswer(msgspec.Struct):
    """One result per read, in request order: a page, a member's rank or a problem document."""

    reads: list[Any]


class Read(Numbers, frozen=True, forbid_unknown_fields=True):
    """One read in a batch.

    With `member`, returns its rank, optionally with neighbors and its rank in the previous window.
    Otherwise returns the top `limit` members. `window` is a window name or ID.
    """

    board: str
    window: str | None = None
    member: Name | None = None
    neighbors: Annotated[Whole, msgspec.Meta(ge=0, le=NEIGHBORS_MAX)] = 0
    previous: bool = False
    limit: Annotated[Whole, msgspec.Meta(ge=1, le=TOP_MAX)] = 10


class ReadsRequest(msgspec.Struct, forbid_unknown_fields=True):
    """A batch of reads. Results are returned in the same order."""

    reads: Annotated[list[Read], msgspec.Meta(min_length=1, max_length=READS_MAX)]


@Route(
    "POST",
    "/v1/ranks",
    "read",
    (ReadsRequest,),
    query=(AFTER,),
    codes=("too_stale", "busy"),
    boards="any",
)
async def show_several(call: Call) -> ReadsAnswer:
    """Read ranks and top-N pages from several boards.

    Each read succeeds or fails independently.
    """
    reads = (await call.decode(ReadsRequest)).reads
    call.services.overload.check(Reads.RANKS)
    until_s = deadline(call.services)
    await wait_stored(call, until_s)
    groups: dict[object, list[int]] = {}  # members and nothing more are read together, by window
    for at, read in enumerate(reads):
        alone = read.member is not None and not read.neighbors and not read.previous
        groups.setdefault((read.board, read.window) if alone else at, []).append(at)
    answers: list[object] = [None] * len(reads)
    rows = sum(read.limit if read.member is None else 2 * read.neighbors + 1 for read in reads)
    async with call.services.room_for(rows), asyncio.TaskGroup() as group:
        tasks = []
        for key, places in groups.items():
            answer = _one if isinstance(key, int) else _members
            task = group.create_task(answer(call, [reads[at] for at in places], until_s))
            tasks.append((places, task))
    for places, task in tasks:
        for at, result in zip(places, task.result(), strict=True):
            answers[at] = result
    return ReadsAnswer(answers)


async def _one(call: Call, reads: Sequence[Read], until_s: float) -> list[object]:
    (read,) = reads
    try:
        placed = await _placed(call, read, until_s)
        if read.member is None:
            return [await page_answer(call.services, placed, read.limit)]
        name_bytes(read.member)
        answer = await member_answer(
            call.services, placed, read.member, read.neighbors, previous=read.previous
        )
        return [answer]
    except Refused as error:
        return [problem_of(error)]


async def _members(call: Call, reads: Sequence[Read], until_s: float) -> list[object]:
    names = {at: read.member for at, read in enumerate(reads) if read.member is not None}
    answers: list[object] = [None] * len(reads)
    for at, name in list(names.items()):
        try:
            name_bytes(name)
        except Refused as error:
            answers[at] = problem_of(error)
            del names[at]
    results: Sequence[object]
    try:
        placed = await _placed(call, reads[0], until_s)
        results = await member_answers(call.services, placed, list(names.values()))
    except Refused as error:
        results = [error] * len(names)
    for at, answer in zip(names, results, strict=True):
        answers[at] = problem_of(answer) if isinstance(answer, Refused) else answer
    return answers


async def _placed(call: Call, read: Read, until_s: float) -> BoardWindow:
    call.caller.check_board(read.board)
    return await placed_after(call, read.board, read.window, until_s)


class AmongRequest(msgspec.Struct, forbid_unknown_fields=True):
    """The members to rank. Duplicates are ignored."""

    members: Annotated[list[Name], msgspec.Meta(min_length=1, max_length=AMONG_MAX)]


@Route(
    "POST",
    "/v1/boards/{board}/among",
    "read",
    (AmongRequest,),
    query=(WINDOW, AFTER, MAX_LAG),
    codes=RANK_CODES,
)
async def show_among(call: Call) -> AmongAnswer:
    """Rank up to 5,000 members relative to each other."""
    services, query = call.services, call.query
    board = call.path("board")
    request = await call.decode(AmongRequest, AMONG_BYTES_MAX)
    services.overload.check(Reads.FRIENDS)
    names = list(dict.fromkeys(request.members))
    members = [name_bytes(name, f"members[{at}]") for at, name in enumerate(names)]
    placed = await placed_after(call, board, query["window"])
    async with services.room_for(len(members)):
        view = await services.ranks.among(placed, members)
        fresh = freshness_of(view.as_of, services.now_ms())
        fresh.require(query["max_lag_ms"])
        entries = await completed(services, placed, view.entries)
    there = {entry.member for entry in entries}
    return AmongAnswer(
        **about(placed, fresh),
        total=len(entries),
        entries=entries,
        missing=[name for name in names if name not in there],
    )
