"""Plans and writes the merge of a guest into a user, who may be in different shards.

A merge never creates points: the guest's debits are durable before the user's credits, or in the
same transaction. Plans come from snapshots, so a write in between has the same outcome as a
concurrent one in another region.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from agent.boards.bans import window_scope
from agent.boards.catalog import Board, BoardWindow
from agent.boards.definition import COUNTERS
from agent.boards.rules.base import ReadSet
from agent.boards.rules.merge import Cells, credited, debited
from agent.boards.rules.sum import Sum
from agent.boards.windows.routing import WindowRouting
from agent.crdt.adjustment import ADJUSTMENT_SLOT, MARKED, OVERLAY_SLOT, adjustment_in
from agent.crdt.cell import Key, Row
from agent.crdt.group import GROUP_KINDS, tier_of_division
from agent.crdt.slot import COUNTER_KINDS
from agent.crdt.space import PROFILES_SPACE
from agent.crdt.total import score_of
from agent.crdt.transfer import TARGET, flags_of, target_slot
from agent.errors import Conflict, MemberErased, OutOfRange, Unavailable
from agent.limits import COUNTER_SLOT_MAX
from agent.replica.corrections import mark_board
from agent.replica.features import MERGES
from agent.replica.grouping import GroupWriter
from agent.replica.join import Join
from agent.replica.operation import Operation
from agent.replica.state import State, WorkingSet
from agent.replica.write_batch import WriteBatch

CLOSING_MS = 2_000  # between shards: a window must stay open for this long after the debit


class Pair(NamedTuple):
    """The members of a merge."""

    guest: bytes
    user: bytes

    def check(self, state: State, scopes: Iterable[str]) -> None:
        """Reject erased names, and a guest that is banned in one of these scopes."""
        state.ring.require(MERGES)
        for field, name in zip(("member", "into"), self, strict=True):
            if state.erased.closed(name):
                raise MemberErased(field)
        for scope in scopes:
            if state.bans.hides(self.guest, scope):
                text = f"is banned on {f'board {scope!r}' if scope else 'all boards'}"
                hint = "a merge would evade the ban; repeat it after the ban has ended"
                raise Conflict("member_banned", text, field="member", hint=hint)

    def check_target(self, guest: dict[bytes, Cells], user: dict[bytes, Cells]) -> None:
        """Unless the merge is a repeat, reject it if either member was already merged away."""
        if any(target_slot(space, self.user) in cells for space, cells in guest.items()):
            return
        for field, by_space in (("member", guest), ("into", user)):
            if any(flags_of(slot) == TARGET for cells in by_space.values() for slot in cells):
                hint = "a merge is permanent; use the member that remained"
                text = "was already merged into another member"
                raise Conflict("already_merged", text, field=field, hint=hint)


class Skip(NamedTuple):
    """Why a score does not move: a stable code, and a text."""

    reason: str
    detail: str


CLOSED = Skip("closed", "the window has closed")
INTERRUPTED = Skip("interrupted", "the window closed after the score had left, before it arrived")
DISQUALIFIED = Skip("disqualified", "the member is disqualified")


class Change(NamedTuple):
    """The cells to write for one member. A group's cell only names the group or tier to assign."""

    space: bytes
    member: bytes
    cells: Cells


def unsupported(board: Board) -> Skip | None:
    """Why none of a board's scores can move."""
    rule = board.scoring
    if board.has_items or board.name == COUNTERS:
        return Skip("unsupported", "items and counters are not merged")
    if rule.register or rule.counts_by_agent:
        return None
    what = "kept results" if "results" in rule.options else f"scores of rule {rule.name!r}"
    return Skip("unsupported", f"{what} are not merged")


def slidings_over(window: BoardWindow) -> list[str]:
    """The names of the sliding windows that read a window."""
    return [each.name for each in window.board.slidings if each.counted == window.counted]


def obstacle(state: State, space: bytes, guest: bytes, at_ms: int) -> Skip | None:
    """Why a window must not change at a time. A bucket has no final standings, so it can."""
    if space == PROFILES_SPACE:
        return None
    if (window := state.catalog.window_of(space)) is None:
        raise Unavailable("busy", "a board's definition is changing", hint="retry shortly")
    if state.marks.collects(space):
        return Skip("closed", "the window has expired")
    routing = WindowRouting([window.counted], state.marks, state.agent, at_ms)
    if window.counted.shown and not routing.at(window.window.start_ms).open:
        return CLOSED
    board, ids = window.board, (window.window.id, *slidings_over(window))
    scopes = (window_scope(board.scope, board.generation, each) for each in ids)
    return DISQUALIFIED if any(state.bans.hides(guest, scope) for scope in scopes) else None


