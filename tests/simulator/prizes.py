"""Plays disqualifications and reviews, and checks who has a row in final standings."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence

import msgpack
import msgspec

from agent.boards.finals.rows import FinalRow
from agent.crdt.cell import Key, Value
from agent.crdt.slot import Kind
from agent.replica.board_changes import Define
from agent.replica.final_marks import AddMarks, approval_cell
from agent.replica.moderation import LiftBan, SetBan
from agent.store.lists.marks import final_in
from tests.simulator import plain
from tests.simulator.agent import SimulatedAgent
from tests.simulator.certifying import finish
from tests.simulator.corrections import known_correction
from tests.simulator.events import Moderate
from tests.simulator.final_rows import rows_on


def in_oldest_window(agent: SimulatedAgent, event: Moderate) -> SetBan | LiftBan | None:
    """The operation of "disqualify" or "reinstate"; None if the board has no window that ends."""
    windows = map(agent.state.catalog.window_of, agent.disk.snapshot().spaces())
    for placed in windows:
        if placed is not None and placed.board.name == event.board and placed.ends:
            if event.act == "disqualify":
                return SetBan(event.member.encode(), placed.scope, None, "cheats", "ops")
            return LiftBan(event.member.encode(), placed.scope, "appeal", "ops")
    return None


def review_operation(
    agent: SimulatedAgent, event: Moderate, now_ms: int
) -> Define | AddMarks | None:
    """The operation of "review", "approve" or "release"; None if it would change nothing."""
    if event.act == "review":
        board = agent.state.catalog.find(event.board)
        if board is None or board.definition is None:
            return None
        return Define(
            board.name, msgspec.structs.replace(board.definition, review=event.key or None)
        )
    snapshot = agent.disk.snapshot()
    marks = tuple(
        approval_cell(None, space, final.in_force.version, now_ms)
        for space in snapshot.marked([Kind.CERTIFICATE])
        if (final := final_in(snapshot, space)).in_force and final.is_held
        if event.act == "approve" or finish(agent.certifying.is_ready(space, final))
    )
    return AddMarks(marks) if marks else None


def release_problems(agent: SimulatedAgent, approvals: AddMarks) -> list[str]:
    """A list that passes its review has every correction that the agent holds.

    A member with a ban is not checked, because its row may be left out, or stay without a prize.
    """
    cells, problems = agent.disk.values(), []
    gone, banned = plain.Gone(cells), {key[1] for key in cells if key[0].startswith(plain.BANS)}
    for (_, space, _), _ in approvals.cells:
        placed = agent.state.catalog.window_of(space)
        current = final_in(agent.disk.snapshot(), space).in_force
        if placed is None or current is None:
            continue
        listed = {row.member: row.score for row in rows_on(agent, space, current.hash) or ()}
        for (owner_space, member), slots in plain.by_owner(cells).items():
            is_corrected = owner_space == space and known_correction(slots) is not None
            if not is_corrected or gone.erased(member) or member in banned:
                continue
            standing = plain.score(placed.definition, slots)
            if listed.get(member) != (standing and standing.score):
                problems.append(f"{agent.name} releases without the correction of {member!r}")
    return problems


class Prizes:
    """Checks who has a row, by the cells of bans alone."""

    def __init__(self, seen: Counter[str]) -> None:
        self._seen = seen
        self._banned: dict[tuple[bytes, bytes], set[bytes]] = {}  # by list, when it was made

    def copied(
        self, agent: SimulatedAgent, space: bytes, hash_: bytes, rows: list[FinalRow]
    ) -> list[str]:
        """What is wrong with a new list that was made with the agent's present bans."""
        placed, cells = agent.state.catalog.window_of(space), agent.disk.values()
        assert placed is not None
        board, window = placed.board.name, plain.split(space)[1]
        own = f"{board}/{placed.board.generation}/{window}".encode()
        changes = _changes(cells, (b"", board.encode(), own))
        active = {(member, scope): value for member, scope, is_now, value in changes if is_now}
        active = {key: value for key, value in active.items() if value[0] % 2}
        lifted = {member for member, _, _, value in changes if _is_by_operator(value)}
        listed, hidden = {row.member for row in rows}, {member for member, _ in active}
        problems = [f"{agent.name} lists the banned {name!r}" for name in sorted(hidden & listed)]
        self._seen["list with a disqualification"] += any(scope == own for _, scope in active)

        closes_ms = plain.times_of(placed.definition, window)[0]
        banned = {member for (member, _), value in active.items() if value[1] > closes_ms}
        self._banned[space, hash_] = self._banned.get((space, hash_), banned) & banned
        current = final_in(agent.disk.snapshot(), space).in_force
        for member in sorted(self._banned.get((space, current.hash), ()) if current else ()):
            is_known = any(each[0] == member for each in changes)  # a lost disk takes bans along
            if member in listed and member not in lifted and is_known:
                problems.append(f"{agent.name}: the expiry of a ban lets {member!r} into {window}")
            self._seen["lifted ban in a revision"] += member in listed
        return problems


def _changes(
    cells: Mapping[Key, Value], scopes: Sequence[bytes]
) -> list[tuple[bytes, bytes, bool, Value]]:
    """The cells of bans in some scopes: member, scope, whether it is no history, and value."""
    return [
        (member, scope, b"\0" not in slot, value)
        for (space, member, slot), value in cells.items()
        if space.startswith(plain.BANS) and (scope := slot[1:].partition(b"\0")[0]) in scopes
    ]


def _is_by_operator(value: Value) -> bool:
    return value[0] % 2 == 0 and msgpack.unpackb(value[2])[1] != "until"
