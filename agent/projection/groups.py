"""Reads members' groups from the store and turns them into updates of a window's group index."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Literal

from agent.boards.catalog import BoardWindow
from agent.crdt.cell import Row
from agent.crdt.group import GROUP_KINDS, erased_seat
from agent.crdt.slot import Kind
from agent.entry import ERASED_ACTOR
from agent.projection.projected import Projected
from agent.ranks.group_index import NO_SCORE, IndexUpdate, sort_key
from agent.store.lookup import above
from agent.store.reads import Snapshot
from agent.store.snapshot import SqliteSnapshot

PAGE_CELLS = 250


def add_changed_groups(rows: Iterable[Row], members: list[Projected], start: int) -> None:
    """Add the group cells among one window's changed rows to its members, `members[start:]`."""
    by_name: dict[bytes, Projected] = {}
    for space, name, slot, _, _, group, _, _ in rows:
        if slot[0] not in GROUP_KINDS:
            continue
        by_name = by_name or {each.member: each for each in members[start:]}
        member = by_name.get(name)
        if member is None:
            member = by_name[name] = Projected(space, name, None, 0, keeps_score=True)
            members.append(member)
        if member.groups is None:
            member.groups = {}
        member.groups[slot] = group


def add_stored_groups(
    snapshot: SqliteSnapshot, board_window: BoardWindow, members: Sequence[Projected]
) -> None:
    """Set each member's `groups` to all of its stored groups in the window."""
    space, slots = (
        board_window.space,
        [grouping.slot for grouping in board_window.definition.groups or ()],
    )
    values = snapshot.values_of((space, each.member, slot) for each in members for slot in slots)
    for each in members:
        stored = {slot: values.get((space, each.member, slot)) for slot in slots}
        each.groups = {slot: value[2] if value else b"" for slot, value in stored.items()}


def names_after(snapshot: SqliteSnapshot, space: bytes, after: bytes, limit: int) -> list[bytes]:
    """The members of the next `limit` cells, without reading the rest of the last one's cells."""
    cells = snapshot.stored_after(space, (after, above(b"")), None, limit)
    return [*dict.fromkeys(cell.row.member for cell in cells)]


def erased_seat_holders(snapshot: Snapshot, space: bytes) -> set[bytes]:
    """The pseudonyms that keep the seats of a window's erased members. They have no other cells."""
    names, after = set[bytes](), (ERASED_ACTOR, b"")
    while True:
        cells = snapshot.cells_after(space, *after, PAGE_CELLS)
        rows = [row for row, _ in cells if row.member.startswith(ERASED_ACTOR)]
        seats = (row for row in rows if row.slot[0] == Kind.SEAT)
        names.update(row.member for row in seats if row.value == erased_seat(row.body))
        if len(rows) < PAGE_CELLS:
            return names
        after = rows[-1].member, rows[-1].slot


def index_updates(board_window: BoardWindow, members: Iterable[Projected]) -> list[IndexUpdate]:
    """The group index updates for these members; a member's last occurrence wins."""
    prefixes = [
        (each.slot, f"{each.name}:".encode()) for each in board_window.definition.groups or ()
    ]
    updates: dict[bytes, IndexUpdate] = {}
    for each in members:
        member, composite, groups = each.member, each.composite, each.groups
        key = NO_SCORE if composite is None else sort_key(int(composite))
        names: list[bytes | Literal[False]] | Literal[False] = False
        if groups is not None:
            names = []
            for slot, prefix in prefixes:  # `group_name`, inlined to save a call per member
                value = groups.get(slot)
                names.append(False if value is None else value and prefix + value)
        updates[member] = member, False if each.keeps_score else key, names
    return [*updates.values()]
