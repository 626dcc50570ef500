"""The action that merges one member into another. See agent/replica/merge_plans.py."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from typing import Annotated, NamedTuple, TypeAlias
from weakref import WeakValueDictionary

import msgspec

from agent.boards.catalog import BoardWindow
from agent.entry import Name, Score, check_in_path, name_bytes
from agent.errors import Indefinite, Malformed, Refused
from agent.limits import BOARDS_MAX
from agent.region.consistency import AsOf
from agent.region.shard_client import ShardCall
from agent.replica.member_merges import (
    CLOSING_MS,
    Change,
    MemberQuery,
    Pair,
    Stored,
    WriteMerge,
    slidings_over,
)
from agent.replica.merge_plans import Plan, Planner, TierPlan, place_in, unsearched
from agent.scheduling.pace import Pace
from agent.service.dispatch import Context, ReadAfter, action
from agent.service.services import Services
from agent.store.snapshot import SqliteSnapshot

STEP_WINDOWS = 25  # per read and per transaction, which other requests wait behind


class MergeRequest(msgspec.Struct, forbid_unknown_fields=True):
    """The member that remains. Without `boards`, the merge covers all that the token allows."""

    into: Name
    boards: Annotated[list[str], msgspec.Meta(min_length=1, max_length=BOARDS_MAX)] | None = None


class MovedScore(msgspec.Struct):
    """A window that the merge changed. Scores are null if there is none.

    amount: the merged member's score before this request.
    previous, score: the score of `into` before and after it.
    sliding: the sliding windows that are computed from this one.
    """

    board: str
    window: str
    amount: Score | None
    previous: Score | None
    score: Score | None
    sliding: list[str]


class SkippedScore(msgspec.Struct):
    """A window whose score did not move.

    reason: `closed`, `disqualified`, `out_of_range`, `unsupported`, `interrupted` or
        `already_merged`.
    sliding: the sliding windows in which this request has moved that score nevertheless.
    """

    board: str
    window: str
    reason: str
    detail: str
    sliding: list[str]


class UnsearchedBoard(msgspec.Struct):
    """A board that does not store data by player, such as likes. The member's data there stays."""

    board: str
    detail: str


class MergedTier(msgspec.Struct):
    """A league in which the merged member has a tier, or is about to get one.

    tier: the tier of `into` afterwards. It keeps one of its own.
    copied: whether this request has given it the merged member's tier.
    pending: the result of a closed window may still change that tier. Repeat the merge later.
    """

    board: str
    grouping: str
    tier: str
    copied: bool
    pending: bool


class MergeAnswer(msgspec.Struct):
    """What this request moved, or would move in a dry run, and what it did not."""

    member: str
    into: str
    dry_run: bool
    changed: bool
    moved: list[MovedScore]
    skipped: list[SkippedScore]
    tiers: list[MergedTier]
    unsearched: list[UnsearchedBoard]
    profile_copied: bool
    position: str
    as_of: AsOf
    max_lag_ms: int | None


class MergeMember(ReadAfter):
    """A merge."""

    member: str
    merge: MergeRequest
    dry_run: bool = False


class _Locks(WeakValueDictionary[bytes, asyncio.Lock]):
    """By guest, so that one agent never merges it into two users."""


@action("write", boards="any", writes=True, placement="member")
async def merge_member(context: Context, request: MergeMember) -> MergeAnswer:
    """Move a member's scores in open windows to another member, such as a guest's to a user.

    Repeat the request until it succeeds. A repeat, in any region, moves only what is new.
    """
    services = context.services
    pair = Pair(name_bytes(request.member), name_bytes(request.merge.into, "into"))
    check_in_path(pair.user, "into")
    if pair.guest == pair.user:
        raise Malformed("must differ from the member that is merged", field="into")
    is_chosen = _chosen_boards(context, request.merge)
    is_unlimited = request.merge.boards is None and context.caller.boards == "*"
    async with services.process_state(_Locks).setdefault(pair.guest, asyncio.Lock()):
        merge = _Merge(services, pair)
        plan, moved, skipped = await merge.plan(is_chosen, is_unlimited=is_unlimited)
        if request.dry_run:
            position = services.position(services.queue.state)
        else:
            position = await merge.run(plan)
    return MergeAnswer(
        member=request.member,
        into=request.merge.into,
        dry_run=request.dry_run,
        changed=bool(plan.moves()),
        moved=moved,
        skipped=skipped,
        tiers=[*map(_tier, plan.tiers)],
        unsearched=[
            UnsearchedBoard(board.name, detail)
            for board in services.queue.state.catalog
            if (detail := unsearched(board)) and is_chosen(board.name)
        ],
        profile_copied=plan.profile is not None,
        position=position,
        **services.freshness.of(services.queue.state)._asdict(),
    )


