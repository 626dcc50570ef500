"""Bulk reads: ranks, top-N pages and friends lists of any boards in one request."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Annotated, Any

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.catalog import BoardWindow
from agent.entry import Name, Numbers, Whole, name_bytes
from agent.errors import Malformed, Refused, TooLarge
from agent.limits import NEIGHBORS_MAX
from agent.ranks.reads import AMONG_MAX
from agent.region.consistency import freshness_of
from agent.region.overload import Reads
from agent.region.range_reads import prepare_range
from agent.region.ranked_entry import RankedEntry
from agent.region.waiting import shown_after
from agent.scheduling import pace
from agent.service.answers import ComparedWindow, WindowAnswer, window_fields
from agent.service.dispatch import RankContext, RankRead, ReadAfter, action, run_in
from agent.service.finals.member import FinalMemberAnswer, ShowFinalMember, show_final_member
from agent.service.groups import page_group
from agent.service.profile_rows import add_profiles
from agent.service.rank_change import compare_ranks
from agent.service.rank_rows import entries_of
from agent.service.ranks import member_answer, member_answers, page_answer, rank_must_be_exact
from agent.service.services import RankServices

READS_MAX = 100
TOP_MAX = 100  # members of one page
SHARED_NEIGHBORS_MAX = 10  # bounds the rows of the ranks that are read together


class AmongAnswer(WindowAnswer):
    """The requested members, ranked relative to each other.

    `total` counts those that are ranked in the window; `missing` lists the others. `exact: false`
    is present if the exact times of some tied members are unavailable.
    """

    total: int
    entries: list[RankedEntry]
    missing: list[str]
    exact: bool | UnsetType = UNSET
    compared: ComparedWindow | UnsetType = UNSET


class ReadsAnswer(msgspec.Struct):
    """One result per read, in request order: a page, a rank, a friends list or a problem."""

    reads: list[Any]


class Read(Numbers, frozen=True, forbid_unknown_fields=True):
    """One read in a batch.

    With `member`, returns its rank, optionally with neighbors and its rank in the previous window.
    With `members`, ranks them relative to each other. Otherwise returns the top `limit` members.
    `window` is a window name or ID. `group` restricts a rank or a page to a group, as in the single
    reads, and `group_of` selects the page of that member's group.
    With `final`, returns the certified rank, score and band of `member`.
    `compare` adds the ranks in a certified window, as in the single reads.
    `exact` forbids or allows an estimate of `member`'s rank; the default is as in single reads.
    """

    board: str
    window: str | None = None
    member: Name | None = None
    neighbors: Annotated[Whole, msgspec.Meta(ge=0, le=NEIGHBORS_MAX)] = 0
    previous: bool = False
    profiles: bool = False
    limit: Annotated[Whole, msgspec.Meta(ge=1, le=TOP_MAX)] = 10
    group: str | None = None
    members: Annotated[list[Name], msgspec.Meta(max_length=AMONG_MAX)] | None = None
    final: bool = False
    group_of: Name | None = None
    compare: str | None = None
    exact: bool | None = None

    @property
    def rows(self) -> int:
        """The maximum number of rows in its result."""
        if self.members is not None:
            return len(self.members)
        return self.limit if self.member is None else 2 * self.neighbors + 1

    @property
    def is_plain_rank(self) -> bool:
        """Whether it needs only one member's rank and close neighbors, so it can share a read."""
        is_small = self.neighbors <= SHARED_NEIGHBORS_MAX
        return self.member is not None and is_small and not self.previous and self._is_of_window

    @property
    def is_top_page(self) -> bool:
        """Whether it is a page that the cache of top-N pages can hold."""
        return self.member is None and self._is_of_window

    @property
    def _is_of_window(self) -> bool:
        """Whether it reads a whole live window: no group, friends list or final standings."""
        is_grouped = self.group is not None or self.group_of is not None
        return self.members is None and not self.final and not is_grouped


class ReadsRequest(msgspec.Struct, forbid_unknown_fields=True):
    """A batch of reads. Results are returned in the same order."""

    reads: Annotated[list[Read], msgspec.Meta(min_length=1, max_length=READS_MAX)]


