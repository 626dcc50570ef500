"""Counts entries together with the groups that they name, and seats members in divisions.

Groups are validated before the board's rule runs, so a rejected entry changes nothing. The rule
itself knows nothing about them.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from operator import attrgetter
from typing import TypeAlias

from agent.boards.catalog import Board
from agent.boards.groupings import Grouping, find_grouping, value_bytes
from agent.boards.rules.base import Cells, Effect, Group, ReadSet, Writer, count_each
from agent.boards.windows.routing import Route
from agent.crdt import group as groups
from agent.crdt import hybrid_clock
from agent.crdt.cell import Key, Value
from agent.entry import Entry, given_time, load_time_ms
from agent.errors import Malformed, Refused, drop_frames
from agent.replica.undated_retries import UndatedRetries, recent_key_cells

_groups_of = attrgetter("groups")


Named: TypeAlias = tuple[Grouping, bytes, bytes]
"""A validated group of an entry: its grouping, its slot, and its value or tier."""


class GroupWriter:
    """Validates the groups of one board's entries, and collects the changed cells in `values`."""

    def __init__(self, board: Board, cells: Cells, writer: Writer) -> None:
        assert board.definition is not None
        self._groupings = board.definition.groups
        self._by_name = {
            each.name: (each, each.slot, f"groups.{each.name}") for each in self._groupings or ()
        }
        self._cells = cells
        self._writer = writer
        self.values: dict[Key, Value] = {}

    def checked(self, given: Mapping[str, str | None]) -> list[Named]:
        """Validate the `groups` of an entry; raises Malformed."""
        named = []
        for name, text in given.items():
            if name not in self._by_name:
                find_grouping(self._groupings, name, "groups")  # raises
            grouping, slot, field = self._by_name[name]
            if text is None and grouping.size is not None:
                raise Malformed("expected a tier; a member cannot leave its division", field=field)
            named.append((grouping, slot, b"" if text is None else value_bytes(text, field)))
        return named

    def assign(
        self, space: bytes, member: bytes, named: Named, at_ms: int | None, *, imports: bool = False
    ) -> bool:
        """Put a member into a group of one window; returns whether its group changed.

        Args:
            at_ms: the entry's own time, if it has one.
            imports: the group comes with an imported score, so entries override it.
        """
        grouping, slot, group = named
        key, now_ms = (space, member, slot), self._writer.now_ms
        current = self.values.get(key) or self._cells.value(key)
        if grouping.size is not None:
            if current is not None:
                return False
            value: Value | None = groups.seat(self._take_seat(space, grouping, group), now_ms)
        elif imports:
            value = groups.imported(current, group, now_ms)
        else:
            value = groups.named(current, group, at_ms, now_ms)
        if value is None:
            return False
        self.values[key] = value
        return value[2] != (b"" if current is None else current[2])

    def has_group_since(self, space: bytes, member: bytes, named: Named, at_ms: int) -> bool:
        """Whether an entry of this time, or a later one, has decided the member's group."""
        key = (space, member, named[1])
        current = self.values.get(key) or self._cells.value(key)
        return current is not None and current[0] >= hybrid_clock.of_ms(at_ms)

    def _take_seat(self, space: bytes, grouping: Grouping, tier: bytes) -> bytes:
        """Take the next seat of a tier; returns its division."""
        assert grouping.size is not None
        inc = self._writer.inc
        key = (space, groups.DIVISIONS_MEMBER, groups.open_division_slot(inc, grouping.name, tier))
        current = self.values.get(key) or self._cells.value(key)
        value = self.values[key] = groups.with_seat_taken(current, grouping.size)
        return groups.division_name(tier, inc, value[0])


def entry_reads(board: Board, entries: Sequence[Entry], writer: Writer) -> ReadSet:
    """What `count_entries` will read, except for open divisions."""
    reads = board.scoring.reads(board, entries, writer)
    assert board.definition is not None
    if board.definition.groups:
        slots = {grouping.name: grouping.slot for grouping in board.definition.groups}
        add = reads.cells.add
        for entry, _, routes in _routed(board, [*filter(_groups_of, entries)], writer):
            member = entry.member.encode("utf-8", "replace")
            if entry.key is not None:
                reads.cells.update(recent_key_cells(board, entry, writer))
            for name in entry.groups or ():
                if slot := slots.get(name):
                    for route in routes:
                        add((route.space, member, slot))
    return reads


def count_entries(board: Board, batch: Group, cells: Cells, writer: Writer, hlc: int) -> Effect:
    """Count entries by the board's rule, and assign their groups; see `Effect.refused`."""
    if not any(map(_groups_of, batch.entries)):
        return count_each(board.scoring, board, batch, cells, writer, hlc)
    retries = UndatedRetries(board, batch, cells, writer)
    batch, assigner = retries.batch, GroupWriter(board, cells, writer)
    named: list[Sequence[Named]] = []
    invalid: dict[int, Refused] = {}
    for place, entry in enumerate(batch.entries):
        try:
            named.append(assigner.checked(entry.groups) if entry.groups else ())
        except Refused as error:
            drop_frames(error)
            invalid[place] = error
            named.append(())
    effect = _count_valid(board, batch, invalid, cells, writer, hlc)
    refused = {index for index, _ in effect.refused}
    duplicates = {
        batch.indexes[at] for at, note in effect.notes.items() if note.counted_ms is not None
    }
    routed, assign = _routed(board, batch.entries, writer), assigner.assign
    for index, its_groups, (entry, at_ms, routes) in zip(batch.indexes, named, routed, strict=True):
        if its_groups and index not in refused:
            member = entry.member.encode()
            for route in routes:
                for each in its_groups:
                    # A duplicate only adds a group that its original lacks here.
                    if index not in duplicates or not assigner.has_group_since(
                        route.space, member, each, writer.now_ms if at_ms is None else at_ms
                    ):
                        assign(route.space, member, each, at_ms)
    effect.values.update(assigner.values)
    retries.remember(effect)
    return effect


def _routed(
    board: Board, entries: Sequence[Entry], writer: Writer
) -> Iterator[tuple[Entry, int | None, tuple[Route, ...]]]:
    """Each entry, not validated yet, with its own time if it has one, and its open windows."""
    routing, now_ms = writer.routing(board), writer.now_ms
    routes, _, from_ms, to_ms = routing.at(now_ms)
    for entry in entries:
        at_ms = entry.at
        if type(at_ms) is not int or not from_ms <= at_ms < to_ms:
            at_ms = None if given_time(entry) is None else load_time_ms(entry, now_ms)
            routes, _, from_ms, to_ms = routing.at(now_ms if at_ms is None else at_ms)
        yield entry, at_ms, routes


def _count_valid(
    board: Board,
    batch: Group,
    invalid: Mapping[int, Refused],
    cells: Cells,
    writer: Writer,
    hlc: int,
) -> Effect:
    """Count a batch as if the rule had rejected the entries at the `invalid` places."""
    if not invalid:
        return count_each(board.scoring, board, batch, cells, writer, hlc)
    places = [place for place in range(len(batch.entries)) if place not in invalid]
    valid = Group(
        batch.board, [batch.entries[at] for at in places], [batch.indexes[at] for at in places]
    )
    effect = count_each(board.scoring, board, valid, cells, writer, hlc)
    scores = dict(zip(places, effect.scores, strict=True))
    effect.scores = [scores.get(place, {}) for place in range(len(batch.entries))]
    effect.notes = {places[at]: note for at, note in effect.notes.items()}
    effect.refused += [(batch.indexes[place], error) for place, error in invalid.items()]
    effect.refused.sort(key=lambda refused: refused[0])
    return effect
