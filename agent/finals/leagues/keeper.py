"""The work that keeps one shard's tiers and seats current. All I/O goes through a `Host`.

A window is certified only with everyone seated in the tier that the earlier windows decided. For
each league, a turn therefore:

1. applies the certified lists that are new, a slice per commit, with the progress in a cell;
2. lets entries seat their members, up to the oldest window with cells that is not certified;
3. searches those windows for members that need a seat, if anything may have left some;
4. reports the closed windows without any, for which certification waits (`State.seated`).

Certified windows are searched too while they have late members, so that a dry run finds the seats
that its revision will have.

Only step 1 has to be resumed after a crash. A new process searches again.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple, Protocol, TypeVar

from agent.boards.catalog import Catalog
from agent.boards.leagues import BoardLeague, leagues_of
from agent.boards.windows.series import Window
from agent.crdt import tier
from agent.crdt.cell import Key, Row
from agent.crdt.slot import Kind
from agent.crdt.space import MARKS_SPACE
from agent.errors import TallyringError, Unavailable
from agent.finals.leagues.moves import Decision, Moves, MovesQuery
from agent.finals.leagues.seats import Unseated, scored_after, scored_among, unseated
from agent.finals.steps import gets_final, is_closed
from agent.replica.final_marks import changed_since
from agent.replica.leagues import ApplyMoves, MarkSeated, OpenSeating, SeatMembers
from agent.replica.operation import Operation
from agent.replica.state import State
from agent.store.committer import Commit
from agent.store.final_list import Held
from agent.store.reads import Snapshot

Result = TypeVar("Result")

PAGE_ROWS = 1_000  # of a list, per query
SLICE_MEMBERS = 250  # per commit
CHANGED_MAX = 10_000  # members to check one by one; for more, their windows are searched
PATIENCE_S = 10.0  # per agent, before it seats the others' members in a closed window
_CORRECTIONS = frozenset({Kind.ADJUSTMENT, Kind.OVERLAY})


class Host(Protocol):
    """The agent around a keeper. Any awaited call may raise a `TallyringError`."""

    shard: int
    shards: int

    def state(self) -> State:
        """The newest durable state."""

    def now_ms(self) -> int:
        """The boards' time."""

    def steady_s(self) -> float:
        """A clock for waiting."""

    def unreachable(self) -> Collection[str]:
        """The peers whose writes do not arrive."""

    def late_windows(self) -> Collection[bytes]:
        """The certified windows that may have members without a seat."""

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
    """A finished search of a window, which began at `lsn` and left `others` unseated."""

    lsn: int
    is_closed: bool
    others: int
    ended_s: float


@dataclass(slots=True)
class _Progress:
    """What this process knows of one league.

    applied: the progress cells of finished lists. after: older windows need no further look.
    upcoming: the current window, or else the next.
    windows: the spaces with cells. changed: members whose tier or score an administrator has set.
    searches: by space; replaced by an empty one when they may have missed a member.
    due: the windows to search, each with its decision if it is certified.
    """

    league: BoardLeague
    applied: set[Key] = field(default_factory=set)
    after: bytes = b""
    upcoming: Window | None = None
    windows: set[bytes] = field(default_factory=set)
    changed: set[bytes] = field(default_factory=set)
    searches: dict[bytes, _Search] = field(default_factory=dict)
    due: dict[bytes, Decision | None] = field(default_factory=dict)