class ShowSeveral(ReadAfter):
    """A batch of reads. In the result, a read that failed is its `Refused` error.

    cached_top: returns the encoded page of an authorized read; None if the cache is bypassed.
    """

    batch: ReadsRequest
    profiles: bool = False
    cached_top: Callable[[Read], Awaitable[msgspec.Raw]] | None = None


@action("read", boards="any", load=Reads.RANKS)
async def show_several(context: RankContext, request: ShowSeveral) -> ReadsAnswer:
    """Read ranks, top-N pages and friends lists from several boards.

    Each read succeeds or fails independently. Top-N pages are cached as in single reads.
    """
    reads = request.batch.reads
    if request.profiles:
        reads = [msgspec.structs.replace(read, profiles=True) for read in reads]
    if (friends := sum(len(read.members or ()) for read in reads)) > AMONG_MAX:
        raise TooLarge(f"reads: {friends} `members` in total; the maximum is {AMONG_MAX}")
    # Clients merge ranks when they are busiest, which must not look like a drop in traffic.
    merged_ranks = sum(read.member is not None for read in reads[1:])
    pace.requests.count += merged_ranks
    pace.reads.count += merged_ranks
    groups: dict[object, list[int]] = {}  # plain ranks are read together, by window
    for at, read in enumerate(reads):
        subject = read.board, read.window, read.neighbors, read.compare, read.profiles, read.exact
        groups.setdefault(subject if read.is_plain_rank else at, []).append(at)
    answers: list[object] = [None] * len(reads)
    rows = sum(read.rows for read in reads)

    async def read_group(places: Sequence[int]) -> None:
        first = reads[places[0]]
        if first.is_plain_rank:
            results = await _members(context, [reads[at] for at in places], request.after)
        else:
            results = [await _one(context, first, request)]
        for at, result in zip(places, results, strict=True):
            answers[at] = result

    async with context.services.room_for(rows):
        with context.services.batch_of(len(groups)):
            if len(groups) == 1:  # a task would add two turns of the event loop
                await read_group(range(len(reads)))
            else:
                async with asyncio.TaskGroup() as tasks:
                    for places in groups.values():
                        tasks.create_task(read_group(places))
    if not request.profiles and (named := [at for at, read in enumerate(reads) if read.profiles]):
        try:
            await add_profiles(context.services, *(answers[at] for at in named))
        except Refused as error:
            answers = [error if at in named else each for at, each in enumerate(answers)]
    return ReadsAnswer(answers)


async def _one(context: RankContext, read: Read, request: ShowSeveral) -> object:
    try:
        if read.is_top_page and request.cached_top is not None:
            context.caller.check_board(read.board)
            return await request.cached_top(read)
        return await _read(context, read, request.after)
    except Refused as error:
        return error


async def _read(context: RankContext, read: Read, after: str | None) -> object:
    """Run one read, by its kind. Arguments are validated before waiting for `after`."""
    services = context.services
    if read.group_of is not None and (read.final or (read.member, read.members) != (None, None)):
        raise Malformed("cannot be combined with `member`, `members` or `final`", field="group_of")
    if read.final:
        return await _certified(context, read)
    if read.members is not None:
        for field in ("member", "neighbors", "previous", "group"):
            if getattr(read, field) not in (None, 0):
                raise Malformed("cannot be combined with `members`", field=field)
        if not read.members:  # not in the schema, which would reject the other reads too
            hint = "include the player in its own friends list, or omit this read"
            raise Malformed("must not be empty", field="members", hint=hint)
        members = _distinct(read.members)
        services.overload.check(Reads.FRIENDS)
        board_window = await _window(context, read, after)
        return await _among(services, board_window, members, read.compare, profiles=read.profiles)
    if read.member is not None:
        name_bytes(read.member)
        board_window = await _window(context, read, after)
        return await member_answer(
            services,
            board_window,
            read.member,
            read.neighbors,
            previous=read.previous,
            exact=rank_must_be_exact(services, read.exact, after, read.neighbors),
            group=read.group,
            compare=read.compare,
            profiles=read.profiles,
        )
    board_window = await _window(context, read, after)
    group = await page_group(services, board_window, read.group, read.group_of)
    return await page_answer(
        services, board_window, read.limit, group, read.compare, profiles=read.profiles
    )


