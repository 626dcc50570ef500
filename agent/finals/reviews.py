"""Decides what blocks the release of a held window.

Its list is outdated if a revision would change a prize, or the score of a corrected member. A dry
run decides that once. Later bans are looked up in the list, so that a stream of them does not
repeat it. It is repeated after a change of the scores, and when a ban is lifted.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal, NamedTuple, Protocol, TypeAlias, TypeVar

from agent.boards.bans import scopes_over
from agent.boards.catalog import BoardWindow
from agent.boards.finals.protocol import Final
from agent.crdt.space import BANS_SPACE
from agent.entry import ERASED_ACTOR
from agent.errors import Unavailable
from agent.finals.expired_bans import banned_among
from agent.finals.moderated import may_change_prizes, misses_correction
from agent.finals.removed import Effect, has_prize, offers_prizes, scope_of
from agent.finals.shard_calls import Moderated, Progress
from agent.finals.steps import gets_final, is_undecided
from agent.replica.state import State
from agent.store.committer import Commit
from agent.store.lists.list_file import ListReader, StoredList
from agent.store.reads import Snapshot

Result = TypeVar("Result")
Blocker: TypeAlias = Literal["unrevisable", "revising", "conflict", "needs_revision", "unchecked"]

LOOKUPS_MAX = 10_000  # more changed bans are left to a dry run


class Review(NamedTuple):
    """The state of a certified window. `waits_for` delays only the timer, not an approval."""

    needs_revision: bool
    blocked_by: Blocker | None = None
    waits_for: Sequence[str] = ()


class _DryRun(NamedTuple):
    """`removals` only matter if the list `is_outdated`: one may have undone the change."""

    inputs: object
    removals: object
    number: int
    is_outdated: bool


@dataclass(slots=True)
class _Check:
    """What is known about the current list of a held window.

    changed_bans: the members to look up, each with the lsn of its last change.
    banned_winners: those that the lookups have found.
    doubts: the number of changes that a lookup cannot decide.
    """

    stored: StoredList
    dry_run: _DryRun | None = None
    changed_bans: dict[bytes, int] = field(default_factory=dict)
    banned_winners: set[bytes] = field(default_factory=set)
    doubts: int = 0

    def note_ban(self, member: bytes, lsn: int) -> None:
        """Note that a member's bans have changed. An erased member's alias has no row to find."""
        if member.startswith(ERASED_ACTOR) or len(self.changed_bans) >= LOOKUPS_MAX:
            self.doubt_all()
        else:
            self.changed_bans[member] = lsn

    def doubt_all(self) -> None:
        """Leave all changes so far to the next dry run."""
        self.changed_bans, self.banned_winners, self.doubts = {}, set(), self.doubts + 1

    def take(
        self, changed: Mapping[bytes, int], banned: Collection[bytes], wins: Mapping[bytes, bool]
    ) -> None:
        """Record a lookup, unless a concurrent one has. `wins` has the members with a row.

        A member whose ban was lifted may enter, or have a changed score that the ban has hidden.
        """
        for member in changed.keys() & self.changed_bans.keys():
            self.banned_winners.discard(member)
            if member in banned and wins.get(member):
                self.banned_winners.add(member)
            self.doubts += member not in banned
            if self.changed_bans[member] == changed[member]:
                del self.changed_bans[member]


class Host(Protocol):
    """The agent around `Reviews`. Any awaited call may raise a `TallyringError`."""

    def state(self) -> State:
        """The newest durable state."""

    async def read(self, function: Callable[[Snapshot], Result]) -> Result:
        """Run a function over a snapshot."""

    async def read_list(
        self, stored: StoredList, function: Callable[[ListReader], Result]
    ) -> Result | None:
        """Run a function over a list; None if that cannot be read."""

    async def expired_bans(self, space: bytes, final: Final) -> Collection[bytes]:
        """Call `ExpiredBans.find`."""

    async def revision_effect(
        self, board_window: BoardWindow, final: Final, only: set[bytes] | None
    ) -> Effect:
        """Call `removed.revision_effect` with the members of all shards."""

    async def moderated(self, shard: int, space: bytes, after: bytes) -> Moderated:
        """Call `moderated.moderated_after` in a shard."""


def progress_of(state: State, seeds: Sequence[str], spaces: Sequence[bytes]) -> Progress:
    """A shard's progress for some windows. `seeds` are those that may be unknown agents."""
    heard = {peer.name: state.times.get(peer.name, 0) for peer in state.ring.peers_of(state.agent)}
    heard |= dict.fromkeys(seeds if state.caught_up else [*seeds, state.agent], 0)
    changed = {space: max(state.touched.get(space, 0), state.touched_floor) for space in spaces}
    changed |= {space: state.lsn for space in spaces if not gets_final(space, state)}  # not tracked
    return Progress(heard, changed, (state.boot.nonce, len(state.erased)))


