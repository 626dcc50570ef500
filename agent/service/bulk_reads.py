"""Bulk reads: several ranks, tops or members of any boards in one request."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Annotated, Any

import msgspec

from agent.boards.catalog import BoardWindow
from agent.entry import Name, Numbers, Whole, name_bytes
from agent.errors import Refused
from agent.limits import NEIGHBORS_MAX
from agent.ranks.reads import AMONG_MAX
from agent.region.consistency import freshness_of
from agent.region.overload import Reads
from agent.region.waiting import shown_after
from agent.service.answers import RankedEntry, WindowAnswer, about
from agent.service.dispatch import Context, RankRead, ReadAfter, action
from agent.service.ranks import completed, member_answer, member_answers, page_answer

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
    Otherwise returns the top `limit` members. `window` is a window name or ID. `group`
    restricts a rank or a page to a group, as in the single reads.
    """

    board: str
    window: str | None = None
    member: Name | None = None
    neighbors: Annotated[Whole, msgspec.Meta(ge=0, le=NEIGHBORS_MAX)] = 0
    previous: bool = False
    limit: Annotated[Whole, msgspec.Meta(ge=1, le=TOP_MAX)] = 10
    group: str | None = None


class ReadsRequest(msgspec.Struct, forbid_unknown_fields=True):
    """A batch of reads. Results are returned in the same order."""

    reads: Annotated[list[Read], msgspec.Meta(min_length=1, max_length=READS_MAX)]


class ShowSeveral(ReadAfter):
    """A batch of reads. In the result, a read that failed is its `Refused` error."""

    batch: ReadsRequest


@action("read", boards="any", load=Reads.RANKS)
async def show_several(context: Context, request: ShowSeveral) -> ReadsAnswer:
    """Read ranks and top-N pages from several boards.

    Each read succeeds or fails independently.
    """
    reads = request.batch.reads
    groups: dict[object, list[int]] = {}  # members and nothing more are read together, by window
    for at, read in enumerate(reads):
        alone = (
            read.member is not None
            and not read.neighbors
            and not read.previous
            and read.group is None
        )
        groups.setdefault((read.board, read.window) if alone else at, []).append(at)
    answers: list[object] = [None] * len(reads)
    rows = sum(read.limit if read.member is None else 2 * read.neighbors + 1 for read in reads)
    async with context.services.room_for(rows), asyncio.TaskGroup() as group:
        tasks = []
        for key, places in groups.items():
            answer = _one if isinstance(key, int) else _members
            task = group.create_task(answer(context, [reads[at] for at in places], request.after))
            tasks.append((places, task))
    for places, task in tasks:
        for at, result in zip(places, task.result(), strict=True):
            answers[at] = result
    return ReadsAnswer(answers)


async def _one(context: Context, reads: Sequence[Read], after: str | None) -> list[object]:
    (read,) = reads
    try:
        placed = await _window(context, read, after)
        if read.member is None:
            return [await page_answer(context.services, placed, read.limit, read.group)]
        name_bytes(read.member)
        answer = await member_answer(
            context.services,
            placed,
            read.member,
            read.neighbors,
            previous=read.previous,
            group=read.group,
        )
        return [answer]
    except Refused as error:
        return [error]


async def _members(context: Context, reads: Sequence[Read], after: str | None) -> list[object]:
    names = {at: read.member for at, read in enumerate(reads) if read.member is not None}
    answers: list[object] = [None] * len(reads)
    for at, name in list(names.items()):
        try:
            name_bytes(name)
        except Refused as error:
            answers[at] = error
            del names[at]
    results: Sequence[object]
    try:
        placed = await _window(context, reads[0], after)
        results = await member_answers(context.services, placed, list(names.values()))
    except Refused as error:
        results = [error] * len(names)
    for at, answer in zip(names, results, strict=True):
        answers[at] = answer
    return answers


async def _window(context: Context, read: Read, after: str | None) -> BoardWindow:
    """Authorize one read of a batch and wait for its window. Each read fails independently."""
    context.caller.check_board(read.board)
    if after is None:
        return context.services.window(read.board, read.window)
    return await shown_after(context.services, after, read.board, read.window, context.until_s)


class AmongRequest(msgspec.Struct, forbid_unknown_fields=True):
    """The members to rank. Duplicates are ignored."""

    members: Annotated[list[Name], msgspec.Meta(min_length=1, max_length=AMONG_MAX)]


class ShowAmong(RankRead):
    """The members to rank among themselves."""

    among: AmongRequest

    def check_before_waiting(self) -> None:
        """Reject an invalid name."""
        for at, name in enumerate(dict.fromkeys(self.among.members)):
            name_bytes(name, f"members[{at}]")


@action("read", load=Reads.FRIENDS)
async def show_among(context: Context, request: ShowAmong) -> AmongAnswer:
    """Rank up to 5,000 members relative to each other."""
    services = context.services
    names = list(dict.fromkeys(request.among.members))
    members = [name_bytes(name, f"members[{at}]") for at, name in enumerate(names)]
    placed = services.window(request.board, request.window)
    async with services.room_for(len(members)):
        view = await services.ranks.among(placed, members)
        fresh = freshness_of(view.as_of, services.now_ms())
        fresh.require(request.max_lag_ms)  # before the details of thousands are read
        entries = await completed(services, placed, view.entries)
    there = {entry.member for entry in entries}
    return AmongAnswer(
        **about(placed, fresh),
        total=len(entries),
        entries=entries,
        missing=[name for name in names if name not in there],
    )
