"""Certifies the final standings of closed windows. All I/O goes through a `Host`.

For each closed window, a turn carries out what steps.py decides: sum the standings, publish their
digest, copy them, publish that the copy is frozen, and certify; or fetch the rows of a peer's
certificate. On a sharded ring only shard 0 does this, for all shards.

A window gets a turn when its marks or its board change, and at its deadline. A few pending windows
per interval also get one without a cause, which repeats failed steps and queries of other shards.

An agent publishes no digest while its clock is unconfirmed, while it awaits a seed, or while an
older version may have certified the window. loop.py is the agent's host; the simulator has another.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Container, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Protocol, TypeVar

from structlog.typing import FilteringBoundLogger

from agent.boards.catalog import BoardWindow
from agent.boards.finals.protocol import Certificate, Final, Step, kind_in, shared_series
from agent.boards.windows.retention_marks import window_fields
from agent.crdt.cell import Key, Value
from agent.crdt.slot import Kind
from agent.crdt.space import board_name, board_prefix
from agent.errors import TallyringError, Unavailable, words_of
from agent.finals import obstacles
from agent.finals.certified import CertifiedWindows, omission_marks
from agent.finals.changes import final_marks_in
from agent.finals.deadline import deadline_ms, with_deadline
from agent.finals.kept_windows import KeptWindows
from agent.finals.parts import WindowShare
from agent.finals.progress import CertificationProgress, Progresses
from agent.finals.removed import scope_of
from agent.finals.shard_calls import BoardReport, LateCount, PartQuery, Report
from agent.finals.steps import (
    Action,
    Copied,
    CopyStandings,
    FetchRows,
    Finish,
    KeepOut,
    MakeKey,
    PendingWindow,
    Say,
    SumStandings,
    Wait,
    closed_windows,
    follow,
    gets_final,
    is_undecided,
    may_say,
    next_action,
    waits,
)
from agent.finals.supply import Need
from agent.finals.surveys import Surveys, collected_of, report_in, shared_expiry
from agent.replica.final_marks import AddMarks, MakeHashKey
from agent.replica.operation import Operation
from agent.replica.state import State, Watch
from agent.retention.changed_boards import ChangedBoards
from agent.retention.cutoff import Cutoff
from agent.retention.due import SharedExpiry, series_of_all
from agent.scheduling.agenda import Revision, Rotation, Schedule
from agent.store.committer import Commit
from agent.store.lists.list_file import StoredList
from agent.store.lists.marks import final_in, held_in
from agent.store.reads import Snapshot

Result = TypeVar("Result")

WINDOWS_AT_ONCE = 16
RETRIES_AT_ONCE = 16  # pending windows that a tick attends without a cause
BOARDS_AT_ONCE = 100
STEPS_MAX = 16  # of one window in one round: a final has 7
# As the log names them, beside those of `Step`.
STEPS = {MakeKey: "make_key", SumStandings: "sum", KeepOut: "keep_out", CopyStandings: "copy"}
PROGRESS_AFTER_S = 2.0  # a shorter step is not worth showing
COPY_REST_MAX_S = 60.0  # after a failed copy; otherwise as long as it took


@dataclass(slots=True)
class CertifyingCounts:
    """Counts of finals since the start. `scans`, of whole windows, is filled in by the metrics."""

    scans: int = 0
    frozen: int = 0
    thawed: int = 0
    certified: int = 0
    fetched: int = 0


@dataclass(frozen=True, slots=True)
class WindowProgress:
    """A window that this agent is working on."""

    board: str
    window: str
    progress: CertificationProgress


@dataclass(frozen=True, slots=True)
class FinalsStatus:
    """An agent's progress in certifying final standings.

    pending: closed windows not yet certified on this agent.
    waiting: the number of windows waiting for each agent.
    fetching: certificates whose rows are still being fetched.
    disagreeing: windows whose digests have differed for 5 minutes.
    late: windows that changed after certification.
    conflicts: windows with differing certificates, or one that omits an agent with entries.
    trouble: the error that is blocking certification, or empty.
    missing_lists: lists still being fetched, including those of earlier versions.
    working: the windows that this agent is sorting or writing, if that takes a while.
    """

    pending: int
    waiting: dict[str, int]
    fetching: int
    disagreeing: int
    late: int
    conflicts: int
    trouble: str
    missing_lists: int = 0
    working: tuple[WindowProgress, ...] = ()


class Host(Protocol):
    """The agent around a certifier. Any awaited call may raise a `TallyringError`.

    interval_s: the shortest rest after a failed copy.
    progress: of the windows that are being summed or copied.
    """

    shard: int
    is_sharded: bool
    interval_s: float
    log: FilteringBoundLogger
    progress: Progresses

    def state(self) -> State:
        """The newest durable state."""

    def confirmed_ms(self) -> int | None:
        """The boards' time; None while it is not confirmed."""

    def steady_s(self) -> float:
        """A clock for waiting."""

    def new_key(self) -> bytes:
        """A random key for hashing names."""

    def unreachable(self) -> Collection[str]:
        """The peers whose lists cannot be fetched."""

    def awaited_seeds(self) -> Sequence[str]:
        """The seeds that may be unknown agents."""

    def is_paused(self, space: bytes) -> bool:
        """Whether an older version may have certified a window."""

    def is_converted(self) -> bool:
        """Whether all certificates of older versions have been converted."""

    def trouble(self) -> str:
        """The error that blocks all windows, or empty."""

    def late_counts(self) -> Mapping[bytes, LateCount]:
        """The windows that differ from their lists in this shard."""

    def lists_of(self, space: bytes) -> Mapping[bytes, int]:
        """By hash, the number of rows of a window's stored lists."""

    def request(self, stored: StoredList, need: Need) -> None:
        """Obtain a list in the background, then call `Certifier.fetched`."""

    def has_failed(self, stored: StoredList) -> bool:
        """Whether a requested list is still missing after an attempt."""

    def is_overdue(self, stored: StoredList) -> bool:
        """Whether a requested list has been missing for too long."""

    def count_obtainable(self) -> int:
        """How many requested lists may still arrive."""

    async def keep_only(self, space: bytes, hashes: Collection[bytes]) -> None:
        """Delete a window's other lists, and withdraw the requests for them."""

    async def read(self, function: Callable[[Snapshot], Result]) -> Result:
        """Run a function over a snapshot."""

    async def submit(self, operation: Operation) -> bool:
        """Commit an operation; returns whether it changed a cell."""

    async def run_all(self, steps: Mapping[bytes, Callable[[], Awaitable[bool]]]) -> list[bytes]:
        """Run a step of each window, and return the windows whose step returned true.

        A slow step may continue in the background. The host then calls `Certifier.attend` later.
        """

    def running_s(self, space: bytes) -> float | None:
        """For how long a window's step has been running in the background; None without one."""

    def expect(self, board: str, lists: Sequence[StoredList]) -> None:
        """Set the lists with which a board's live standings are compared."""

    def other_shards(self) -> Sequence[int]:
        """The numbers of the region's other shards."""

    async def survey(self, shard: int, since: Revision | None) -> Report:
        """Call `Certifier.report` in another shard."""

    async def read_each(
        self, boards: Sequence[str], function: Callable[[Snapshot, str], Result]
    ) -> dict[str, Result]:
        """Run a function over one snapshot for each board."""

    async def parts(self, queries: list[PartQuery]) -> list[Sequence[WindowShare]]:
        """For each query, the part of every other shard."""

    async def sum(self, space: bytes, window: PendingWindow, state: State) -> None:
        """Read this shard's sum into `window`."""

    async def keep_out(self, board_window: BoardWindow, final: Final) -> None:
        """Disqualify the members whose expired ban still counts."""

    async def make_list(self, copy: CopyStandings) -> Copied | None:
        """Store the list of all shards; None if the standings no longer have the digest."""