class Reviews:
    """Checks the held windows, in shard 0. Call `committed` after each commit.

    Attributes:
        dry_runs: how many have begun.
    """

    def __init__(self, host: Host) -> None:
        self._host = host
        self._checks: dict[bytes, _Check] = {}
        self.dry_runs = 0

    def forget(self, space: bytes) -> None:
        """Forget a window that is no longer held."""
        self._checks.pop(space, None)

    def committed(self, commit: Commit) -> None:
        """Note the changed bans. Their history counts too, because it shows the expired ones."""
        outcomes = [outcome for outcome in commit.outcomes if BANS_SPACE in outcome.spaces]
        for space, check in self._checks.items() if outcomes or commit.repaired else ():
            scopes = {scope.encode() for scope in scopes_over(scope_of(space))}
            for row in (row for outcome in outcomes for row in outcome.rows):
                if row.space == BANS_SPACE and row.slot[1:].partition(b"\0")[0] in scopes:
                    check.note_ban(row.member, commit.state.lsn)
            if commit.repaired:
                check.doubt_all()

    async def review(
        self, space: bytes, final: Final, shards: Sequence[Progress] = (), since: int | None = None
    ) -> Review:
        """The state of a certified window, for the timer and for every request. It runs no dry run.

        Args:
            shards: the progress of all shards; empty if it is unknown.
            since: an earlier value of `dry_runs`. A dry run that began after it counts as current,
                so that continuous moderation cannot block a large window forever.
        """
        state, stored = self._host.state(), _list_of(space, final)
        is_revisable = gets_final(space, state)
        disqualified = state.bans.disqualified(scope_of(space))
        if not final.is_held and not (is_revisable and disqualified):
            return Review(False)
        facts = await self._host.read_list(
            stored, lambda reader: (any(reader.find_all(disqualified)), offers_prizes(reader))
        )
        lists_disqualified, has_prizes = facts or (False, True)
        if not final.is_held:
            return Review(lists_disqualified)
        is_current = is_outdated = False
        is_evident = lists_disqualified and not has_prizes  # the game may then pay any row
        check = self._checks.get(space)
        if check and check.stored == stored and await self._look_up_bans(check, final):
            is_current = facts is not None and self._is_current(check, shards, since)
            is_evident = is_evident or bool(check.banned_winners)
            is_outdated = bool(check.dry_run and check.dry_run.is_outdated)
        is_outdated = is_outdated or is_evident
        blockers: dict[Blocker, bool] = {
            "unrevisable": not is_revisable and (is_outdated or final.conflict),
            "revising": is_undecided(space, final, state),
            "conflict": final.conflict,
            "needs_revision": is_evident or (is_current and is_outdated),
            "unchecked": not (is_current and shards),
        }
        blocker = next((name for name, applies in blockers.items() if applies), None)
        return Review(is_revisable and (is_outdated or lists_disqualified), blocker)

    async def refresh(self, space: bytes, final: Final, shards: Sequence[Progress]) -> None:
        """Repeat a held window's dry run if it is outdated."""
        stored, check = _list_of(space, final), self._checks.get(space)
        if check is None or check.stored != stored:
            check = self._checks[space] = _Check(stored)
        if (await self.review(space, final, shards)).blocked_by == "unchecked" and shards:
            self.dry_runs += 1
            terms = *self._inputs(check, shards), self.dry_runs
            check.dry_run = _DryRun(*terms, await self._is_outdated(space, final, len(shards)))

    async def _look_up_bans(self, check: _Check, final: Final) -> bool:
        """Decide the changed bans by the list; false if that cannot be read."""
        if not (changed := dict(check.changed_bans)):
            return True
        space = check.stored.space
        banned = await self._host.read(lambda view: banned_among(view, changed, space, final))
        wins = await self._host.read_list(
            check.stored,
            lambda reader: {name: has_prize(reader, row) for name, row in reader.find_all(changed)},
        )
        if wins is not None:
            check.take(changed, banned, wins)
        return wins is not None

    def _inputs(self, check: _Check, shards: Sequence[Progress]) -> tuple[object, object]:
        """The `inputs` and `removals` of a dry run that would begin now."""
        state, space = self._host.state(), check.stored.space
        board_window = state.catalog.window_of(space)
        cells = [(each.changed[space], each.epoch[0]) for each in shards]
        inputs = board_window and board_window.definition, cells, check.doubts
        return inputs, (state.bans, [each.epoch[1] for each in shards])

    def _is_current(self, check: _Check, shards: Sequence[Progress], since: int | None) -> bool:
        if (last := check.dry_run) is None:
            return False
        inputs, removals = self._inputs(check, shards)
        is_same = last.inputs == inputs and (not last.is_outdated or last.removals == removals)
        return is_same or (since is not None and last.number > since)

    async def _is_outdated(self, space: bytes, final: Final, shards: int) -> bool:
        """A dry run decides most windows. The others need to know who was moderated."""
        host, state = self._host, self._host.state()
        board_window = state.catalog.window_of(space) if gets_final(space, state) else None
        pages, moderated = None, None
        if board_window and final.excluded:  # their late entries are no moderator's act
            pages = await self._moderated(space, shards)
            acts = (each for its in pages for each in (its.totals, its.reinstated, its.corrected))
            moderated = set[bytes]().union(*acts)
        if board_window:
            effect = await host.revision_effect(board_window, final, moderated)
            if effect is not Effect.SCORES:
                return effect is Effect.PRIZES
        if pages is None:
            pages = await self._moderated(space, shards)
        return await self._misses_act(space, final, pages, has_dry_run=board_window is not None)

    async def _moderated(self, space: bytes, shards: int) -> list[Moderated]:
        pages = list[Moderated]()
        for shard in range(shards):
            after: bytes | None = b""
            while after is not None:
                pages.append(await self._host.moderated(shard, space, after))
                after = pages[-1].last
        return pages

    async def _misses_act(
        self, space: bytes, final: Final, pages: Sequence[Moderated], *, has_dry_run: bool
    ) -> bool:
        """Whether the list misses a correction or, without a dry run, any act that may count."""
        host, scope = self._host, scope_of(space)
        expired, state = await host.expired_bans(space, final), host.state()
        is_erased = state.erased.in_space(space).closed

        def is_banned(member: bytes) -> bool:
            return state.bans.hides(member, scope) or member in expired

        def check(reader: ListReader) -> bool:
            if misses_correction(reader, pages, lambda each: is_banned(each) or is_erased(each)):
                return True
            return not has_dry_run and may_change_prizes(reader, pages, is_banned)

        if (is_outdated := await host.read_list(_list_of(space, final), check)) is None:
            raise Unavailable("busy", "the list is being fetched")
        return is_outdated


def _list_of(space: bytes, final: Final) -> StoredList:
    assert final.in_force is not None
    return StoredList(space, final.in_force.hash, final.in_force.members)
