"""Counts entries together with the groups that they name, and seats members in divisions.

Groups are validated before the board's rule runs, so a rejected entry changes nothing. The rule
itself knows nothing about them, and never sees an entry that only names groups.

An entry writes its group even if that is unchanged, or an earlier change in another region would
win over it. Assigning divisions by a hash would need no state, but could not limit their size.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import groupby
from operator import attrgetter, itemgetter
from typing import TypeAlias

from agent.boards.catalog import Board
from agent.boards.groupings import Grouping, find_grouping, value_bytes
from agent.boards.leagues import BoardLeague, leagues_of
from agent.boards.rules.base import count_each
from agent.boards.rules.counting import BoardEntries, Counting, Effect, ReadSet, Writer
from agent.boards.windows.routing import Route
from agent.boards.windows.series import Window
from agent.crdt import group as groups
from agent.crdt import hybrid_clock
from agent.crdt.cell import Key, Value
from agent.entry import Entry, given_time, key_bytes, load_time_ms, name_bytes
from agent.errors import Malformed, Refused, drop_frames
from agent.replica.undated_keys import is_undated, original_reads, with_original_times
from agent.replica.undated_retries import UndatedRetries, recent_key_cells, stores_keys
from agent.replica.write_batch import WriteBatch

_groups_of = attrgetter("groups")


EntryGroup: TypeAlias = tuple[Grouping, bytes, bytes]
"""A validated group of an entry: its grouping, its slot, and its value or tier."""


class GroupWriter:
    """Validates the groups of one board's entries, and collects the changed cells in `values`."""

    def __init__(self, board: Board, cells: WriteBatch, writer: Writer) -> None:
        assert board.definition is not None
        self._groupings = board.definition.groups
        self._by_name = {
            each.name: (each, each.slot, f"groups.{each.name}") for each in self._groupings or ()
        }
        self._leagues = leagues_of(board)
        self._cells = cells
        self._writer = writer
        self.values: dict[Key, Value] = {}

    def checked(
        self, requested: Mapping[str, str | None], *, allows_tiers: bool = False
    ) -> list[EntryGroup]:
        """Validate the `groups` of an entry; raises Malformed.

        Args:
            allows_tiers: accept a league's tiers, which exports contain. They seat nobody.
        """
        named = []
        for name, text in requested.items():
            if name not in self._by_name:
                find_grouping(self._groupings, name, "groups")  # raises
            grouping, slot, field = self._by_name[name]
            if grouping.tiers and not allows_tiers:
                hint = "omit it; an administrator can set a member's tier"
                raise Malformed("entries name no tier in a league", field=field, hint=hint)
            if grouping.tiers and text is not None:
                grouping.check_tier(text, field)
            if text is None and grouping.size is not None:
                raise Malformed("expected a tier; a member cannot leave its division", field=field)
            named.append((grouping, slot, b"" if text is None else value_bytes(text, field)))
        return named

    def assign(
        self,
        space: bytes,
        member: bytes,
        named: EntryGroup,
        at_ms: int | None,
        *,
        imports: bool = False,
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
            was_seated = not groups.is_unassigned(current)
            if groups.group_in(current) or grouping.tiers or (imports and was_seated):
                return False
            division = self._take_seat(space, grouping, group)
            value: Value | None = groups.seat(division, now_ms, current)
        elif grouping.lock:
            value = groups.locked(current, group, now_ms)
        elif imports:
            value = groups.imported(current, group, now_ms)
        else:
            value = groups.named(current, group, at_ms, now_ms)
        if value is None:
            return False
        self.values[key] = value
        return value[2] != (b"" if current is None else current[2])

    def has_group_since(self, space: bytes, member: bytes, named: EntryGroup, at_ms: int) -> bool:
        """Whether an entry of this time, or a later one, has decided the member's group."""
        key = (space, member, named[1])
        current = self.values.get(key) or self._cells.value(key)
        if current is None or groups.is_unassigned(current):
            return False
        is_seat = named[0].size is not None  # it counts even if a merge has released it since
        return is_seat or current[0] >= hybrid_clock.of_ms(at_ms)

    def seat_entrants(self, space: bytes, members: Sequence[bytes]) -> None:
        """Seat a window's unseated members, in each league whose tiers for it are known."""
        value, new = self._cells.value, self.values
        for league in self._leagues:
            if not space.startswith(league.prefix):
                continue
            slot = league.grouping.slot
            unseated = [
                member
                for member in members
                if not groups.group_in(value(key := (space, member, slot))) and key not in new
            ]
            if unseated and (window := self._seatable_window(league, space)):
                self.seat(league, window, unseated)

    def pass_seat(self, space: bytes, member: bytes, grouping: Grouping, division: bytes) -> None:
        """Give a member the seat that a merged guest has released, if it needs one in that tier."""
        key = space, member, grouping.slot
        current = self._cells.value(key)
        if grouping.tiers:
            league = next(each for each in self._leagues if each.grouping.name == grouping.name)
            window = self._seatable_window(league, space)
            tier = self._cells.value(league.tier_key(member))
            due = window and league.due_tier(window, tier, current)
            needs_seat = due == groups.tier_of_division(division.decode())
        else:
            needs_seat = not groups.group_in(current)
        if needs_seat:
            self.values[key] = groups.seat(division, self._writer.now_ms, current)

    def close_division(self, space: bytes, grouping: Grouping, division: bytes) -> None:
        """Give no more seats in a division, if it is the one that this incarnation is filling."""
        inc, tier = self._writer.inc, groups.tier_of_division(division.decode()).encode()
        key = (space, groups.DIVISIONS_MEMBER, groups.open_division_slot(inc, grouping.name, tier))
        current = self.values.get(key) or self._cells.value(key)
        if current is not None and groups.division_name(tier, inc, current[0]) == division:
            self.values[key] = current[0] + 1, 0, b""

    def move_seat(self, space: bytes, member: bytes, grouping: Grouping, division: bytes) -> bool:
        """Give a member the next seat of its tier; returns False if it has left that division."""
        key = space, member, grouping.slot
        current = self._cells.value(key)
        if groups.group_in(current) != division:
            return False
        tier = groups.tier_of_division(division.decode()).encode()
        new_division = self._take_seat(space, grouping, tier)
        self.values[key] = groups.seat(new_division, self._writer.now_ms, current)
        return True

    def _seatable_window(self, league: BoardLeague, space: bytes) -> Window | None:
        """The league's window of a space, if this agent knows the members' tiers for it."""
        counted = league.counted
        window = counted.series.window(space[len(counted.prefix) :].decode())
        seating = self._cells.value(league.seating_key(self._writer.inc))
        return window if window and league.can_seat(window, seating) else None

    def seat(
        self,
        league: BoardLeague,
        window: Window,
        members: Sequence[bytes],
        *,
        is_certified: bool = False,
    ) -> None:
        """Seat the members that have no seat, or whose seat is in the wrong tier."""
        space, grouping, cells = league.counted.space_of(window), league.grouping, self._cells
        slot, tier_keys = grouping.slot, [*map(league.tier_key, members)]
        cells.prefetch(tier_keys)
        for member, tier_key in zip(members, tier_keys, strict=True):
            key = space, member, slot
            current = self.values.get(key) or cells.value(key)
            cell = cells.value(tier_key)
            if (tier := league.due_tier(window, cell, current, is_certified=is_certified)) is None:
                continue
            if not groups.group_in(current) and cell is not None and cell[0] > window.end_ms:
                tier = self._next_seat_tier(league, window, member, cell[0]) or tier
            division = self._take_seat(space, grouping, tier.encode())
            if is_certified and (current is None or groups.is_provisional(current)):
                self.values[key] = groups.provisional_seat(division, current)
            else:
                self.values[key] = groups.seat(division, self._writer.now_ms, current)

    def _next_seat_tier(
        self, league: BoardLeague, window: Window, member: bytes, until_ms: int
    ) -> str | None:
        """The tier of a member's next seat after `window`, which later moves did not affect."""
        later = league.counted.series.after(window)
        while later is not None and later.end_ms <= until_ms:
            key = league.counted.space_of(later), member, league.grouping.slot
            if division := groups.group_in(self._cells.value(key)):
                tier = groups.tier_of_division(division.decode(errors="replace"))
                return tier if tier in league.names else None
            later = league.counted.series.after(later)
        return None

    def _take_seat(self, space: bytes, grouping: Grouping, tier: bytes) -> bytes:
        """Take the next seat of a tier; returns its division."""
        if (size := grouping.size_of(tier.decode())) is None:
            return groups.undivided(tier.decode()).encode()
        inc = self._writer.inc
        key = (space, groups.DIVISIONS_MEMBER, groups.open_division_slot(inc, grouping.name, tier))
        current = self.values.get(key) or self._cells.value(key)
        value = self.values[key] = groups.with_seat_taken(current, size)
        return groups.division_name(tier, inc, value[0])


def entry_reads(board: Board, entries: Sequence[Entry], writer: Writer) -> ReadSet:
    """The data that `count_entries` reads, except for open divisions and new members' tiers."""
    reads = board.scoring.reads(board, entries, writer)
    if any(map(is_undated, entries)):
        reads.add(original_reads(board, entries, writer))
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
        for league in leagues_of(board):
            slot = league.grouping.slot
            for space, members in _entrants(board, entries, writer).items():
                if space.startswith(league.prefix):
                    reads.cells.update([(space, member, slot) for member in members])
    return reads


def count_entries(
    board: Board, batch: BoardEntries, cells: WriteBatch, writer: Writer, hlc: int
) -> Effect:
    """Count entries by the board's rule, and assign their groups; see `Effect.refused`."""
    if any(map(is_undated, batch.entries)):
        batch = with_original_times(board, batch, cells, writer)
    if any(map(_groups_of, batch.entries)):
        effect = _count_with_groups(board, batch, cells, writer, hlc)
    else:
        effect = count_each(board.scoring, board, batch, cells, writer, hlc)
    if leagues_of(board):
        refused, seats = {index for index, _ in effect.refused}, GroupWriter(board, cells, writer)
        scored = [
            entry
            for index, entry in zip(batch.indexes, batch.entries, strict=True)
            if index not in refused and not (entry.groups and _has_only_groups(entry))
        ]
        for space, members in _entrants(board, scored, writer).items():
            seats.seat_entrants(space, members)
        effect.values.update(seats.values)
    return effect


def _has_only_groups(entry: Entry) -> bool:
    fields = entry.add, entry.score, entry.actor, entry.present, entry.data
    return bool(entry.groups) and fields.count(None) == len(fields)


def _entrants(board: Board, entries: Iterable[Entry], writer: Writer) -> dict[bytes, list[bytes]]:
    """The members of entries, by the spaces of their open windows."""
    by_space: dict[bytes, list[bytes]] = {}
    for routes, run in groupby(_routed(board, entries, writer), itemgetter(2)):
        members = [entry.member.encode("utf-8", "replace") for entry, _, _ in run]
        for route in routes:
            by_space.setdefault(route.space, []).extend(members)
    return by_space


def _count_with_groups(
    board: Board, batch: BoardEntries, cells: WriteBatch, writer: Writer, hlc: int
) -> Effect:
    retries = UndatedRetries(board, batch, cells, writer)
    batch, assigner = retries.batch, GroupWriter(board, cells, writer)
    named: list[Sequence[EntryGroup]] = []
    uncounted: dict[int, Refused | None] = {}
    unscored = Counting(board, batch, cells, writer, hlc)
    for position, entry in enumerate(batch.entries):
        try:
            entry_groups: Sequence[EntryGroup] = (
                assigner.checked(entry.groups) if entry.groups else ()
            )
            if entry.add is None and entry.score is None and _has_only_groups(entry):
                _check_unscored(board, unscored, position, entry)
                uncounted[position] = None
            named.append(entry_groups)
        except Refused as error:
            drop_frames(error)
            uncounted[position] = error
            named.append(())
    effect = _count_valid(board, batch, uncounted, cells, writer, hlc)
    effect.notes.update(unscored.effect.notes)
    refused = {index for index, _ in effect.refused}
    duplicates = {
        batch.indexes[at] for at, note in effect.notes.items() if note.counted_ms is not None
    }
    routed, assign = _routed(board, batch.entries, writer), assigner.assign
    for index, entry_groups, (entry, at_ms, routes) in zip(
        batch.indexes, named, routed, strict=True
    ):
        if entry_groups and index not in refused:
            member = entry.member.encode()
            for route in routes:
                for each in entry_groups:
                    # A retry assigns a group only if its original has not done so in this region.
                    if index not in duplicates or not assigner.has_group_since(
                        route.space, member, each, writer.now_ms if at_ms is None else at_ms
                    ):
                        assign(route.space, member, each, at_ms)
    effect.values.update(assigner.values)
    retries.remember(effect)
    return effect


def _check_unscored(board: Board, counting: Counting, position: int, entry: Entry) -> None:
    """Validate an entry that only names groups, as a rule would."""
    counting.check_member(name_bytes(entry.member))
    if entry.key is not None:
        key_bytes(entry.key)
        if given_time(entry) is None and stores_keys(board):
            hint = "send the same `at` in every retry, or use a UUIDv7 or ULID as the key"
            detail = "missing; an entry with a `key` requires the event time"
            raise Malformed(detail, field="at", hint=hint)
    counting.routes(position, counting.time_of(entry))


def _routed(
    board: Board, entries: Iterable[Entry], writer: Writer
) -> Iterator[tuple[Entry, int | None, tuple[Route, ...]]]:
    """Yield each unvalidated entry with its event time, if it has one, and its open windows."""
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
    batch: BoardEntries,
    uncounted: Mapping[int, Refused | None],
    cells: WriteBatch,
    writer: Writer,
    hlc: int,
) -> Effect:
    """Count all entries except those at the positions in `uncounted`, whose errors are reported."""
    if not uncounted:
        return count_each(board.scoring, board, batch, cells, writer, hlc)
    positions = [position for position in range(len(batch.entries)) if position not in uncounted]
    valid = BoardEntries(
        batch.board,
        [batch.entries[at] for at in positions],
        [batch.indexes[at] for at in positions],
    )
    effect = count_each(board.scoring, board, valid, cells, writer, hlc)
    scores = dict(zip(positions, effect.scores, strict=True))
    effect.scores = [scores.get(position, {}) for position in range(len(batch.entries))]
    effect.notes = {positions[at]: note for at, note in effect.notes.items()}
    effect.refused += [
        (batch.indexes[position], error) for position, error in uncounted.items() if error
    ]
    effect.refused.sort(key=lambda refused: refused[0])
    return effect
