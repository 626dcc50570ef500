"""Keeps one shard's tiers and seats current. All I/O goes through a `Host`.

Invariant: a window is certified only when each member with a score has a seat in the tier that the
earlier windows, or an administrator, gave it. Certification waits until `State.seated` lists the
window with an LSN after which the window has not changed. The keeper alone sets `State.seated`.

A turn keeps the invariant by taking these steps in order:

1. Apply each newly certified list to the members' tiers. Tiers are about to change, so the league's
   windows are first removed from `State.seated`.
2. Allow entries to seat their members in windows up to the oldest uncertified one that has cells.
   Tiers in later windows depend on its result, so their members wait.
3. Search that window for members whose seat is missing or in the wrong tier, and seat them. Each
   such member is assigned to one agent (seats.py).
4. After steps 1 to 3 for all leagues, list in `State.seated` the windows whose last search began
   after they closed and left no member to another agent.

Step 3 also covers certified windows that are being revised or have late members, so that a dry run
shows the seats that the revision will have.

Step 1 commits its progress with each slice of the list, and resumes there after a crash. Searches
are recorded only in memory, so a new process repeats them.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import chain
from typing import NamedTuple, Protocol, TypeVar

from agent.boards.due_marks import DueMark
from agent.boards.leagues import BoardLeague, leagues_of
from agent.boards.windows.series import Window
from agent.crdt import tier
from agent.crdt.cell import Key, Row
from agent.crdt.group import group_in
from agent.crdt.slot import Kind
from agent.crdt.space import board_name
from agent.errors import TallyringError, Unavailable
from agent.finals.steps import gets_final, is_closed
from agent.leagues.moves import Decision, Moves, MovesQuery
from agent.leagues.seats import Unseated, scored_after, scored_among, unseated
from agent.replica.collection import SetRetentionMarks
from agent.replica.final_marks import changed_since
from agent.replica.leagues import ApplyMoves, MarkSeated, OpenSeating, SeatMembers
from agent.replica.operation import Operation
from agent.replica.state import State
from agent.retention.changed_boards import ChangedBoards
from agent.retention.list_expiry import retentions_of
from agent.scheduling.agenda import Schedule
from agent.store.committer import Commit
from agent.store.lists.list_file import StoredList
from agent.store.reads import Snapshot

Result = TypeVar("Result")

PAGE_ROWS = 1_000  # rows of a list per query to shard 0
SLICE_MEMBERS = 250  # per commit
CHANGED_MAX = 10_000  # changed members to check individually; more cause a full search
PATIENCE_S = 10.0  # the nth agent by name waits n times this before it seats its peers' members
_CORRECTIONS = frozenset({Kind.ADJUSTMENT, Kind.OVERLAY})


class Host(Protocol):
    """The keeper's interface to its agent. Any awaited call may raise a `TallyringError`."""

    shard: int
    shards: int

    def state(self) -> State:
        """The newest durable state."""

    def now_ms(self) -> int:
        """The time that selects the current window, which a manual clock may set."""

    def steady_s(self) -> float:
        """A monotonic clock, for timeouts."""

    def unreachable(self) -> Collection[str]:
        """The peers whose writes are not reaching this agent."""

    def has_bridged(self) -> bool:
        """Whether all peers' rows have arrived during a split, in which no new shard catches up."""

    def is_late(self, space: bytes) -> bool:
        """Whether a certified window may have members without a seat."""

    async def read(self, function: Callable[[Snapshot], Result]) -> Result:
        """Run a function over a snapshot."""

    async def submit(self, operation: Operation) -> None:
        """Commit an operation."""

    async def rest(self) -> None:
        """Yield to requests after a step."""

    async def decisions(self, prefix: bytes, after: bytes) -> list[Decision]:
        """Call `decisions_in` in shard 0."""

    async def moves(self, query: MovesQuery) -> Moves:
        """Call `moves_in` in shard 0."""


class _Search(NamedTuple):
    """A completed search of a window for members that need a seat.

    lsn, is_closed: this shard's LSN, and whether this agent had closed the window, at the start.
    others: the number of members that it left for other agents to seat.
    ended_s: by `Host.steady_s`.
    """

    lsn: int
    is_closed: bool
    others: int
    ended_s: float


