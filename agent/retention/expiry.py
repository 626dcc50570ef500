"""Decides when to call `find_due` for each board: after a change, and at its next deadline.

Invariant: a board that is neither on the agenda nor past a deadline has nothing due. Every decision
reads the present cells and marks, so a missed wake-up could delay a deletion but not cause one.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial

from agent.boards.due_marks import DueMark
from agent.boards.finals.protocol import PASSING_KINDS
from agent.crdt.space import MARKS_SPACE, board_name, board_prefix
from agent.replica.state import State
from agent.retention.changed_boards import ChangedBoards
from agent.retention.due import DueWork, SharedExpiry, find_due
from agent.scheduling.agenda import Schedule
from agent.store.committer import Commit
from agent.store.reads import Snapshot


class Expiry:
    """Call `committed` after each commit, `tick` regularly, and `look` for the boards of `agenda`.

    Args:
        shared: returns what the other shards let expire of a board; None without shards.
        read_each: see `AsyncStore.read_each`.

    Attributes:
        collecting: the collected spaces of which cells or passing marks are still here.
        held: by agent, the number of closed spaces that wait for it.
    """

    def __init__(
        self,
        changes: ChangedBoards,
        shared: Callable[[str], SharedExpiry | None],
        read_each: Callable[..., Awaitable[dict[str, DueWork]]],
    ) -> None:
        self._changes, self._shared, self._read_each = changes, shared, read_each
        self.agenda = changes.agenda()
        self._by_clock, self._by_heard = Schedule[str](), Schedule[str]()
        self._conditions: object = None
        # By board, the windows with passing marks. On disk they lie among all past certificates.
        self._marked = defaultdict[str, set[bytes]](set)
        self._marks_read: set[str] = set()
        self._held_by_board: dict[str, Counter[str]] = {}
        self.collecting: dict[bytes, None] = {}
        self.held = Counter[str]()

    def committed(self, commit: Commit) -> None:
        """Note the new passing marks."""
        if commit.repaired:
            self._marks_read = set()
        for outcome in commit.outcomes:
            for row in outcome.rows if MARKS_SPACE in outcome.spaces else ():
                if row.space == MARKS_SPACE and row.slot[0] in PASSING_KINDS:
                    self._marked[board := board_name(row.member)].add(row.member)
                    self.agenda.wake([board] if commit.state.marks.collects(row.member) else ())

    def note_conditions(self, *conditions: bool) -> None:
        """Wake all boards if a condition of all of them has changed. Call before each `look`."""
        if conditions != self._conditions:
            self._conditions = conditions
            self.agenda.wake(self._changes.log.counters)

    def tick(self, now_ms: int | None, heard_ms: int) -> None:
        """Wake the boards whose deadline has passed. The times are those of `find_due`."""
        self.agenda.wake(self._by_clock.due(now_ms or 0) + self._by_heard.due(heard_ms))

    def dropped(self, spaces: Iterable[bytes]) -> None:
        """Forget some collected spaces. The next tick checks that nothing of them remains."""
        for space in spaces:
            self.collecting.pop(space, None)
            self._by_clock.put(board_name(space), 0)

    async def look(
        self,
        boards: Sequence[str],
        state: State,
        now_ms: int | None,
        heard_ms: int,
        *,
        awaits_seeds: bool = False,
    ) -> list[DueMark]:
        """Return the marks that are due, and schedule each board's next look."""
        shared = {board: self._shared(board) for board in boards}
        marked = {board: [*self._marked[board]] for board in self._marks_read.intersection(boards)}
        marks_read = self._marks_read

        def read(snapshot: Snapshot, board: str) -> DueWork:
            if board not in marked:
                marked[board] = snapshot.marked(PASSING_KINDS, board_prefix(board))
            find = partial(find_due, snapshot, state, now_ms, heard_ms, awaits_seeds=awaits_seeds)
            return find(board=board, shared=shared[board], marked=marked[board])

        marks: list[DueMark] = []
        for board, due in (await self._read_each(boards, read)).items():
            marks += due.marks
            self._by_clock.put(board, 0 if due.marks else due.next_ms)  # their commit may fail
            self._by_heard.put(board, due.next_heard_ms)
            self._marked[board] = self._marked[board].union(marked[board]).difference(due.unmarked)
            marks_read.add(board)
            self.collecting |= dict.fromkeys(due.collected)
            self.held = self.held - self._held_by_board.pop(board, Counter()) + due.held
            if due.held:
                self._held_by_board[board] = due.held
        return marks
