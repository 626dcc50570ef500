"""The certifier's `Host` in a simulated process.

The product's certifier runs as a coroutine, which is suspended after each read and before each
write. A move resumes it once. Between two moves anything may happen to the agent.
"""
# ruff: noqa: ARG002, D102 -- `Host` declares and documents the methods

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import (
    Awaitable,
    Callable,
    Collection,
    Coroutine,
    Generator,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import closing, nullcontext, suppress
from functools import partial
from random import Random
from types import coroutine
from typing import Any, NamedTuple, TypeAlias, TypeVar

import structlog

from agent.boards.bans import Ban
from agent.boards.catalog import BoardWindow
from agent.boards.erasures import KEY_BYTES
from agent.boards.finals.expired_bans import ban_period
from agent.boards.finals.protocol import APPROVED, Final
from agent.boards.finals.rows import FinalRow, Ranked
from agent.crdt.slot import Kind
from agent.errors import TallyringError, Unavailable
from agent.finals.certifier import Certifier
from agent.finals.changes import FinalChanges
from agent.finals.drafting import draft_of, merged_list
from agent.finals.expired_bans import expired_bans_in
from agent.finals.moderated import moderated_after
from agent.finals.parts import WindowShare, basis_of, part_of
from agent.finals.progress import Progresses
from agent.finals.removed import Effect, revision_effect
from agent.finals.review_timer import ReviewTimer
from agent.finals.reviews import Reviews, progress_of
from agent.finals.shard_calls import BoardReport, LateCount, Moderated, PartQuery, Report
from agent.finals.standings import Ordered, Summed, summed
from agent.finals.steps import Copied, CopyStandings, PendingWindow
from agent.finals.supply import Need
from agent.replica.final_marks import AddMarks, MarkUnchanged, OverrideFinal, SetFinalMark
from agent.replica.moderation import ContinueBans
from agent.replica.operation import Operation
from agent.replica.state import State
from agent.retention.changed_boards import ChangedBoards
from agent.retention.cutoff import GRID_MAX_S, Cutoff
from agent.retention.expiry import Expiry
from agent.scheduling.agenda import Revision
from agent.store.committer import Commit
from agent.store.lists.list_file import ListReader, StoredList, chunk_count, rows_in, unpaced
from agent.store.lists.marks import final_in
from agent.store.reads import Snapshot
from tests.simulator import lists
from tests.simulator.disk import Disk
from tests.simulator.full_scan import certifier_problems

Result = TypeVar("Result")
Task: TypeAlias = Coroutine[Any, Any, object]
Shard: TypeAlias = tuple["Certifying", Collection[str]]
"""Another shard of the region, and the agents that it cannot reach."""

ROWS_MAX = 10**6
ATTEMPTS_MAX = 2  # so that every version gets a moderation cutoff
WORK_S = 0.25  # by the steady clock, so that a cutoff lasts for several events
BLOCKED_SHARE = 0.05  # of turns, for each of an unconfirmed clock and a conversion


class Surroundings(NamedTuple):
    """What a process can reach while it works, and who observes it.

    on_copy: called with the step, hash and rows of each new list.
    on_freeze: called with the space and body of each frozen mark.
    shards: the others of its region; None for one that does not respond.
    """

    now_ms: int = 0
    peers: Sequence[Disk] = ()
    unreachable: Collection[str] = ()
    on_copy: Callable[[CopyStandings, bytes, list[FinalRow]], None] = lambda *_: None
    on_freeze: Callable[[bytes, bytes], None] = lambda *_: None
    shards: Sequence[Shard | None] = ()


@coroutine
def pause() -> Generator[None]:
    """Suspend a task until its next move."""
    yield


def resume(task: Task) -> Task | None:
    """Run a task up to its next pause; None if it has ended or failed."""
    with suppress(StopIteration, TallyringError):
        task.send(None)
        return task
    return None


def finish(task: Coroutine[Any, Any, Result]) -> Result:
    """Run a task to its end."""
    try:
        while True:
            task.send(None)
    except StopIteration as end:
        result: Result = end.value
        return result


def sorted_shard(disk: Disk, placed: BoardWindow, state: State) -> tuple[Summed, list[Ranked]]:
    """The sum and the sorted members of a window in one shard."""
    with closing(Ordered(disk.snapshot(), placed, state, unpaced)) as ordered:
        return ordered.summed, ordered.page(ROWS_MAX)


class Certifying:
    """The host, and what the process remembers of final standings.

    followed: the windows whose sums have changed since they were last checked.
    changes, feed_revision: of certificates, and up to where the feed has read them.
    wanted: the requested lists, and whether an attempt to fetch each has failed.
    listeners: called after each commit.
    """

    interval_s = 0.0
    log = structlog.wrap_logger(
        None, wrapper_class=structlog.make_filtering_bound_logger(logging.CRITICAL)
    )

    def __init__(
        self,
        disk: Disk,
        state: Callable[[], State],
        run: Callable[[Sequence[Operation], int], Sequence[object]],
        chance: int,
        seen: Counter[str],
    ) -> None:
        self._disk, self.state, self._run, self._seen = disk, state, run, seen
        self._random = Random(f"certifier {chance}")
        self.shard, self.is_sharded = state().shard or 0, state().shard is not None
        self.lists_of, self.new_key = disk.lists_of, partial(self._random.randbytes, KEY_BYTES)
        # Seeds, old certificates, the status and late comparisons are not modeled here.
        self.awaited_seeds, self.is_converted = list[str], lambda: True
        self.trouble, self.late_counts = str, dict[bytes, LateCount]
        self.progress = Progresses()
        self.around, self._steady_s = Surroundings(), 0.0
        self._is_unconfirmed = self._is_paused = self._has_changed = False
        self._turn: Task | None = None
        self._fetch: Task | None = None
        self.wanted: dict[StoredList, bool] = {}
        self.followed = set[bytes]()
        self.changes = FinalChanges()
        self.feed_revision: Revision | None = None
        self.cutoff = Cutoff(self.state, self.confirmed_ms, self.steady_s, ATTEMPTS_MAX)
        self.boards, self._first = ChangedBoards(state()), self
        self.certifier = Certifier(self, self.cutoff, self.boards)
        self.expiry = Expiry(self.boards, self.certifier.expiry, self.read_each)
        self._reported: dict[int, dict[str, BoardReport]] = {}
        self._reviews = Reviews(self)
        self._timer = ReviewTimer(self, self._reviews, lambda: self.around.now_ms)
        self.listeners: list[Callable[[Commit], object]] = [
            self.cutoff.committed,
            self.boards.committed,
            self.expiry.committed,
            self.changes.committed,
            self.certifier.committed,
            self._reviews.committed,
        ]

    def committed(self, commit: Commit) -> None:
        """Call after each commit."""
        for listener in self.listeners:
            listener(commit)
        for outcome in commit.outcomes:
            self.followed |= outcome.late.keys() & self.certifier.pending.keys()

    def wait_out_cutoff(self) -> None:
        """Advance the steady clock beyond the longest cutoff."""
        self._steady_s += GRID_MAX_S

    def work(self, around: Surroundings, moves: int) -> Iterator[None]:
        """Make moves, and yield after each. Stops early when a whole turn has changed nothing."""
        self.around, self._has_changed = around, True
        self._steady_s += WORK_S
        for _ in range(0 if self.shard else moves):
            if self._turn is None:
                if not self._has_changed and self._fetch is None:
                    return
                self._is_unconfirmed = self._random.random() < BLOCKED_SHARE
                self._is_paused = self._random.random() < BLOCKED_SHARE
                self._has_changed = self._is_unconfirmed or self._is_paused
            self._turn = resume(self._turn or self._certify_and_review())
            self._fetch = resume(self._fetch or self._fetch_wanted())
            yield

    async def _certify_and_review(self) -> None:
        self.certifier.tick()
        await self.certifier.turn()
        self._disk.problems += certifier_problems(
            self.certifier, self._disk.snapshot(), self.state()
        )
        for space in self.certifier.held_windows():
            shards = [self, *dict(self._other_shards())]
            await self._timer.advance(space, [progress_of(e.state(), (), [space]) for e in shards])

    async def is_ready(self, space: bytes, final: Final) -> bool:
        """Whether an approval of a held window would be accepted, on a ring without shards."""
        shards = [progress_of(self.state(), (), [space])]
        with suppress(TallyringError):
            await self._reviews.refresh(space, final, shards)
        return (await self._reviews.review(space, final, shards)).blocked_by is None

    def run_survey(self, around: Surroundings) -> None:
        """Let shard 0 and the others survey each other, without interruption."""
        self.around = around
        for shard in (*dict(filter(None, around.shards)), self):
            shard._first = self
            with suppress(TallyringError):
                finish(shard.certifier.survey())

    def part(self, unreachable: Collection[str], query: PartQuery) -> WindowShare:
        """This shard's response to a query of shard 0."""
        space, snapshot = query.space, self._disk.snapshot()
        if query.cutoff_s is not None:
            self.cutoff.adopt(space, query.version, query.cutoff_s)
        state, total = self.cutoff.state_for(space, query.version, self.state()), None
        placed = state.catalog.window_of(space) if query.needs_total else None
        if placed is not None and state.marks.closed_by_any(placed.counted.marks, placed.window.id):
            total = summed(snapshot, placed, state, unpaced).total
        has_entries = space in snapshot.spaces()
        return part_of(space, state, total, has_entries=has_entries, unreachable=unreachable)

    async def _fetch_wanted(self) -> None:
        for held in [*self.wanted]:
            chunks, count = list[bytes](), chunk_count(held.members, lists.CHUNK_ROWS)
            while len(chunks) < count and (database := self._list_at_peer(held)):
                chunks.append(lists.chunks_of(database)[len(chunks)])
                await pause()
            if len(chunks) == count:
                stored, database = lists.written(held.space, *rows_in(chunks), self.state().erased)
                assert stored == held, "the rows of a list do not match its hash"
                self._disk.add_list(held, database)
                self.wanted.pop(held, None)
                self.certifier.fetched(held)
                self._seen["final fetched"] += 1
                self._has_changed = True
            elif self.wanted.get(held) is False:
                self.wanted[held] = self._has_changed = True

    def _list_at_peer(self, held: StoredList) -> bytes | None:
        return next(filter(None, (peer.list_of(*held[:2]) for peer in self.around.peers)), None)

    def _other_shards(self) -> list[Shard]:
        if None in self.around.shards:
            raise Unavailable("busy", "a shard does not respond")
        return [*filter(None, self.around.shards)]

    def _observe(self, mark: SetFinalMark, before: Final) -> None:
        if mark.kind == Kind.CERTIFICATE:
            self._seen["certificate adopted" if before.certified_by(()) else "certified"] += 1
        elif mark.kind == Kind.FROZEN:
            self._seen["frozen" if mark.body else "thawed"] += 1
            self.around.on_freeze(mark.space, mark.body)
        elif self._is_unconfirmed or self._is_paused:
            self._disk.problems.append("published a digest while it had to wait")

    # --- the `Host` ------------------------------------------------------------------------

    def confirmed_ms(self) -> int | None:
        return None if self._is_unconfirmed else self.around.now_ms

    def steady_s(self) -> float:
        return self._steady_s

    def unreachable(self) -> Collection[str]:
        return self.around.unreachable

    def is_paused(self, space: bytes) -> bool:
        return self._is_paused

    def request(self, held: StoredList, need: Need) -> None:
        self.wanted.setdefault(held, False)

    def has_failed(self, held: StoredList) -> bool:
        return self.wanted.get(held, False)

    is_overdue = has_failed

    def count_obtainable(self) -> int:
        """See `Host`. Only `status` shows it, which the simulator does not check."""
        return 0

    async def keep_only(self, space: bytes, hashes: Collection[bytes]) -> None:
        for held in [e for e in self.wanted if e.space == space and e.hash not in hashes]:
            del self.wanted[held]
        if self.lists_of(space).keys() - {*hashes}:
            self._disk.keep_lists(space, frozenset(hashes))

    async def read(self, function: Callable[[Snapshot], Result]) -> Result:
        result = function(self._disk.snapshot())
        await pause()
        return result

    async def submit(self, operation: Operation) -> bool:
        await pause()
        mark = operation if isinstance(operation, SetFinalMark) else None
        before = mark and final_in(self._disk.snapshot(), mark.space)
        (answer,) = self._run([operation], self.around.now_ms)
        if isinstance(answer, TallyringError):
            raise answer
        if mark and before and answer:
            self._observe(mark, before)
        self._has_changed = self._has_changed or mark is not None
        if isinstance(operation, OverrideFinal):
            self._seen["revised by the timer"] += 1
            self._has_changed = True
        if isinstance(operation, AddMarks):
            is_release = operation.cells[0][0][2].endswith(APPROVED.encode())
            self._seen["released by time" if is_release else "excluded agent returned"] += 1
        return answer is True

    async def run_all(self, steps: Mapping[bytes, Callable[[], Awaitable[bool]]]) -> list[bytes]:
        return [space for space, step in steps.items() if await step()]

    def running_s(self, space: bytes) -> None:
        return None

    async def read_each(
        self, boards: Sequence[str], function: Callable[[Snapshot, str], Result]
    ) -> dict[str, Result]:
        return {board: function(self._disk.snapshot(), board) for board in boards}

    def expect(self, board: str, lists: Sequence[StoredList]) -> None:
        pass

    def other_shards(self) -> Sequence[int]:
        return range(1, 1 + len(self.around.shards))

    async def survey(self, shard: int, since: Revision | None) -> Report:
        if (other := self.around.shards[shard - 1] if shard else (self._first, ())) is None:
            raise Unavailable("busy", "a shard does not respond")
        report, whole = [await other[0].certifier.report(each) for each in (since, None)]
        known = self._reported[shard] = self._reported.get(shard, {}) | report.boards
        if any(known.get(board) != its for board, its in whole.boards.items()):
            self._disk.problems.append(f"the reports of shard {shard} differ from a full scan")
        return report

    async def parts(self, queries: list[PartQuery]) -> list[Sequence[WindowShare]]:
        self._seen["window waits for an unknown shard"] += (
            bool(queries) and None in self.around.shards
        )
        parts: list[Sequence[WindowShare]] = [
            [shard.part(cut, query) for shard, cut in self._other_shards()] for query in queries
        ]
        self._seen["empty shard"] += not all(part.has_entries for each in parts for part in each)
        return parts

    async def sum(self, space: bytes, window: PendingWindow, state: State) -> None:
        placed = state.catalog.window_of(space)
        assert placed is not None
        digest_sum = window.begin_sum(state, placed)
        total, _, lsn = await self.read(lambda snapshot: summed(snapshot, placed, state, unpaced))
        digest_sum.read(total, lsn)
        self.followed.add(space)

    def _kept_out(self, space: bytes, final: Final) -> dict[bytes, Ban]:
        expired = dict(expired_bans_in(self._disk.snapshot(), space, final, unpaced))
        period = ban_period(space, self.state().catalog, final)
        for each in period.excusing if period and expired else ():
            if database := self._disk.list_of(space, each.hash):
                for row in lists.content_of(database)[1]:
                    expired.pop(row.member or b"", None)
            elif not self.has_failed(StoredList(space, each.hash, each.members)):
                raise Unavailable("busy", "the list is being fetched")
        return expired

    async def expired_bans(self, space: bytes, final: Final) -> dict[bytes, Ban]:
        return self._kept_out(space, final)

    async def keep_out(self, placed: BoardWindow, final: Final) -> None:
        if expired := self._kept_out(placed.space, final):
            bans = ContinueBans(placed.scope, tuple(expired.items()), placed.expires_ms)
            is_continued = await self.submit(bans)
            self._seen["expired ban continued"] += is_continued

    async def read_list(
        self, held: StoredList, function: Callable[[ListReader], Result]
    ) -> Result | None:
        if not (database := self._disk.list_of(*held[:2])):
            return None
        with lists.opened(database) as reader:
            return function(reader)

    async def revision_effect(
        self, placed: BoardWindow, final: Final, only: set[bytes] | None
    ) -> Effect:
        assert final.in_force is not None
        if not (database := self._disk.list_of(placed.space, final.in_force.hash)):
            raise Unavailable("busy", "the list is being fetched")
        shards = [self, *dict(self._other_shards())]
        members = [sorted_shard(each._disk, placed, each.state())[1] for each in shards]
        with lists.opened(database) as base:
            draft = draft_of(placed, self.state(), base, current_rules=False)
            return revision_effect(
                draft, self._kept_out(placed.space, final), members, unpaced, only
            )

    async def moderated(self, shard: int, space: bytes, after: bytes) -> Moderated:
        shards = [self, *dict(self._other_shards())]
        return moderated_after(shards[shard]._disk.snapshot(), space, after)

    async def make_list(self, copy: CopyStandings) -> Copied | None:
        space, scope = copy.window.space, copy.window.scope
        shards, sorts = [self, *(shard for shard, _ in self._other_shards())], []
        for shard in shards:
            state = shard.cutoff.state_for(space, copy.final.version, shard.state())
            placed = state.catalog.window_of(space)
            if placed is None or basis_of(placed) != basis_of(copy.window):
                return None
            sorts.append(sorted_shard(shard._disk, placed, state))
        if not copy.fits(sum(each.total for each, _ in sorts)):
            return None
        base = copy.base and self._disk.list_of(space, copy.base.hash)
        with lists.opened(base) if base else nullcontext() as reader:
            header, merged = merged_list(copy, [members for _, members in sorts], reader, unpaced)
            rows = [*merged]
        held, _ = lists.written(space, header, rows, copy.state.erased)
        self._seen["copied as of a cutoff"] += self.cutoff.erasures() is not None
        self.around.on_copy(copy, held.hash, rows)
        await pause()
        self._disk.add_list(*lists.written(space, header, rows, self.state().erased))
        await pause()
        for shard, (each, _) in zip(shards, sorts, strict=True):
            bans = shard.state().bans
            is_same = bans.hidden_sum(scope) == copy.state.bans.hidden_sum(scope)
            if is_same and shard in (self, *dict(filter(None, self.around.shards))):
                shard._run([MarkUnchanged(*held, each.lsn, bans)], self.around.now_ms)
        return Copied(held.hash, sorts[0][0].lsn)