def cells_of(
    load: Callable[[ReadSet], WorkingSet], member: bytes, spaces: Iterable[bytes]
) -> dict[bytes, Cells]:
    """A member's verified cells, by space."""
    groups = load(ReadSet(groups={(space, member, b"") for space in spaces})).groups
    return {group[0]: {row.slot: row.value for row in rows} for group, rows in groups.items()}


def plan(
    window: BoardWindow, pair: Pair, guest: Cells, user: Cells, skip: Skip | None
) -> tuple[Change, Change] | Skip | None:
    """The debit and the credit in a window whose obstacle is `skip`; None if nothing is left."""
    rule, space = window.board.scoring, window.space
    emptied = debited(rule, guest, is_shown=window.counted.shown)
    debit = dict(sorted(emptied.items() - guest.items()))
    credit = dict(sorted(credited(rule, space, pair.guest, emptied, user).items() - user.items()))
    if skip and (debit or credit):
        return INTERRUPTED if skip == CLOSED and not debit else skip
    if debit and isinstance(rule, Sum):  # an amount that has already left must arrive
        if any(s[0] in COUNTER_KINDS and v[0] > COUNTER_SLOT_MAX for s, v in debit.items()):
            return Skip("out_of_range", "the amount is too large for a counter")
        before = score_of(user.items())
        try:
            rule.check_merge(before, score_of((user | credit).items()) - before, window.window.id)
        except OutOfRange as error:
            return Skip("out_of_range", error.text)
    has_score = bool(credit)
    for grouping in () if skip else window.definition.groups or ():
        value, is_allowed = guest.get(grouping.slot), has_score or grouping.size is None
        if value and value[2] and is_allowed and grouping.slot not in user and not grouping.tiers:
            group = tier_of_division(value[2].decode()).encode() if grouping.size else value[2]
            credit[grouping.slot] = (0, 0, group)
    if not (debit or credit):
        return None
    debit[target_slot(space, pair.user)] = MARKED
    return Change(space, pair.guest, debit), Change(space, pair.user, credit)


@dataclass(frozen=True, slots=True)
class WriteMerge(Operation):
    """Write planned changes, if all of their windows stay open for `closing_ms`."""

    pair: Pair
    changes: Sequence[Change]
    closing_ms: int = 0

    from_client = True

    @property
    def cost(self) -> int:
        """The number of cells."""
        return 1 + sum(len(change.cells) for change in self.changes)

    def reads(self, batch: WriteBatch) -> ReadSet:
        """The cells to write, and whatever else decides their members' standings."""
        keys = set[Key]()
        for space, member, cells in self.changes:
            slots, window = [*cells], batch.state.catalog.window_of(space)
            if window and (register := window.board.scoring.register):
                slots += OVERLAY_SLOT, register.to_bytes()
            if removal := adjustment_in(cells.get(OVERLAY_SLOT)):
                slots.append(removal.since_slot)
            keys.update((space, member, slot) for slot in slots)
        return ReadSet(keys, {key[:2] for key in keys if key[2][0] in COUNTER_KINDS})

    def apply(self, batch: WriteBatch) -> bool:
        """Check every window again, then write."""
        state, join = batch.state, Join(batch)
        self.pair.check(state, ())
        for space in {change.space for change in self.changes}:
            if skip := obstacle(state, space, self.pair.guest, batch.now_ms + self.closing_ms):
                raise Unavailable("busy", f"during the merge: {skip.detail}", hint="repeat it")
        for space, member, cells in self.changes:
            window = state.catalog.window_of(space)
            if window and (ADJUSTMENT_SLOT in cells or OVERLAY_SLOT in cells):
                mark_board(batch, window.board, removal=True)
            scores = [slot for slot in cells if slot[0] not in GROUP_KINDS]
            for slot in scores:
                join.adopt(Row(space, member, slot, *cells[slot], 0, 0))
            if window and window.definition.groups and member == self.pair.user:
                groups = GroupWriter(window.board, batch, batch.writer())
                for each in window.definition.groups:
                    if value := cells.get(each.slot):
                        groups.assign(
                            space, member, (each, each.slot, value[2]), None, imports=True
                        )
                groups.seat_entrants(space, [member] if scores else [])
                batch.write_all(groups.values)
        return bool(self.changes)