class Certifier:
    """Call `committed` after each commit, and `survey` regularly.

    In shard 0, also call `tick` regularly. Call `turn` after that, and while `agenda` has boards.

    Attributes:
        pending: the closed windows that are being certified, or checked again.
    """

    def __init__(self, host: Host, cutoff: Cutoff, changes: ChangedBoards) -> None:
        self._host, self._cutoff, self.unreachable = host, cutoff, host.unreachable
        self._certified, self._surveys = CertifiedWindows(host.log), Surveys(changes, host.survey)
        self._changes, self.agenda, self._to_mark = changes, changes.agenda(), changes.agenda()
        self._surveyed_ms, self._kept = 0, KeptWindows()
        self._certificates_read = False
        self._attend: set[bytes] = set()
        self._done: set[bytes] = set()  # certified here, as of each window's last step
        self.pending: dict[bytes, PendingWindow] = {}
        self._windows: dict[str, set[bytes]] = {}  # by board, those in any collection here
        self._deadlines, self._rotation = Schedule[bytes](), Rotation[bytes](self.pending.keys)
        self._conditions: object = None
        self._moderation = Watch(host.state(), lambda its: (its.bans, its.erased, its.seated))
        self.counts = CertifyingCounts()
        self._has_seen_all = False  # every window with a certificate

    def committed(self, commit: Commit) -> bool:
        """Update the sums; returns whether a window needs a turn."""
        follow(self.pending, commit)
        if self._host.shard:
            return False
        changed = {mark.member for mark in final_marks_in(commit)}
        changed.update(*(outcome.late for outcome in commit.outcomes))
        self._attend |= changed
        return bool(changed)

    def fetched(self, stored: StoredList) -> None:
        """Have the next turn continue with a window whose list has been obtained."""
        self.counts.fetched += 1
        self.attend(stored.space)

    def attend(self, space: bytes) -> None:
        """Have the next turn continue with a window."""
        self._attend.add(space)

    def _uncertified(self) -> list[PendingWindow]:
        """A certified window is also in `pending` while it is being checked again."""
        return [window for space, window in self.pending.items() if space not in self._done]

    def by_state(self) -> Counter[str]:
        """How many closed windows are kept, by how far this agent is with them."""
        pending = Counter(window.state for window in self._uncertified())
        return pending + Counter(certified=len(self._done))

    def status(self) -> FinalsStatus:
        """How many windows wait, and for which agents."""
        now, windows = self._host.steady_s(), self._uncertified()
        blocked = (window.obstacle for window in self.pending.values())
        fetching = sum(window.fetching for window in windows)
        return FinalsStatus(
            len(windows),
            Counter(name for window in windows for name in window.waits),
            fetching,
            sum(window.disagrees(now) for window in windows),
            len(self._surveys.late.union(self._host.late_counts())),
            len(self._certified.conflicts),
            self._host.trouble() or next(filter(None, blocked), ""),
            max(fetching, self._host.count_obtainable()),
            tuple(
                WindowProgress(**window_fields(space), progress=progress)
                for space in self.pending
                if (progress := self.progress(space)) and progress.stage != "queued"
            ),
        )

    def progress(self, space: bytes) -> CertificationProgress | None:
        """How far this agent is with a window's slow step; None without one."""
        is_slow = (self._host.running_s(space) or 0.0) >= PROGRESS_AFTER_S
        return self._host.progress.get(space) if is_slow else None

    def waits_for(self, space: bytes, final: Final) -> list[str]:
        """The agents that a window waits for, in any shard."""
        window = self.pending.get(space)
        return [*waits(space, final, self._host.state(), window.others if window else ()).agents]

    def windows_elsewhere(self, board: str) -> set[bytes]:
        """In shard 0, the windows of a board that have cells in another shard."""
        return {space for report in self._surveys.of(board) for space in report.windows}

    def is_pending_in_first(self, space: bytes) -> bool:
        """In another shard, whether shard 0 is certifying a window."""
        return any(space in report.pending for report in self._surveys.of(board_name(space)))

    def late_members(self, stored: StoredList) -> int:
        """How many members of all shards differ from a list, as of their last comparisons."""
        counts = self._late_counts(stored.space)
        return sum(count.members for count in counts if count.hash == stored.hash)

    def _late_counts(self, space: bytes) -> list[LateCount]:
        """One count for each shard in which a window differs from its list."""
        others = (report.late for report in self._surveys.of(board_name(space)))
        return [each[space] for each in (self._host.late_counts(), *others) if space in each]

    def _among(self, board: str, spaces: Container[bytes]) -> list[bytes]:
        return sorted(space for space in self._windows.get(board, ()) if space in spaces)

    def _lists_of(self, board: str) -> list[StoredList]:
        """A board's current lists, of the windows that have not expired."""
        if self._host.shard:
            return [stored for report in self._surveys.of(board) for stored in report.lists]
        current = self._certified.current
        return [current[space] for space in self._among(board, current)]

    def held_windows(self, board: str = "") -> list[bytes]:
        """The windows of one or all boards that were held for review at their last step."""
        held = self._certified.in_review
        return self._among(board, held) if board else sorted(held)

    def is_held(self, space: bytes) -> bool:
        """Whether `held_windows` has a window."""
        return space in self._certified.in_review

    async def all_held_windows(self) -> list[bytes]:
        """As `held_windows`, but also complete just after a start."""
        return self.held_windows() if self._has_seen_all else await self._host.read(held_in)

    def windows_to_review(self) -> set[bytes]:
        """The windows that may be held, or may have a disqualified member in their list."""
        bans, current = self._host.state().bans, self._certified.current
        unsettled = {*self._certified.in_review, *self._attend, *self.pending}
        return unsettled.union(space for space in current if bans.disqualified(scope_of(space)))

    def expiry(self, board: str) -> SharedExpiry | None:
        """What the other shards let expire of a board; None without shards."""
        if not self._host.is_sharded:
            return None
        reports = self._surveys.of(board)
        if self._host.shard:
            return SharedExpiry(reports[0].collected if reports else {}, known_ms=self._surveyed_ms)
        if not self._host.is_converted():
            return SharedExpiry({})
        series = shared_series(self._host.state().catalog, board)
        return shared_expiry(series, reports, self._among(board, self.pending))

    async def survey(self) -> None:
        """Update the other shards' reports, and act on the boards that have changed."""
        with suppress(Unavailable):  # its last report remains true, and status shows the shard
            await self.survey_shards()
        if self._host.shard:
            with self.agenda.taking() as boards:
                for board in boards:
                    self._host.expect(board, self._lists_of(board))
        else:
            with self._to_mark.taking(10 * BOARDS_AT_ONCE) as boards:
                await self._mark_agents(boards)

    async def _mark_agents(self, boards: Sequence[str]) -> None:
        """Mark the agents that were omitted or have returned."""
        now_ms, differing = self._host.confirmed_ms(), self._host.late_counts()
        late, marks = list[tuple[bytes, LateCount]](), list[tuple[Key, Value]]()
        for board in boards:
            spaces = sorted(self._windows.get(board, ()))
            for space in spaces:
                if space in differing or space in self._surveys.late:
                    late += [(space, count) for count in self._late_counts(space) if count.writers]
            returns = self._certified.return_marks(spaces, self._surveys.of(board), now_ms or 0)
            if now_ms is not None:
                marks += returns
            elif returns:
                self._to_mark.wake([board])
        marks += await self._host.read(partial(omission_marks, late=late)) if late else []
        if marks:
            await self._host.submit(AddMarks(tuple(marks)))

    async def survey_shards(self) -> None:
        """Update the other shards' reports. Raises `busy` if one does not respond."""
        began_ms = self._host.confirmed_ms() or 0
        await self._surveys.update([0] if self._host.shard else self._host.other_shards())
        self._surveyed_ms = began_ms

    async def report(self, since: Revision | None) -> Report:
        """Respond to another shard's survey."""
        host, log, state = self._host, self._changes.log, self._host.state()
        changed = [*log.counters] if (newer := log.since(since)) is None else newer
        if not (boards := changed[:BOARDS_AT_ONCE]):
            return Report(log.revision, False, {})
        report = Report((log.revision[0], log.counters[boards[-1]]), boards != changed, {})
        if host.shard:
            stored = await host.read_each(boards, lambda view, each: report_in(view, state, each))
            counts = host.late_counts()
            for board, its in stored.items():
                spaces = (each.space for each in self._lists_of(board))
                its.late = {space: counts[space] for space in spaces if space in counts}
            return report._replace(boards=stored)
        unseen = () if self._has_seen_all else boards
        held = await host.read_each(unseen, lambda view, each: held_in(view, board_prefix(each)))
        for board in boards:
            # A pending window may have been certified, and held, since its last step.
            pending, lists = self._among(board, self.pending), self._lists_of(board)
            kept = series_of_all([*held.get(board, ()), *self.held_windows(board), *pending])
            collected = dict.fromkeys(kept, "") | collected_of(state, board)
            report.boards[board] = BoardReport(collected, pending=pending, lists=lists)
        return report

    async def _finals(self, spaces: Sequence[bytes]) -> dict[bytes, Final]:
        return await self._host.read(lambda view: {each: final_in(view, each) for each in spaces})

    def tick(self) -> None:
        """Attend the pending windows that may proceed for a cause outside their board."""
        host, state, now_ms = self._host, self._host.state(), self._host.confirmed_ms()
        due = [*self._rotation.next(RETRIES_AT_ONCE), *self._deadlines.due(now_ms or 0)]
        self._attend.update(space for space in due if space in self.pending)
        peers = {*host.unreachable()}, {*host.awaited_seeds()}
        conditions = peers, now_ms is None, host.is_converted(), state.erased.key
        if conditions != self._conditions:
            self._conditions = conditions
            self._attend.update(self.pending)
        if self._moderation.has_changed(state):  # only digests depend on it
            self._attend.update(space for space, window in self.pending.items() if window.sum)

    async def turn(self) -> None:
        """Look at the next boards of `agenda`, and take all steps that are possible now.

        Raises:
            Refused, Indefinite: an operation was not stored; it is tried again in the next round.
            StoreError: the file can't be read.
        """
        await self._find_windows()
        attend, self._attend = sorted(self._attend), set()
        for start in range(0, len(attend), WINDOWS_AT_ONCE):
            try:
                await self._advance(attend[start : start + WINDOWS_AT_ONCE])
            except TallyringError:
                self._attend.update(attend[start:])
                raise
        self._has_seen_all = self._certificates_read

    async def _find_windows(self) -> None:
        """Attend the changed boards' unfinished windows, and once all with a certificate."""
        if not self._certificates_read:
            self._attend.update(await self._host.read(self._windows_at_start))
            self._certificates_read = True
        with self.agenda.taking(BOARDS_AT_ONCE) as boards:
            state = self._host.state()
            elsewhere = {board: self.windows_elsewhere(board) for board in boards}
            by_board = await self._host.read_each(
                boards, lambda snapshot, each: closed_in(snapshot, state, elsewhere[each], each)
            )
        for board, closed in by_board.items():
            for space in self._windows.get(board, set()) - closed:
                self._done.discard(space)
                if space in self._certified.current and not gets_final(space, state):
                    del self._certified.current[space]
                    self._changes.add([board])
                if space not in self.pending and not self._certified.is_known(space):
                    self._windows[board].remove(space)
            # Windows whose cells were collected meanwhile are among the pending ones alone.
            self._attend.update(closed - self._done, self._among(board, self.pending))
            self._attend.update(self._kept.take_deleted(board, state))
            self._host.expect(board, self._lists_of(board))

    def _windows_at_start(self, snapshot: Snapshot) -> list[bytes]:
        state, lists_of = snapshot.state, self._host.lists_of
        spaces = snapshot.marked([kind_in(state.shard, Kind.CERTIFICATE), Kind.DIGEST])
        return [each for each in spaces if lists_of(each) or not state.deletes_lists(each)]

    def _window(self, space: bytes) -> PendingWindow:
        """A window's entry in `pending`, which is added if necessary."""
        if space not in self.pending:
            self.pending[space] = PendingWindow(others=None if self._host.is_sharded else ())
            self._windows.setdefault(board_name(space), set()).add(space)
            self._changes.add([board_name(space)] if self._host.is_sharded else ())
        return self.pending[space]

    def _forget(self, space: bytes) -> None:
        self.pending.pop(space, None)
        self._cutoff.finished(space)
        self._changes.add([board_name(space)])

    async def _advance(self, spaces: Sequence[bytes]) -> None:
        """Take the steps of some windows side by side, until each waits or is done.

        So they share reads and commits. All of them are looked at again after a failure.
        """
        for _ in range(STEPS_MAX):
            self._attend.difference_update(spaces)
            if self._host.is_sharded:
                await self._query_shards(spaces)
            state, finals = self._host.state(), await self._finals(spaces)
            steps = {space: self._decide(space, final, state) for space, final in finals.items()}
            due = {space: step for space, step in steps.items() if step is not None}
            if not (spaces := await self._host.run_all(due)):
                return
        self._attend.update(spaces)

    async def _query_shards(self, spaces: Sequence[bytes]) -> None:
        """Update what the other shards say about the undecided windows."""
        state, queries = self._host.state(), []
        for space, final in (await self._finals(spaces)).items():
            window = self._window(space)
            if is_undecided(space, final, state):
                needs_total = may_say(space, self._with_deadline(final, space, window), state)
                cutoff_s = self._cutoff.time_for(space, final.version)
                queries.append(PartQuery(space, final.version, needs_total, cutoff_s))
            else:
                window.others = None
        windows = [self.pending[query.space] for query in queries]
        try:
            for window, parts in zip(windows, await self._host.parts(queries), strict=True):
                if window.others is None:
                    window.error = ""
                window.others = parts
        except Unavailable as error:
            for window in windows:
                window.others, window.error = None, words_of(error)

    def _with_deadline(self, final: Final, space: bytes, window: PendingWindow) -> Final:
        state, now_ms = self._host.state(), self._host.confirmed_ms()
        unreachable = self._host.unreachable()
        return with_deadline(final, space, state, now_ms, unreachable, window.others or ())

    def _decide(
        self, space: bytes, final: Final, state: State
    ) -> Callable[[], Awaitable[bool]] | None:
        """A window's next step, which returns whether another may follow at once; None to wait."""
        window, stored = self._window(space), self._host.lists_of(space)
        self._kept.add(space, final)
        if self._certified.note(space, final, stored, state):
            self._changes.add([board_name(space)])
        running_s, due_ms = self._host.running_s(space), deadline_ms(space, state)
        if running_s is not None or self._cutoff.time_for(space, final.version) is not None:
            self._deadlines.put(space, 0)  # a cutoff lasts only while every tick renews it
        elif due_ms is not None and due_ms > (self._host.confirmed_ms() or 0):
            self._deadlines.put(space, due_ms)
        if running_s is not None:
            self._cutoff.working(space, final.version, running_s)
            return None
        if final.is_deleted:
            return partial(self._finish, space, ())
        for certificate in (each for each in final.lists if each.hash not in stored):
            self._host.request(_stored(space, certificate), Need.EARLIER)
        final = self._with_deadline(final, space, window)
        seeds = self._host.awaited_seeds() if final.override is None else ()
        is_paused = self._host.is_paused(space)
        state = self._cutoff.state_for(space, final.version, state)
        action = next_action(
            space,
            window,
            final,
            stored,
            state,
            may_publish=self._host.confirmed_ms() is not None and not seeds and not is_paused,
            unreachable=self._host.unreachable(),
            lost=[each.hash for each in final.lists if self._host.has_failed(_stored(space, each))],
        )
        if not isinstance(action, Finish):
            self._done.discard(space)
        window.fetching = isinstance(action, FetchRows)
        window.obstacle = window.error if isinstance(action, CopyStandings | KeepOut) else ""
        match action:
            case Finish(kept):
                return partial(self._finish, space, kept)
            case FetchRows(certificate):
                wanted, is_vote = _stored(space, certificate), certificate.hash not in final.hashes
                self._host.request(wanted, Need.URGENT if is_vote else Need.CURRENT)
                window.obstacle = obstacles.LIST_MISSING if self._host.is_overdue(wanted) else ""
                return None
            case Wait():
                _note_wait(window, final, state, space, self._host)
                window.obstacle = obstacles.of_wait(space, window, final, state)
                if final.in_force is None and not gets_final(space, state):
                    self._forget(space)
                return None
            case CopyStandings() | KeepOut() if self._host.steady_s() < window.copy_after_s:
                return None
            case SumStandings() | KeepOut() | CopyStandings() | Say():
                self._cutoff.attempted(space, final.version)
        return partial(self._take, action, space, window, state)

    async def _finish(self, space: bytes, kept: Collection[bytes]) -> bool:
        await self._host.keep_only(space, kept)
        self._done.add(space)
        self._forget(space)
        return False

    async def _take(
        self, action: Action, space: bytes, window: PendingWindow, state: State
    ) -> bool:
        """Carry out an action; returns whether the next one may follow at once."""
        step = action.step if isinstance(action, Say) else STEPS[type(action)]
        self._host.log.debug("final_step", **window_fields(space), step=step)
        if isinstance(action, Say):
            return await self._say(action, window)
        match action:
            case MakeKey():
                await self._host.submit(MakeHashKey(self._host.new_key()))
            case SumStandings():
                await self._host.sum(space, window, state)
            case KeepOut() | CopyStandings():
                return await self._attempt(action, window)
        return True

    async def _attempt(self, action: KeepOut | CopyStandings, window: PendingWindow) -> bool:
        """Take a step whose failure, such as a lack of disk space, must not delay other windows."""
        began_s = self._host.steady_s()
        try:
            if isinstance(action, KeepOut):
                await self._host.keep_out(action.window, action.final)
                window.bans_checked, is_done = action.basis, True
            else:
                if window.inherited is None:
                    window.inherited = frozenset(self._host.lists_of(action.window.space))
                window.copied = {}  # and delete the copies of former digests
                kept = action.final.hashes | window.inherited
                await self._host.keep_only(action.window.space, kept)
                if (copied := await self._host.make_list(action)) is not None:
                    window.copied = {action.digest: copied}
                is_done = copied is not None
        except TallyringError as error:
            if words_of(error) != window.error:
                fields = window_fields(action.window.space)
                self._host.log.warning("final_not_copied", **fields, error=words_of(error))
            now_s, window.error = self._host.steady_s(), words_of(error)
            window.copy_after_s = now_s + max(
                self._host.interval_s, min(COPY_REST_MAX_S, now_s - began_s)
            )
            return False
        window.error = window.obstacle = ""
        return is_done

    async def _say(self, action: Say, window: PendingWindow) -> bool:
        stored = await self._host.submit(action.mark)
        window.said(action.step, stored=stored)
        if action.certificate is None:
            self.counts.frozen += stored and action.step == Step.FREEZE
            self.counts.thawed += action.step == Step.THAW
            return stored
        if stored:
            self.counts.certified += 1
            version, hash_ = action.certificate.version, action.certificate.hash.hex()
            fields = window_fields(action.mark.space)
            self._host.log.info("final_certified", **fields, version=version, hash=hash_)
        return True