def _chosen_boards(context: Context, request: MergeRequest) -> Callable[[str], bool]:
    """Whether the merge covers a board. Rejects a named one that is unknown or forbidden."""
    names = {*(request.boards or ())}
    for name in sorted(names):
        context.caller.check_board(name)
        context.services.queue.state.catalog.board(name)
    return names.__contains__ if names else context.caller.allows


def _sliding_names(window: BoardWindow) -> list[str]:
    return [each.name for each in slidings_over(window)]


def _skipped(plan: Plan) -> Iterator[SkippedScore]:
    for window, _, sliding, skip in plan.windows:
        if skip:
            names = _sliding_names(window) if sliding else []
            yield SkippedScore(window.board_name, window.window.id, *skip, names)


def _tier(plan: TierPlan) -> MergedTier:
    board, grouping = plan.league.board.name, plan.league.grouping.name
    return MergedTier(board, grouping, plan.name, plan.transfer is not None, plan.is_pending)


class _Decision(NamedTuple):
    """A plan, and its windows as the response lists them."""

    plan: Plan
    moved: list[MovedScore]
    skipped: list[SkippedScore]


class _Merge:
    """One request, which the guest's shard plans and runs."""

    def __init__(self, services: Services, pair: Pair) -> None:
        self._services, self._pair = services, pair
        self._shard = services.shards.of(pair.user.decode())
        self._is_local = self._shard == services.shards.own
        self._closing_ms = 0 if self._is_local else CLOSING_MS
        self._guest: dict[bytes, Stored] = {}
        self._user: dict[bytes, Stored] = {}

    async def plan(self, is_chosen: Callable[[str], bool], *, is_unlimited: bool) -> _Decision:
        """Read both members, and plan every window before anything is written.

        A member can have thousands of windows, so the event loop only moves between the steps.
        """
        services, pair = self._services, self._pair

        def locate(snapshot: SqliteSnapshot) -> Planner:
            return Planner(snapshot.state, pair, snapshot.locate([pair.guest]), is_chosen)

        planner = await services.async_store.read(locate)
        for start in range(0, len(planner.places), STEP_WINDOWS):
            step = planner.places[start : start + STEP_WINDOWS]
            of_guest = MemberQuery(pair, pair.guest, step, self._closing_ms)
            self._guest |= await _read(services, of_guest)
            self._user |= await READ.run_in(
                services, self._shard, MemberQuery(pair, pair.user, step)
            )
        now_ms = services.board_now_ms()

        def decide() -> _Decision:
            plan = planner.plan(self._guest, self._user, now_ms, is_unlimited=is_unlimited)
            planner.check_target(plan, self._guest, self._user)
            return _Decision(plan, [*self._moved(plan)], [*_skipped(plan)])

        return await asyncio.to_thread(decide)

    def _moved(self, plan: Plan) -> Iterator[MovedScore]:
        """The windows that the plan changes, with the scores that were read for it."""
        for window, transfer, _, _ in plan.windows:
            if transfer:
                rule, place = window.board.scoring, place_in(window)
                guest, user = self._guest[place].cells, self._user[place].cells
                states = guest, user, user | transfer.credit.cells
                standings = (rule.standing_of(cells.items()) for cells in states)
                amount, old, new = (each and rule.format.show(each.score) for each in standings)
                board, sliding = window.board_name, _sliding_names(window)
                yield MovedScore(board, window.window.id, amount, old, new, sliding)

    async def run(self, plan: Plan) -> str:
        """Write the plan. The position covers an earlier merge too, even if nothing is left."""
        services, pair, pace, positions = self._services, self._pair, Pace(), list[str]()
        transfers = plan.transfers()
        try:
            for start in range(0, len(transfers) or 1, STEP_WINDOWS):
                if start:
                    await pace.rest()
                step = transfers[start : start + STEP_WINDOWS]
                debits, owed = [each.debit for each in step], [each.credit for each in step]
                own = debits + owed if self._is_local else debits
                positions = [await _write(services, (pair, own, self._closing_ms))]
                if not self._is_local:
                    positions.append(await WRITE.run_in(services, self._shard, (pair, owed, 0)))
            if plan.deletion is not None:
                positions[0] = await _write(services, (pair, [plan.deletion], 0))
        except Refused as error:
            if not positions:
                raise
            raise Indefinite(f"the merge is incomplete: {error}", hint="repeat it") from error
        return ",".join(positions)


_Spaces: TypeAlias = dict[bytes, Stored]
_Write: TypeAlias = tuple[Pair, list[Change], int]
READ = ShardCall("merge.stored", MemberQuery, _Spaces)
WRITE = ShardCall("merge.changes", _Write, str, writes=True)


@READ
async def _read(services: Services, query: MemberQuery) -> _Spaces:
    state, now_ms = services.queue.state, services.board_now_ms()
    return await services.async_store.read(lambda its: query.read(its.load, state, now_ms))


@WRITE
async def _write(services: Services, request: _Write) -> str:
    return services.position((await services.queue.submit(WriteMerge(*request))).state)
