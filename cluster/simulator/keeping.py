"""Garbage collection and moderation of a simulated agent, and what must hold of them.

What agent/retention/collector.py does on a timer, with the same pure functions and operations.
Here an event says when.
"""

from __future__ import annotations

from collections import Counter

from agent.boards.rules.base import Group
from agent.crdt.cell import Key, Row, Value
from agent.crdt.slot import Kind
from agent.entry import Entry
from agent.replica.collection import (
    ConfirmErasures,
    DeleteCells,
    DropSpaces,
    ForgetNames,
    SetRetentionMarks,
)
from agent.replica.entries import Write
from agent.replica.moderation import Erase, LiftBan, LiftExpiredBans, Retract, SetBan
from agent.replica.operation import Operation
from agent.replica.state import State
from agent.retention.due import look, passing_marks
from cluster.simulator import plain
from cluster.simulator.actors import Actors
from cluster.simulator.agent import SimulatedAgent
from cluster.simulator.events import Contrary, Moderate
from cluster.simulator.prizes import in_oldest_window

MARKED = {Kind.CLOSE: "window closed", Kind.ACK: "window acknowledged", Kind.COLLECTED: "collected"}
COMPENSATES = 64  # in the first byte of an incarnation: see rules.py, rule W
ENTRY_KINDS = b"+-MLCKHFOPNQU"


def keep(agent: SimulatedAgent, cells_max: int, now_ms: int, seen: Counter[str]) -> None:
    """Do what is due at an agent."""
    if not agent.takes_part:
        return
    agent.settle(now_ms)
    state, shared = agent.state, agent.certifying.certifier.expiry()
    snapshot = agent.disk.snapshot()
    due = look(snapshot, state, now_ms, (), promises=promises(state), shared=shared).due_marks
    for mark in due:
        seen[MARKED[mark.kind]] += 1
    operations: list[Operation] = [SetRetentionMarks(tuple(due))] if due else []
    over = agent.state.bans.over(now_ms)
    if over:
        operations.append(LiftExpiredBans(tuple(over)))
        seen["ban ended"] += len(over)
    if operations:
        agent.run(operations, now_ms)
    _drop(agent, cells_max, now_ms, seen)
    if agent.certifying.cutoff.erasures() is None:
        _erasures(agent, now_ms, seen)


def promises(state: State) -> bool:
    """Whether an agent may promise anything: it has read what it once knew."""
    return state.caught_up


def _drop(agent: SimulatedAgent, cells_max: int, now_ms: int, seen: Counter[str]) -> None:
    """Remove what may not be here any more, a part at a time."""
    snapshot = agent.disk.snapshot()
    spaces = tuple(look(snapshot, agent.state, now_ms, (), promises=False).collected[:cells_max])
    if spaces:
        cells = agent.disk.cells
        agent.run([DeleteCells(tuple(passing_marks(snapshot, spaces))), DropSpaces(spaces)], now_ms)
        seen["cells dropped"] += max(0, cells - agent.disk.cells)
    erased = agent.certifying.cutoff.erasures()
    erased = agent.state.erased if erased is None else erased
    if len(erased):
        keys = [row.key for _, row in agent.disk.rows() if erased.forbids(row)]
        if keys:
            seen["cells erased"] += len(keys)
            agent.run([DeleteCells(tuple(keys))], now_ms)
    ids = {tombstone.id for tombstone in erased.all()}
    if ids - agent.certifying.purged:
        agent.certifying.purged |= ids
        seen["name taken out of a final"] += agent.disk.purge_lists(erased)


def _erasures(agent: SimulatedAgent, now_ms: int, seen: Counter[str]) -> None:
    names = [member.name for member in agent.state.ring.active()]
    unfinished = agent.state.erased.unfinished()
    if ids := sorted(each.id for each in unfinished if agent.name not in each.confirmed):
        agent.run([ConfirmErasures(tuple(ids))], now_ms)
    ripe = agent.state.erased.ripe(names)
    if ripe and agent.state.caught_up:
        seen["name forgotten"] += 1
        agent.run([ForgetNames(ripe)], now_ms)


# --- who is dealt with ---------------------------------------------------------------------


def moderate(agent: SimulatedAgent, event: Moderate, now_ms: int, seen: Counter[str]) -> list[str]:
    """Play a `Moderate`; what is wrong with what it did."""
    if agent.closed:
        return []
    agent.settle_boards(now_ms)
    member = event.member.encode()
    operation: Operation
    match event.act:
        case "ban":
            operation = SetBan(member, event.board, event.until_ms, "cheats", "ops")
        case "lift":
            operation = LiftBan(member, event.board, "no", "ops")
        case "disqualify" | "reinstate":
            if (in_window := in_oldest_window(agent, event)) is None:
                return []
            operation = in_window
        case "erase":
            operation = Erase(member, event.at.to_bytes(16))
        case _:
            results = [
                row
                for _, row in agent.disk.rows()
                if row.member == member and row.slot == b"K" + event.key.encode()
            ]
            if not results:
                return []
            at_ms = plain.kept_at_ms(results[0].value)
            spaces = tuple(row.space for row in results)
            operation = Retract(event.board, member, event.key.encode(), at_ms, spaces)
    answer = agent.run([operation], now_ms)[0]
    if answer is True:
        seen[f"{event.act} done"] += 1
    return []


