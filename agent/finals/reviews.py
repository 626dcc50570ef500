"""Decides what blocks the release of a held window, and releases those whose review has ended.

Invariant: the timer releases no window in which an act before its deadline would change a prize.

1. Every shard has heard from every agent since the deadline.
2. The last dry run has the inputs that the shards reported then, or began later.
3. The window's marks, read after that, show no revision or conflict.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Literal, NamedTuple, Protocol, TypeAlias, TypeVar

from structlog.typing import FilteringBoundLogger

from agent.boards.catalog import BoardWindow
from agent.boards.finals.protocol import Final
from agent.boards.windows.retention_marks import window_fields
from agent.errors import Unavailable
from agent.finals.removed import lists_removed, scope_of
from agent.finals.shard_calls import Moderated, Progress
from agent.finals.steps import gets_final, is_undecided
from agent.finals.unrevisable import may_be_outdated
from agent.replica.final_marks import AddMarks, approval_cell
from agent.replica.operation import Operation
from agent.replica.state import State
from agent.store.lists.list_file import ListReader, StoredList
from agent.store.lists.marks import final_in
from agent.store.reads import Snapshot

Result = TypeVar("Result")
Blocker: TypeAlias = Literal["unrevisable", "revising", "conflict", "needs_revision", "unchecked"]


class Review(NamedTuple):
    """The state of a certified window. `waits_for` delays only the timer, not an approval."""

    needs_revision: bool
    blocked_by: Blocker | None = None
    waits_for: Sequence[str] = ()


class _DryRun(NamedTuple):
    held: StoredList
    inputs: object
    number: int
    changes_prizes: bool


class Host(Protocol):
    """The agent around `Reviews`. Any awaited call may raise a `TallyringError`."""

    log: FilteringBoundLogger

    def state(self) -> State:
        """The newest durable state."""

    def confirmed_ms(self) -> int | None:
        """The boards' time; None while it is not confirmed."""

    def wall_ms(self) -> int:
        """The clock by which agents report how far they have replicated."""

    async def read(self, function: Callable[[Snapshot], Result]) -> Result:
        """Run a function over a snapshot."""

    async def read_list(
        self, held: StoredList, function: Callable[[ListReader], bool]
    ) -> bool | None:
        """Run a function over a list; None if that cannot be read."""

    async def submit(self, operation: Operation) -> bool:
        """Commit an operation; returns whether it changed a cell."""

    async def changes_prizes(
        self, board_window: BoardWindow, final: Final, only: set[bytes] | None
    ) -> bool:
        """Call `removed.changes_prizes` with the members of all shards."""

    async def moderated(self, shard: int, space: bytes, after: bytes) -> Moderated:
        """Call `unrevisable.moderated_after` in a shard."""


def progress_of(state: State, seeds: Sequence[str], spaces: Sequence[bytes]) -> Progress:
    """A shard's progress for some windows. `seeds` are those that may be unknown agents."""
    heard = {peer.name: state.times.get(peer.name, 0) for peer in state.ring.peers_of(state.agent)}
    heard |= dict.fromkeys(seeds if state.caught_up else [*seeds, state.agent], 0)
    changed = {space: max(state.touched.get(space, 0), state.touched_floor) for space in spaces}
    changed |= {space: state.lsn for space in spaces if not gets_final(space, state)}  # not tracked
    return Progress(heard, changed, (state.boot.nonce, len(state.erased)))