@dataclass(slots=True)
class _Progress:
    """The in-memory state of one league. A window is identified by its space.

    applied: the progress keys of the lists that are fully applied.
    after: windows up to this one have expired, so their decisions are not requested.
    windows: the windows that have cells in this shard.
    changed: members whose tier or score an administrator or a merge has set since the last turn.
    searches: the last search of each window. To invalidate them, assign a new dict: a running
        search holds the old one, so its result is discarded too.
    due: the windows to search, each with its decision if it is certified.
    """

    league: BoardLeague
    applied: set[Key] = field(default_factory=set)
    after: bytes = b""
    windows: set[bytes] = field(default_factory=set)
    changed: set[bytes] = field(default_factory=set)
    searches: dict[bytes, _Search] = field(default_factory=dict)
    due: dict[bytes, Decision | None] = field(default_factory=dict)


class Keeper:
    """Call `committed` after each commit, and `turn` soon after `agenda` gets a board.

    While `has_leagues`, also call `turn` regularly. It returns at once if nothing is due.
    """

    def __init__(self, host: Host, changes: ChangedBoards, page_rows: int = PAGE_ROWS) -> None:
        self._host, self._page_rows = host, page_rows
        self._leagues: dict[str, list[_Progress]] = {}  # by board
        self._seen = host.state()
        self._agents: set[str] = set()
        self._is_reported = True
        self.agenda = changes.agenda()
        # A deadline of 0 is for a wait that no commit ends, so that every turn checks it.
        self._deadlines = Schedule[str]()
        self._find_leagues(board.name for board in self._seen.catalog)

    @property
    def has_leagues(self) -> bool:
        """Whether any board has a league."""
        return bool(self._leagues)

    def has_seated(self, space: bytes) -> bool | None:
        """Whether all members of a late window have seats; None if it has no valid search."""
        searches = [
            progress.searches.get(space)
            for progress in self._leagues.get(board_name(space), ())
            if space in progress.windows
        ]
        if None in searches:
            return None
        state = self._host.state()
        return not any(
            each.others or changed_since(state, space, each.lsn) for each in searches if each
        )

    def _find_leagues(self, boards: Iterable[str]) -> None:
        """Follow changed boards. A league keeps its progress unless its own definition changed."""
        for name in boards:
            known, board = self._leagues.pop(name, []), self._seen.catalog.find(name)
            for league in leagues_of(board) if board else ():
                same = (each for each in known if each.league[1:] == league[1:])
                progress = next(same, _Progress(league))
                progress.league = league
                self._leagues.setdefault(name, []).append(progress)

    def _search_again(self) -> None:
        for progress in chain(*self._leagues.values()):
            progress.searches = {}
        self.agenda.wake(self._leagues)

    def committed(self, commit: Commit) -> None:
        """Invalidate the searches that a commit has outdated, and wake their boards."""
        state, before, self._seen = commit.state, self._seen, commit.state
        if state.catalog is not before.catalog:
            self._find_leagues(state.catalog.changes_since(before.catalog))
        if commit.repaired or (state.inc, state.caught_up) != (before.inc, before.caught_up):
            self._search_again()
        if state.touched_floor != before.touched_floor:
            self.agenda.wake(self._leagues)
        for outcome in commit.outcomes if self._leagues else ():
            self.agenda.wake(sorted(self._leagues.keys() & map(board_name, outcome.late)))
            for board in sorted(self._leagues.keys() & map(board_name, outcome.spaces)):
                for progress in self._leagues[board]:
                    self._note_changed(progress, outcome.rows)

    def _note_changed(self, progress: _Progress, rows: Sequence[Row]) -> None:
        slot = progress.league.tier_slot
        progress.changed.update(
            row[1]
            for row in rows
            if (row[2] == slot and row[0] == progress.league.space and _is_set_directly(row))
            or (row[2][0] in _CORRECTIONS and row[0].startswith(progress.league.prefix))
        )
        if progress.changed:
            self.agenda.wake([progress.league.board.name])
        if len(progress.changed) > CHANGED_MAX:
            progress.changed, progress.searches = set(), {}

    async def turn(self) -> None:
        """Run all steps if any work is due. Raises the first error after trying every league."""
        state = self._host.state()
        if (
            not (state.caught_up or self._host.has_bridged())
            or state.agent not in state.ring.names()
        ):
            return
        agents = {*state.ring.names()} - {*self._host.unreachable()}
        if self._agents - agents:  # members left to an unreachable agent must be reassigned
            self._search_again()
        self._agents, errors = agents, []
        with self.agenda.taking() as boards:
            for board in sorted({*boards, *self._deadlines.due(self._host.now_ms())}):
                for progress in self._leagues.get(board, ()):
                    self._is_reported = False
                    try:
                        await self._advance(progress)
                    except TallyringError as error:  # such as a missing list; others continue
                        progress.searches = {}
                        self._deadlines.put(board, 0)
                        errors.append(error)
        if not self._is_reported:
            await self._report_seated()
            self._is_reported = True
        if errors:
            raise errors[0]

    async def _advance(self, progress: _Progress) -> None:
        """Run steps 1 to 3 for one league."""
        host, league = self._host, progress.league
        if upcoming := league.counted.series.upcoming(host.now_ms()):
            self._deadlines.put_if_earlier(league.board.name, upcoming.end_ms)
        collected = host.state().marks.collected(league.counted.marks)
        decisions = await host.decisions(league.prefix, progress.after)
        for decision in decisions:
            for source in (decision.current, *decision.replaced):
                await self._apply(progress, decision, source)
        if any(each.lacks_lists for each in decisions):
            self._deadlines.put(league.board.name, 0)
        progress.after = league.counted.prefix + collected.encode()
        await self._release_lists(league)
        progress.windows = {*await host.read(lambda snapshot: snapshot.spaces_of(league.prefix))}
        decided = {each.current.space: each for each in decisions}
        windows = self._undecided(progress, decided)
        changed, progress.changed = sorted(progress.changed), set()
        progress.due = {space: decided.get(space) for space in windows}
        progress.searches = {at: each for at, each in progress.searches.items() if at in windows}
        uncertified = (window for space, window in windows.items() if space not in decided)
        if (newest := next(uncertified, upcoming)) is not None:
            await host.submit(OpenSeating(league, newest.start_ms))
        for space, window in reversed(windows.items()):
            await self._seat(progress, window, () if space in decided else changed)

    async def _release_lists(self, league: BoardLeague) -> None:
        """Let `keep_finals` delete the lists that all leagues of a series have finished with."""
        counted, state = league.counted, self._host.state()
        if any(each.counted == counted for each in retentions_of(league.board)):
            leagues = self._leagues.get(league.board.name, ())
            after = min(
                (its.after for its in leagues if its.league.counted == counted), default=b""
            )
            window = counted.series.window(after.removeprefix(counted.prefix).decode())
            if window and window.id > state.marks.window(Kind.APPLIED, counted.marks, state.agent):
                mark = DueMark(Kind.APPLIED, counted.marks, window)
                await self._host.submit(SetRetentionMarks((mark,)))

    def _undecided(
        self, progress: _Progress, decisions: dict[bytes, Decision]
    ) -> dict[bytes, Window]:
        """The windows to search, oldest first: late or being revised, then one uncertified."""
        state, windows = self._host.state(), {}
        for space in sorted(progress.windows):
            board_window, decision = state.catalog.window_of(space), decisions.get(space)
            if board_window is None or not gets_final(space, state):
                continue
            if decision is None or decision.is_revising or self._host.is_late(space):
                windows[space] = board_window.window
            if decision is None:
                break
        return windows

    async def _apply(self, progress: _Progress, decision: Decision, source: StoredList) -> None:
        """Apply the remaining rows of one of a window's lists (step 1).

        The current list gives each member its next tier. A list that a revision replaced returns
        its members to the tier that they played in, unless the current list also has them.
        """
        host, league, (version, current, *_) = self._host, progress.league, decision
        name, window_id = league.grouping.name, current.space[len(league.counted.prefix) :].decode()
        key = tier.progress_key(league.space, name, window_id, version, current.hash, source.hash)
        window = league.counted.series.window(window_id)
        if key in progress.applied or window is None:
            return
        progress.searches, done = {}, 0
        await self._report_seated()
        value = partial(tier.certified, window.end_ms, version, current.hash)
        while (done := max(done, await host.read(partial(_rows_applied, key)))) < source.members:
            query = MovesQuery(source, name, done, self._page_rows, host.shard, host.shards)
            rows, done = await host.moves(query)
            for start in range(0, len(rows) or 1, SLICE_MEMBERS):
                end = start + SLICE_MEMBERS
                tiers = {
                    league.tier_key(row.member): value(row.following, is_listed=True)
                    if source is current
                    else value(row.played, is_listed=False)
                    for row in rows[start:end]
                }
                applied = rows[end].number if end < len(rows) else done
                await host.submit(ApplyMoves(tiers, key, applied))
                await host.rest()
        progress.applied.add(key)

    async def _seat(self, progress: _Progress, window: Window, changed: Sequence[bytes]) -> None:
        """Seat a window's members (step 3), repeating its search only when necessary.

        After one search of an open window, entries seat their own members, so only `changed` need
        a check. A closed or certified window needs a search that began after its last change.
        """
        host, league, state = self._host, progress.league, self._host.state()
        space = league.counted.space_of(window)
        closed, last = is_closed(space, state.agent, state), progress.searches.get(space)
        if last is not None and not closed and progress.due[space] is None:
            for start in range(0, len(changed), SLICE_MEMBERS):
                some = changed[start : start + SLICE_MEMBERS]
                members = await host.read(partial(self._among, league, window, some))
                await self._seat_own(SeatMembers(league, window, members.own))
        elif last is None or not last.is_closed or changed or changed_since(state, space, last.lsn):
            await self._search(progress, window, self._agents)
        elif last.others:
            # Take over from a peer that is reachable but stuck, for example without its shard 0.
            patience_s = PATIENCE_S * (1 + sorted(self._agents).index(state.agent))
            if host.steady_s() - last.ended_s >= patience_s:
                await self._search(progress, window, {state.agent})
        if closed and (search := progress.searches.get(space)) and search.others:
            self._deadlines.put(league.board.name, 0)

    def _among(
        self, league: BoardLeague, window: Window, members: Sequence[bytes], snapshot: Snapshot
    ) -> Unseated:
        """Those of `members` that play in a window and need a seat."""
        space, slot = league.counted.space_of(window), league.grouping.slot
        seats = snapshot.values_of((space, each, slot) for each in members)
        seated = [key[1] for key, seat in seats.items() if group_in(seat)]
        playing = sorted({*seated, *scored_among(snapshot, league, space, members)})
        return unseated(snapshot, league, window, playing, self._agents)

    async def _search(self, progress: _Progress, window: Window, agents: Collection[str]) -> None:
        """Scan a window, and seat this agent's share when members are divided among `agents`."""
        league, searches, state = progress.league, progress.searches, self._host.state()
        space, others = league.counted.space_of(window), 0
        decision = progress.due[space]
        is_certified = decision is not None

        def page(after: bytes, snapshot: Snapshot) -> tuple[Unseated, bytes | None]:
            members, last = scored_after(snapshot, league, space, after)
            return unseated(
                snapshot, league, window, members, agents, is_certified=is_certified
            ), last

        searches.pop(space, None)
        after = b"" if decision is None or await self._was_played(league, decision) else None
        while after is not None:
            members, after = await self._host.read(partial(page, after))
            others += members.others
            await self._seat_own(SeatMembers(league, window, members.own, is_certified))
        closed = is_closed(space, state.agent, state)
        searches[space] = _Search(state.lsn, closed, others, self._host.steady_s())

    async def _was_played(self, league: BoardLeague, decision: Decision) -> bool:
        """Whether a window was certified with this league; assumed if its list is unavailable."""
        with suppress(Unavailable):
            query = MovesQuery(decision.current, league.grouping.name, 0, 0, 0, 1)
            return (await self._host.moves(query)).end == 0
        return True

    async def _seat_own(self, seating: SeatMembers) -> None:
        if seating.members:
            await self._host.submit(seating)
        await self._host.rest()

    async def _report_seated(self) -> None:
        """Update `State.seated` (step 4).

        A search that seated anyone has changed the window after its own LSN. Certification
        therefore waits for a further search that finds nobody.
        """
        seated = {
            (space, progress.league.grouping.name): search.lsn
            for progress in chain(*self._leagues.values())
            for space, search in progress.searches.items()
            if search.is_closed and not search.others
            # A turn that has seen the revision has also applied all earlier windows' lists.
            if (decision := progress.due[space]) is None or decision.is_revising
        }
        if seated != self._host.state().seated:
            await self._host.submit(MarkSeated(seated))


def _is_set_directly(row: Row) -> bool:
    """Whether a tier comes from an administrator or a merge, so that no search follows it."""
    return tier.is_assigned(row[4]) or tier.is_inherited(row[3:6])


def _rows_applied(key: Key, snapshot: Snapshot) -> int:
    """The offset at which to resume a list.

    A peer's progress counts only once all of its earlier writes, and so its tiers, have arrived.
    """
    cell = snapshot.cell(key)
    return cell[0].major if cell and cell[0].seq <= snapshot.state.vv.get(cell[0].inc, 0) else 0
