"""The action that merges one member into another. See agent/replica/member_merges.py."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Annotated, TypeAlias
from weakref import WeakValueDictionary

import msgspec

from agent.boards.bans import EVERYWHERE
from agent.boards.catalog import BoardWindow
from agent.boards.rules.merge import Cells
from agent.crdt import profile
from agent.crdt.space import PROFILES_SPACE
from agent.entry import Name, Score, check_in_path, name_bytes
from agent.errors import Indefinite, Malformed, Refused
from agent.limits import BOARDS_MAX
from agent.pace import Pace
from agent.region.consistency import AsOf
from agent.region.shard_client import ShardCall
from agent.replica import member_merges as merges
from agent.replica.member_merges import Change, Pair, Skip, WriteMerge
from agent.service.dispatch import Context, ReadAfter, action
from agent.service.services import Services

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

    reason: `closed`, `disqualified`, `out_of_range`, `unsupported` or `interrupted`.
    """

    board: str
    window: str
    reason: str
    detail: str


class MergeAnswer(msgspec.Struct):
    """What this request moved, or would move in a dry run, and what it did not."""

    member: str
    into: str
    dry_run: bool
    changed: bool
    moved: list[MovedScore]
    skipped: list[SkippedScore]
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
    async with services.process_state(_Locks).setdefault(pair.guest, asyncio.Lock()):
        merge = _Merge(services, pair)
        copies_profile = request.merge.boards is None and context.caller.boards == "*"
        await merge.plan(await _windows(context, request, pair), copies_profile=copies_profile)
        position = services.position(services.queue.state) if request.dry_run else await merge.run()
    return MergeAnswer(
        member=request.member,
        into=request.merge.into,
        dry_run=request.dry_run,
        changed=bool(merge.changes),
        moved=merge.moved,
        skipped=merge.skipped,
        profile_copied=any(credit.space == PROFILES_SPACE for _, credit in merge.changes),
        position=position,
        **services.freshness.of(services.queue.state)._asdict(),
    )


async def _windows(context: Context, request: MergeMember, pair: Pair) -> list[BoardWindow]:
    """The windows of the chosen boards in which the guest has cells."""
    services, names = context.services, {*(request.merge.boards or ())}
    for name in sorted(names):
        context.caller.check_board(name)
        services.queue.state.catalog.board(name)
    located = await services.async_store.read(lambda snapshot: snapshot.locate([pair.guest]))
    state = services.queue.state
    is_chosen = names.__contains__ if names else context.caller.allows
    stored = (state.catalog.window_of(space) for space, _ in located)
    windows = [each for each in stored if each and is_chosen(each.board.name)]
    return sorted(windows, key=lambda each: (each.board.name, each.window.id))


class _Merge:
    """One request's plan, which the guest's shard makes and runs."""

    def __init__(self, services: Services, pair: Pair) -> None:
        self._services, self._pair = services, pair
        self._shard = services.shards.of(pair.user.decode())
        self._is_local = self._shard == services.shards.own
        self._closing_ms = 0 if self._is_local else merges.CLOSING_MS
        self.changes: list[tuple[Change, Change]] = []
        self.moved: list[MovedScore] = []
        self.skipped: list[SkippedScore] = []

    async def plan(self, windows: Sequence[BoardWindow], *, copies_profile: bool) -> None:
        """Read both members, and plan every window before anything is written."""
        services, pair, by_space = self._services, self._pair, dict[bytes, BoardWindow]()
        for window in windows:
            if (skip := merges.unsupported(window.board)) is None:
                by_space[window.space] = window
            else:
                self.skipped.append(SkippedScore(window.board.name, window.window.id, *skip))
        pair.check(services.queue.state, [EVERYWHERE, *(w.board.scope for w in by_space.values())])
        spaces = [*by_space, PROFILES_SPACE]
        guests, users = dict[bytes, Cells](), dict[bytes, Cells]()
        for start in range(0, len(spaces), STEP_WINDOWS):
            step = spaces[start : start + STEP_WINDOWS]
            guest, skips = await _read(services, (pair, pair.guest, step, self._closing_ms))
            user, others = await READ.run_in(services, self._shard, (pair, pair.user, step, 0))
            guests |= guest
            users |= user
            for space, skip, other in zip(step, skips, others, strict=True):
                if space in by_space:
                    self._plan_window(by_space[space], guest[space], user[space], other or skip)
        pair.check_target(guests, users)
        value = guests[PROFILES_SPACE].get(profile.PROFILE_SLOT)
        if copies_profile and value and value[2] and not users[PROFILES_SPACE]:
            cells = {profile.PROFILE_SLOT: (0, 0, value[2])}  # loses to any profile of its own
            debit = Change(PROFILES_SPACE, pair.guest, {})
            self.changes.append((debit, Change(PROFILES_SPACE, pair.user, cells)))

    def _plan_window(
        self, window: BoardWindow, guest: Cells, user: Cells, skip: Skip | None
    ) -> None:
        planned, board = merges.plan(window, self._pair, guest, user, skip), window.board
        if isinstance(planned, Skip):
            self.skipped.append(SkippedScore(board.name, window.window.id, *planned))
        elif planned:
            self.changes.append(planned)
            rule, sliding = board.scoring, merges.slidings_over(window)
            standings = (
                rule.standing_of(c.items()) for c in (guest, user, user | planned[1].cells)
            )
            amount, old, new = (each and rule.format.show(each.score) for each in standings)
            self.moved.append(MovedScore(board.name, window.window.id, amount, old, new, sliding))

    async def run(self) -> str:
        """Write the plan. The position covers an earlier merge too, even if nothing is left."""
        services, pair, pace, positions = self._services, self._pair, Pace(), list[str]()
        try:
            for start in range(0, len(self.changes) or 1, STEP_WINDOWS):
                if start:
                    await pace.rest()
                step = self.changes[start : start + STEP_WINDOWS]
                debits, owed = [each[0] for each in step], [each[1] for each in step]
                own = debits + owed if self._is_local else debits
                positions = [await _write(services, (pair, own, self._closing_ms))]
                if not self._is_local:
                    positions.append(await WRITE.run_in(services, self._shard, (pair, owed, 0)))
        except Refused as error:
            if not positions:
                raise
            raise Indefinite(f"the merge is incomplete: {error}", hint="repeat it") from error
        return ",".join(positions)


_Read: TypeAlias = tuple[Pair, bytes, list[bytes], int]  # the member, its spaces, `closing_ms`
_Stored: TypeAlias = tuple[dict[bytes, Cells], list[Skip | None]]
_Write: TypeAlias = tuple[Pair, list[Change], int]
READ: ShardCall[_Read, _Stored] = ShardCall("merge.read", _Read, _Stored)
WRITE: ShardCall[_Write, str] = ShardCall("merge.write", _Write, str, writes=True)


@READ
async def _read(services: Services, request: _Read) -> _Stored:
    pair, member, spaces, closing_ms = request
    cells = await services.async_store.read(lambda its: merges.cells_of(its.load, member, spaces))
    state, at_ms = services.queue.state, services.board_now_ms() + closing_ms
    pair.check(state, ())
    return cells, [merges.obstacle(state, space, pair.guest, at_ms) for space in spaces]


@WRITE
async def _write(services: Services, request: _Write) -> str:
    return services.position((await services.queue.submit(WriteMerge(*request))).state)