class Keeper:
    """Call `committed` after each commit, and `turn` soon after it returns true.

    While `has_leagues`, also call `turn` regularly. It returns at once if nothing is due.
    """

    def __init__(self, host: Host, page_rows: int = PAGE_ROWS) -> None:
        self._host, self._page_rows = host, page_rows
        self._leagues: dict[tuple[bytes, str], _Progress] = {}
        self._catalog: Catalog | None = None
        self._seen = host.state()
        self._agents: set[str] = set()
        self._late: set[bytes] = set()
        self.is_due, self._is_waiting = True, False  # it waits for what no commit announces
        self._find_leagues(self._seen.catalog)

    @property
    def has_leagues(self) -> bool:
        """Whether any board has one."""
        return bool(self._leagues)

    def has_seated(self, space: bytes) -> bool | None:
        """Whether all members of a late window have seats; None if the last turn could not look."""
        searches = [
            progress.searches.get(space)
            for progress in self._leagues.values()
            if space in progress.windows
        ]
        if None in searches:
            return None
        state = self._host.state()
        return not any(
            each.others or changed_since(state, space, each.lsn) for each in searches if each
        )

    def _find_leagues(self, catalog: Catalog) -> None:
        known, self._leagues, self._catalog = self._leagues, {}, catalog
        for league in (league for board in catalog for league in leagues_of(board)):
            progress = known.get(key := (league.space, league.grouping.name))
            if progress is None or progress.league[1:] != league[1:]:
                progress = _Progress(league)
            progress.league, self._leagues[key] = league, progress

    def committed(self, commit: Commit) -> bool:
        """Note what a commit has changed; returns whether a turn is due."""
        state, before, self._seen = commit.state, self._seen, commit.state
        if state.catalog is not self._catalog:
            self._find_leagues(state.catalog)
            self.is_due = True
        for progress in self._leagues.values():
            if commit.mended or (state.inc, state.caught_up) != (before.inc, before.caught_up):
                progress.searches, self.is_due = {}, True
            # Erasures delete cells, which changes or empties windows without any outcome.
            self.is_due |= state.erased is not before.erased or any(
                search.is_closed and changed_since(state, space, search.lsn)
                for space, search in progress.searches.items()
            )
            league = progress.league
            for outcome in commit.outcomes:
                spaces = {each for each in outcome.spaces if each.startswith(league.prefix)}
                if MARKS_SPACE in outcome.spaces or spaces - progress.windows:
                    self.is_due = True
                if spaces or league.space in outcome.spaces:
                    self._note_changed(progress, spaces, outcome.rows)
        return self.is_due and self.has_leagues

    def _note_changed(self, progress: _Progress, spaces: set[bytes], rows: Sequence[Row]) -> None:
        slot = progress.league.tier_slot
        progress.changed.update(
            row[1]
            for row in rows
            if (row[2] == slot and tier.is_assigned(row[4]) and row[0] == progress.league.space)
            or (row[2][0] in _CORRECTIONS and row[0] in spaces)
        )
        self.is_due |= bool(progress.changed)
        if len(progress.changed) > CHANGED_MAX:
            progress.changed, progress.searches = set(), {}

    async def turn(self) -> None:
        """Do everything that is due."""
        state = self._host.state()
        if not state.caught_up or state.agent not in state.ring.names():
            return
        agents = {*state.ring.names()} - {*self._host.unreachable()}
        for progress in self._leagues.values():
            if self._agents - agents:  # a lost agent may have left members
                progress.searches, self.is_due = {}, True
            upcoming = progress.league.counted.series.upcoming(self._host.now_ms())
            self.is_due |= upcoming != progress.upcoming
            progress.upcoming = upcoming
        late = {*self._host.late_windows()}
        self.is_due |= not late <= self._late
        self._agents, self._late = agents, late
        if not self.is_due and not self._is_waiting:
            return
        self.is_due = self._is_waiting = False
        errors = []
        for progress in [*self._leagues.values()]:
            try:
                await self._advance(progress)
            except TallyringError as error:  # such as a missing list; other leagues continue
                progress.searches, self.is_due = {}, True
                errors.append(error)
        is_waiting, self._is_waiting = self._is_waiting, True  # repeat if this commit fails
        await self._report_seated()
        self._is_waiting = is_waiting
        if errors:
            raise errors[0]

    async def _advance(self, progress: _Progress) -> None:
        host, league = self._host, progress.league
        collected = host.state().marks.collected(league.counted.marks)
        decisions = await host.decisions(league.prefix, progress.after)
        for decision in decisions:
            for source in (decision.current, *decision.replaced):
                await self._apply(progress, decision, source)
        self._is_waiting |= any(each.lacks_lists for each in decisions)
        progress.after = league.counted.prefix + collected.encode()
        progress.windows = {*await host.read(lambda snapshot: snapshot.spaces_of(league.prefix))}
        decided = {each.current.space: each for each in decisions}
        windows = self._undecided(progress, decided)
        changed, progress.changed = sorted(progress.changed), set()
        progress.due = {space: decided.get(space) for space in windows}
        progress.searches = {at: each for at, each in progress.searches.items() if at in windows}
        uncertified = (window for space, window in windows.items() if space not in decided)
        if (newest := next(uncertified, progress.upcoming)) is not None:
            await host.submit(OpenSeating(league, newest.start_ms))
        for space, window in reversed(windows.items()):
            await self._seat(progress, window, () if space in decided else changed)

    def _undecided(
        self, progress: _Progress, decisions: dict[bytes, Decision]
    ) -> dict[bytes, Window]:
        """The late windows and those being revised, and then the first uncertified one."""
        state, windows = self._host.state(), {}
        for space in sorted(progress.windows):
            placed, decision = state.catalog.placed(space), decisions.get(space)
            if placed is None or not gets_final(space, state):
                continue
            if decision is None or decision.is_revising or space in self._late:
                windows[space] = placed.window
            if decision is None:
                break
        return windows

    async def _apply(self, progress: _Progress, decision: Decision, source: Held) -> None:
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
            # Their agent may be reachable and still unable to work, such as without its shard 0.
            patience_s = PATIENCE_S * (1 + sorted(self._agents).index(state.agent))
            if host.steady_s() - last.ended_s >= patience_s:
                await self._search(progress, window, {state.agent})
        self._is_waiting |= closed and bool((now := progress.searches.get(space)) and now.others)

    def _among(
        self, league: BoardLeague, window: Window, members: Sequence[bytes], snapshot: Snapshot
    ) -> Unseated:
        space, slot = league.counted.space_of(window), league.grouping.slot
        seated = [key[1] for key in snapshot.values_of((space, each, slot) for each in members)]
        playing = sorted({*seated, *scored_among(snapshot, league, space, members)})
        return unseated(snapshot, league, window, playing, self._agents)

    async def _search(self, progress: _Progress, window: Window, agents: Collection[str]) -> None:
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
        """Whether a window was certified with a league. The revision of a lost list has it."""
        with suppress(Unavailable):
            query = MovesQuery(decision.current, league.grouping.name, 0, 0, 0, 1)
            return (await self._host.moves(query)).end == 0
        return True

    async def _seat_own(self, seating: SeatMembers) -> None:
        if seating.members:
            await self._host.submit(seating)
        await self._host.rest()

    async def _report_seated(self) -> None:
        """A search that seated anyone has changed its window, so only the next one counts."""
        seated = {
            (space, name): search.lsn
            for (_, name), progress in self._leagues.items()
            for space, search in progress.searches.items()
            if search.is_closed and not search.others
            # A revision waits for a turn that knows of it, and so of all earlier ones.
            if (decision := progress.due[space]) is None or decision.is_revising
        }
        if seated != self._host.state().seated:
            await self._host.submit(MarkSeated(seated))


def _rows_applied(key: Key, snapshot: Snapshot) -> int:
    """A peer's progress counts once everything that it wrote before has arrived."""
    cell = snapshot.cell(key)
    return cell[0].major if cell and cell[0].seq <= snapshot.state.vv.get(cell[0].inc, 0) else 0