def _stored(space: bytes, certificate: Certificate) -> StoredList:
    return StoredList(space, certificate.hash, certificate.members)


def closed_in(snapshot: Snapshot, state: State, elsewhere: set[bytes], board: str) -> set[bytes]:
    """A board's closed windows that get a final, and have cells here or `elsewhere`."""
    here = (group[0] for group in state.marks.grouped(snapshot.spaces_of(board_prefix(board))))
    return closed_windows(elsewhere.union(here), state)


def _note_wait(window: PendingWindow, final: Final, state: State, space: bytes, host: Host) -> None:
    """Note for which agents a window waits, and since when digests differ."""
    window.state = final.state(state.agent) or "closed"
    kind = Kind.FROZEN if final.said(Kind.FROZEN, state.agent) else Kind.DIGEST
    digests = {name: final.said(kind, name) for name in final.required(state.ring.names())}
    window.waits = waits(space, final, state, window.others).agents
    if kind == Kind.FROZEN or not all(digests.values()) or len(set(digests.values())) == 1:
        window.differ_since = None
        return
    now_s = host.steady_s()
    before, window.differ_since = window.differ_since, window.differ_since or now_s
    if before is not None and window.disagrees(now_s):
        host.log.error("final_digests_differ", **window_fields(space), agents=sorted(digests))
