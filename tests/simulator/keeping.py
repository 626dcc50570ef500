"""Garbage collection and moderation of a simulated agent, and what must hold of them.

The product decides what expires and which cells an erasure deletes; an event says when. Erasures
are confirmed without the stages that need real files or Redis (agent/retention/eraser.py).
"""

from __future__ import annotations

from collections import Counter

from agent.boards.due_marks import DueMark
from agent.boards.rules.counting import BoardEntries
from agent.crdt.cell import Key, Row, Value
from agent.crdt.slot import Kind
from agent.crdt.space import board_prefix
from agent.entry import Entry
from agent.replica.collection import ConfirmErasures, DeleteCells, ForgetNames, SetRetentionMarks
from agent.replica.entries import Write
from agent.replica.final_marks import AddMarks
from agent.replica.moderation import Erase, LiftBan, LiftExpiredBans, Retract, SetBan
from agent.replica.operation import Operation
from agent.replica.state import State
from agent.retention.due import lift_operations, mark_operations, removal
from agent.retention.purge import CellSearch
from agent.store.lists.marks import final_in
from tests.simulator import plain
from tests.simulator.actors import Actors
from tests.simulator.agent import SimulatedAgent
from tests.simulator.certifying import finish
from tests.simulator.events import Contrary, Moderate
from tests.simulator.full_scan import expiry_problems
from tests.simulator.prizes import in_oldest_window, release_problems, review_operation

MARKED = {Kind.CLOSE: "window closed", Kind.ACK: "window acknowledged", Kind.COLLECTED: "collected"}
MARKED[Kind.DELETED] = "deletion marked"
COMMITS_MAX = 1_000  # more than any turn has
COMPENSATES = 64  # in the first byte of an incarnation: see rules.py, rule W
ENTRY_KINDS = b"+-MLCKHFOPNQU"


def keep(agent: SimulatedAgent, commits_max: int, now_ms: int, seen: Counter[str]) -> None:
    """Run the collector for some commits; after an interruption, to the end of its next turn."""
    if not agent.takes_part:
        return
    agent.settle(now_ms)
    for operation in agent.uncommitted:
        seen["collector resumed"] += 1
        agent.run([operation], now_ms)
        commits_max = COMMITS_MAX
    expiry, marks = agent.certifying.expiry, mark_operations(_due_marks(agent, now_ms))
    operations: list[SetRetentionMarks | LiftExpiredBans]
    operations = [*marks, *lift_operations(agent.state, now_ms)]
    for operation in operations:
        if isinstance(operation, SetRetentionMarks):
            seen.update(MARKED[mark.kind] for mark in operation.marks)
        else:
            seen["ban ended"] += len(operation.bans)
    agent.uncommitted = operations[commits_max:]
    agent.looked = (agent.state, now_ms) if agent.uncommitted else agent.looked
    for operation in operations[:commits_max]:
        agent.run([operation], now_ms)
    if agent.uncommitted:
        return
    if operations:
        _due_marks(agent, now_ms)
    if collected := sorted(expiry.collecting):
        cells, (deletions, drop) = agent.disk.cells, removal(agent.disk.snapshot(), collected)
        agent.run([*deletions, drop], now_ms)
        expiry.dropped(drop.spaces)
        seen["cells dropped"] += max(0, cells - agent.disk.cells)
    _erase(agent, now_ms, seen)


def _due_marks(agent: SimulatedAgent, now_ms: int) -> list[DueMark]:
    state, expiry, certifier = agent.state, agent.certifying.expiry, agent.certifying.certifier
    expiry.tick(*(times := (now_ms, agent.heard.at(state, now_ms, now_ms))))
    with expiry.agenda.taking() as boards:
        marks = finish(expiry.look(sorted(boards, key=board_prefix), state, *times))
    agent.disk.problems += expiry_problems(
        expiry, marks, certifier, agent.disk.snapshot(), state, times
    )
    return marks


def _erase(agent: SimulatedAgent, now_ms: int, seen: Counter[str]) -> None:
    """Purge up to a moderation cutoff; without one, also confirm erasures and forget names."""
    before_cutoff = agent.certifying.cutoff.erasures()
    erased = agent.state.erased if before_cutoff is None else before_cutoff
    if ids := {tombstone.id for tombstone in erased.all()} - agent.purged:
        agent.purged |= ids
        names = [each.name for each in erased.unfinished() if each.name and each.id in ids]
        search = CellSearch(erased, names if len(names) == len(ids) else None)
        while not search.done:
            if keys := search.step(agent.disk.snapshot()).cells:
                seen["cells erased"] += len(keys)
                if isinstance(agent.run([DeleteCells(tuple(keys))], now_ms)[0], Exception):
                    agent.purged -= ids
                    return
        seen["name taken out of a final"] += agent.disk.purge_lists(erased)
    if before_cutoff is not None:
        return
    if new := sorted(each.id for each in erased.unfinished() if agent.name not in each.confirmed):
        agent.run([ConfirmErasures(tuple(new))], now_ms)
    if agent.state.caught_up and (ripe := agent.state.erased.ripe(agent.state.ring.names())):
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
        case "review" | "approve" | "release":
            if (of_review := review_operation(agent, event, now_ms)) is None:
                return []
            if event.act == "release" and isinstance(of_review, AddMarks):
                agent.disk.problems += release_problems(agent, of_review)
            operation = of_review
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
        agent.run([Write((BoardEntries(event.board, [entry], [0]),))], now_ms)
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
        is_mark = row.space == plain.MARKS and row.slot[:1] in (b"c", b"g")
        # A mark of an interrupted turn had to be due when the collector looked.
        if is_mark and (not agent.looked or _mark_problems(agent, row, *agent.looked)):
            problems += _mark_problems(agent, row, agent.state, now_ms)
        if row.space[1:2] == b"~" or not plain.split(row.space)[1].startswith(WINDOWS):
            continue
        if row.slot[0] not in ENTRY_KINDS or row.slot.startswith(b"C~erased:"):
            continue
        if row.slot[:1] in b"+-" and row.slot[1] & COMPENSATES:
            continue
        if row.slot[:1] in b"OPN" and final_in(agent.disk.snapshot(), row.space).is_held:
            continue  # a correction
        if plain.closed_by(cells, agent.name, row.space) or gone.collected(row.space):
            problems.append(f"{agent.name} wrote into {plain.split(row.space)[1]}, which is closed")
    return problems


def _mark_problems(agent: SimulatedAgent, row: Row, state: State, now_ms: int) -> list[str]:
    prefix, _ = plain.split(row.member)
    board = state.catalog.find(prefix[1 : 1 + prefix[0]].decode())
    if board is None or board.definition is None:
        return [f"{agent.name} set a mark of a board that it does not know"]
    window = row.body.decode()
    in_use = {counted.marks for counted in board.counted}
    if row.member not in in_use and not window.startswith("keys:"):
        # A removed series is due as soon as every agent has acknowledged it.
        names = state.ring.names()
        acks = [agent.disk.value((*row[:2], b"a" + name.encode())) for name in names]
        if row.slot[:1] == b"g" and all(ack is not None and ack[2] >= row.body for ack in acks):
            return []
        return [f"{agent.name} set {row.slot[:1]!r} for the removed {window} too early"]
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