async def _certified(context: RankContext, read: Read) -> FinalMemberAnswer:
    """Look up a member in final standings, which `after` does not affect."""
    context.caller.check_board(read.board)
    if read.member is None or read.window is None:
        field = "member" if read.member is None else "window"
        raise Malformed("required with `final`", field=field)
    for field in ("members", "neighbors", "previous", "compare"):
        if getattr(read, field) not in (None, 0):
            raise Malformed("cannot be combined with `final`", field=field)
    request = ShowFinalMember(
        board=read.board,
        window=read.window,
        member=read.member,
        group=read.group,
        profiles=read.profiles,
    )
    return await run_in(context, 0, show_final_member, request)


async def _members(context: RankContext, reads: Sequence[Read], after: str | None) -> list[object]:
    names = {at: read.member for at, read in enumerate(reads) if read.member is not None}
    answers: list[object] = [None] * len(reads)
    for at, name in list(names.items()):
        try:
            name_bytes(name)
        except Refused as error:
            answers[at] = error
            del names[at]
    results: Sequence[object]
    first = reads[0]  # the reads differ only in their member
    try:
        board_window = await _window(context, first, after)
        results = await member_answers(
            context.services,
            board_window,
            [*names.values()],
            first.compare,
            neighbors=first.neighbors,
            exact=rank_must_be_exact(context.services, first.exact, after, first.neighbors),
            profiles=first.profiles,
        )
    except Refused as error:
        results = [error] * len(names)
    for at, answer in zip(names, results, strict=True):
        answers[at] = answer
    return answers


async def _window(context: RankContext, read: Read, after: str | None) -> BoardWindow:
    """Authorize one read of a batch and wait for its window. Each read fails independently."""
    context.caller.check_board(read.board)
    await prepare_range(context.services, read.board, read.window)
    if after is None:
        return context.services.window(read.board, read.window)
    return await shown_after(context.services, after, read.board, read.window, context.until_s)


class AmongRequest(msgspec.Struct, forbid_unknown_fields=True):
    """The members to rank. Duplicates are ignored."""

    members: Annotated[list[Name], msgspec.Meta(min_length=1, max_length=AMONG_MAX)]


class ShowAmong(RankRead):
    """The members to rank among themselves."""

    among: AmongRequest
    compare: str | None = None

    def check_before_waiting(self) -> None:
        """Reject an invalid name."""
        _distinct(self.among.members)


@action("read", load=Reads.FRIENDS)
async def show_among(context: RankContext, request: ShowAmong) -> AmongAnswer:
    """Rank up to 5,000 members relative to each other."""
    services, members = context.services, _distinct(request.among.members)
    board_window = services.window(request.board, request.window)
    async with services.room_for(len(members)):
        return await _among(
            services,
            board_window,
            members,
            request.compare,
            request.max_lag_ms,
            profiles=request.profiles,
        )


def _distinct(names: Sequence[str]) -> dict[str, bytes]:
    """Validate and encode names, dropping duplicates."""
    return {name: name_bytes(name, f"members[{at}]") for at, name in enumerate(names)}


async def _among(
    services: RankServices,
    board_window: BoardWindow,
    members: Mapping[str, bytes],
    compare: str | None,
    max_lag_ms: int | None = None,
    *,
    profiles: bool,
) -> AmongAnswer:
    view = await services.ranks.among(board_window, [*members.values()], profiles=profiles)
    fresh = freshness_of(view.as_of, services.now_ms())
    fresh.require(max_lag_ms)  # before the details of thousands are read
    entries = await entries_of(services, board_window, view)
    ranked = {entry.member for entry in entries}
    return AmongAnswer(
        **window_fields(board_window, fresh),
        total=len(entries),
        entries=entries,
        missing=[name for name in members if name not in ranked],
        exact=UNSET if view.is_ordered else False,
        compared=await compare_ranks(services, board_window, compare, entries, among=[*members]),
    )