def contrary(
    one: SimulatedAgent,
    other: SimulatedAgent,
    event: Contrary,
    clocks: tuple[int, int],
    actors: Actors,
    seen: Counter[str],
) -> None:
    """Play a `Contrary`, where the flag is on at both places."""
    board = one.state.catalog.find(event.board)
    there = other.state.catalog.find(event.board)
    if one.closed or other.closed or board is None or there is None:
        return
    if board.definition is None or there.definition is None:
        return
    if board.definition.windows[0].name != "all" or board.generation != there.generation:
        return
    for agent, now_ms in ((one, clocks[0]), (other, clocks[1])):
        agent.settle(now_ms)
    key = (board.space, event.member.encode(), b"C" + event.actor.encode())
    values = [agent.disk.value(key) for agent in (one, other)]
    if values[0] is None or values[0] != values[1] or values[0][0] % 2 == 0:
        return
    for agent, now_ms, present in ((one, clocks[0], False), (other, clocks[1], True)):
        entry = Entry(event.member, actor=event.actor, present=present)
        agent.run([Write((Group(event.board, [entry], [0]),))], now_ms)
    value = other.disk.value(key)
    if value is not None and one.disk.value(key) != values[0]:
        seen["unlike here, like there"] += 1
        actors.said_again(key, value)


# --- what must hold ------------------------------------------------------------------------


def written_problems(agent: SimulatedAgent, rows: list[Row], now_ms: int) -> list[str]:
    """What an agent wrote and may not write.

    Entries into what it has closed or what is collected (rule 1), and marks before their time.

    `rows` are its own.
    """
    problems: list[str] = []
    if not rows:
        return problems
    cells = agent.disk.values()
    gone = plain.Gone(cells)
    for row in rows:
        if row.space == plain.MARKS and row.slot[:1] in (b"c", b"g"):
            problems += _mark_problems(agent, row, now_ms)
        if row.space[1:2] == b"~" or not plain.split(row.space)[1].startswith(WINDOWS):
            continue
        if row.slot[0] not in ENTRY_KINDS or row.slot.startswith(b"C~erased:"):
            continue
        if row.slot[:1] in b"+-" and row.slot[1] & COMPENSATES:
            continue
        if plain.closed_by(cells, agent.name, row.space) or gone.collected(row.space):
            problems.append(f"{agent.name} wrote into {plain.split(row.space)[1]}, which is closed")
    return problems


def _mark_problems(agent: SimulatedAgent, row: Row, now_ms: int) -> list[str]:
    prefix, _ = plain.split(row.member)
    board = agent.state.catalog.find(prefix[1 : 1 + prefix[0]].decode())
    if board is None or board.definition is None:
        return [f"{agent.name} set a mark of a board that it does not know"]
    window = row.body.decode()
    in_use = {counted.marks for counted in board.counted}
    if row.slot[:1] == b"g" and row.member not in in_use and not window.startswith("keys:"):
        # A removed series is due as soon as every agent has acknowledged it.
        names = agent.state.ring.names()
        acks = [agent.disk.value((*row[:2], b"a" + name.encode())) for name in names]
        if all(ack is not None and ack[2] >= row.body for ack in acks):
            return []
        return [f"{agent.name} collected the removed {window} without every acknowledgement"]
    closes_ms, ends_ms = plain.times_of(board.definition, window)
    due_ms = ends_ms if row.slot[:1] == b"g" else closes_ms
    if due_ms > now_ms:
        return [f"{agent.name} set {row.slot[:1]!r} for {window} {due_ms - now_ms} ms early"]
    return []


def member_problems(
    agent: SimulatedAgent, cells: dict[Key, Value], now_ms: int, there: set[str]
) -> list[str]:
    """Bans, retractions and erasures at the end, by the cells alone.

    there: the agents that took part until the end; names are forgotten once all have confirmed it.
    """
    forgets = {each.name for each in agent.state.ring.active()} <= there
    problems = []
    owners = plain.by_owner(cells)
    standing: set[tuple[bytes, str]] = set()
    for (space, member), slots in owners.items():
        for slot, value in slots.items():
            if space.startswith(b"\x05~bans") and b"\0" not in slot and value[0] % 2:
                standing.add((member, slot[1:].decode()))
                if value[1] and value[1] <= now_ms:
                    problems.append(f"{agent.name}: the ban of {member!r} was over at {value[1]}")
            if forgets and space == plain.ERASED and slot[:1] == b"E" and value[0] == 1:
                problems.append(f"{agent.name}: the name in {member.hex()} was not forgotten")
        taken_back = {slot[1:] for slot in slots if slot[:1] == b"X"}
        for (other, other_member), more in owners.items() if taken_back else ():
            if other_member != member or other[: 5 + other[0]] != space[: 5 + space[0]]:
                continue
            for key in taken_back:
                if b"K" + key in more and b"X" + key not in more and _is_counted(agent, other):
                    window = plain.split(other)[1]
                    problems.append(f"{agent.name}: {key!r} of {member!r} stands in {window}")
    members = {member for _, member in owners}
    for member in members:
        for board in ("laps", "clicks"):
            is_banned = bool({(member, board), (member, "")} & standing)
            if agent.state.bans.hides(member, board) != is_banned:
                problems.append(f"{agent.name}: hides {member!r} on {board}: {not is_banned}")
    return problems


def _is_counted(agent: SimulatedAgent, space: bytes) -> bool:
    """Whether a space is a window of its board as it is defined now: an overruled definition may
    have had others."""
    prefix, window = plain.split(space)
    board = agent.state.catalog.find(prefix[1 : 1 + prefix[0]].decode())
    if board is None or board.definition is None:
        return False
    name = plain.name_of(window)
    names = {counted.series.name for counted in board.counted if counted.prefix == prefix}
    return name in names and plain.start_of(window) >= board.opens.get(name, -(2**62))


WINDOWS = ("hour:", "day:", "season:", "keys:")