class Reviews:
    """Remembers the last dry run of each held window, in shard 0.

    Attributes:
        dry_runs: how many have begun.
    """

    def __init__(self, host: Host) -> None:
        self._host = host
        self._last: dict[bytes, _DryRun] = {}
        self._due_wall_ms: dict[bytes, int] = {}  # when each deadline was first seen to have passed
        self.dry_runs = 0

    def keep_only(self, spaces: Sequence[bytes]) -> None:
        """Forget the windows that are no longer held."""
        for known in self._last, self._due_wall_ms:
            for space in known.keys() - {*spaces}:
                del known[space]

    async def review(
        self, space: bytes, final: Final, shards: Sequence[Progress] = (), since: int | None = None
    ) -> Review:
        """The state of a certified window, for the timer and for every request. It runs no dry run.

        Args:
            shards: the progress of all shards; empty if it is unknown.
            since: an earlier value of `dry_runs`. A dry run that began after it counts as current,
                so that continuous moderation cannot block a large window forever.
        """
        state, held, last = self._host.state(), _list_of(space, final), self._last.get(space)
        is_revisable = gets_final(space, state)
        if not final.is_held and not (is_revisable and state.bans.disqualified(scope_of(space))):
            return Review(False)
        is_evident = await self._host.read_list(
            held, partial(lists_removed, space=space, bans=state.bans, is_held=final.is_held)
        )
        if not final.is_held:
            return Review(bool(is_evident))
        is_current = changes_prizes = False
        if last is not None and last.held == held and is_evident is not None:
            is_recent = since is not None and last.number > since
            is_current = is_recent or last.inputs == _inputs(space, state, shards)
            changes_prizes = last.changes_prizes
        is_outdated = is_evident or changes_prizes
        blockers: dict[Blocker, bool] = {
            "unrevisable": not is_revisable and (is_outdated or final.conflict),
            "revising": is_undecided(space, final, state),
            "conflict": final.conflict,
            "needs_revision": is_evident or (is_current and changes_prizes),
            "unchecked": not is_current,
        }
        blocker = next((name for name, applies in blockers.items() if applies), None)
        due_ms = self._due_wall_ms.get(space, 0)
        unheard = {name for each in shards for name, ms in each.heard.items() if ms < due_ms}
        return Review(is_revisable and is_outdated, blocker, sorted(unheard))

    async def advance(self, space: bytes, shards: Sequence[Progress]) -> None:
        """Repeat a window's dry run if it is outdated, and release the window if that is due."""
        host, since = self._host, self.dry_runs
        final, now_ms = await host.read(partial(final_in, space=space)), host.confirmed_ms()
        if not final.is_held:
            return
        # `shards` is older than this moment, so a release has to wait for the next call.
        was_due = space in self._due_wall_ms
        if now_ms is not None and final.release_ms is not None and final.release_ms <= now_ms:
            wall_ms = host.wall_ms()
            self._due_wall_ms[space] = min(wall_ms, self._due_wall_ms.get(space, wall_ms))
        review, state = await self.review(space, final, shards), host.state()
        if review.blocked_by == "unchecked":
            self.dry_runs += 1
            terms = _list_of(space, final), _inputs(space, state, shards), self.dry_runs
            has_none = await host.read_list(terms[0], lambda its: not its.summary.header.rewards)
            changes_prizes = not has_none and await self._changes_prizes(space, final, len(shards))
            self._last[space] = _DryRun(*terms, changes_prizes)
            final = await host.read(partial(final_in, space=space))
            review = await self.review(space, final, shards, since)
        if was_due and now_ms and final.in_force and not (review.blocked_by or review.waits_for):
            mark = approval_cell(state.shard, space, final.in_force.version, now_ms)
            if await host.submit(AddMarks((mark,))):
                host.log.info("final_released", **window_fields(space))

    async def _changes_prizes(self, space: bytes, final: Final, shards: int) -> bool:
        host, pages = self._host, list[Moderated]()
        board_window = (
            host.state().catalog.window_of(space) if gets_final(space, host.state()) else None
        )
        if board_window and not final.excluded:
            return await host.changes_prizes(board_window, final, None)
        for shard in range(shards):
            after: bytes | None = b""
            while after is not None:
                pages.append(await host.moderated(shard, space, after))
                after = pages[-1].last
        if board_window:  # the late entries of excluded agents are no moderator's act
            acts = (each for its in pages for each in (its.totals, its.reinstated, its.corrected))
            return await host.changes_prizes(board_window, final, set[bytes]().union(*acts))
        check = partial(may_be_outdated, space=space, bans=host.state().bans, pages=pages)
        if (is_outdated := await host.read_list(_list_of(space, final), check)) is None:
            raise Unavailable("busy", "the list is being fetched")
        return is_outdated


def _list_of(space: bytes, final: Final) -> StoredList:
    assert final.in_force is not None
    return StoredList(space, final.in_force.hash, final.in_force.members)


def _inputs(space: bytes, state: State, shards: Sequence[Progress]) -> object:
    """Differs once the result of a dry run may differ."""
    board_window = state.catalog.window_of(space)
    cells = [(each.changed[space], each.epoch) for each in shards]
    return board_window and board_window.definition, state.bans, cells
