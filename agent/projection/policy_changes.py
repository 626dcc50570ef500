"""Policy changes: applies changed definitions, marks, bans and erasures to the sets in Redis."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from itertools import chain, product, repeat
from typing import TypeAlias

from agent.boards.bans import ban_in, board_in
from agent.boards.catalog import BoardWindow
from agent.boards.definition import COUNTERS
from agent.boards.families import VERSION_SLOT, versioned_subboard
from agent.crdt.cell import MemberKey, Row
from agent.crdt.slot import Kind
from agent.crdt.space import (
    BOARDS_SPACE,
    DEFINED_NAME,
    ERASED_SPACE,
    MARKS_SPACE,
    board_prefix,
)
from agent.projection.combined import recombined
from agent.projection.expected import read_projected
from agent.projection.log_writer import LogWriter
from agent.projection.parts import Parts
from agent.projection.profiles import ProfileHash
from agent.projection.window import Included, MaterialisedWindow
from agent.projection.windows import BOARDS_DUE_MAX, MaterialisedWindows
from agent.projection.yesterday import YesterdayCopies
from agent.ranks.family_index import LexRange, pairs_in, range_of, superseded_range
from agent.ranks.group_index import INDEX_SUFFIXES
from agent.ranks.keys import DETAILS_SUFFIX
from agent.ranks.scripts import HOLDING, STEPS_MAX, Change
from agent.store.snapshot import SqliteSnapshot

RESTORED_MAX = 1_000  # unbanned members per read, which takes about 10 ms
RECOMBINED_LOOKUPS_MAX = 2_000  # members times buckets per read of the log, about 40 ms
FEW_WINDOWS = 32  # writing a batch of members to so many costs less than finding theirs

MemberWindow: TypeAlias = tuple[bytes, MaterialisedWindow]


class PolicyChanges:
    """Applies policy changes for the lifetime of one `Follower`."""

    def __init__(self, parts: Parts, windows: MaterialisedWindows, log_writer: LogWriter) -> None:
        self._parts = parts
        self._log_writer = log_writer
        self._writer = parts.writer
        self._windows = windows
        self._applied_rows: set[Row] = set()  # definitions and erasures above the watermark
        self.profiles = ProfileHash(parts)
        self.yesterday = YesterdayCopies(parts, windows)

    async def apply(self, rows: Sequence[Row], before: Included) -> None:
        """Apply definitions, marks, erasures and profiles. Call before writing the members."""
        windows, rows = self._windows, self._without_repeats(rows)
        previous_erasures = windows.policy.erased
        windows.policy = windows.policy.with_rows(rows)
        change = Change()
        boards = {row.member.decode(errors="replace") for row in rows if row.space == BOARDS_SPACE}
        names = sorted(filter(DEFINED_NAME.fullmatch, boards))
        if names:
            spaces = await self._parts.read(_spaces_of, names=names)
            # Members read with the old definition may still be written; the backfill, which begins
            # after this, writes all of them again.
            old_windows = [window for name in names for window in windows.of(name)]
            windows.follow(names, spaces, change)
            if any(windows.find(window.id) is not window for window in old_windows):
                self._parts.memory.end_backoffs()  # a retirement or a reset has freed memory
        change = await self._remove_superseded(rows, change)
        marks = (row for row in rows if row.space == MARKS_SPACE and row.slot[0] == Kind.COLLECTED)
        for count, row in enumerate(marks, 1):
            windows.collect(row, change)
            if count % BOARDS_DUE_MAX == 0:
                change = await self._flush_if_full(change)
                await asyncio.sleep(0)
        nameless, erased_names = False, list[bytes]()
        for row in rows:
            if row.space == ERASED_SPACE and row.slot[0] == Kind.ERASURE:
                name = row.body if row.major == 1 else previous_erasures.tombstone(row.member).name
                nameless = nameless or not name
                if name:
                    erased_names.append(name)
        if erased_names:
            change = await self._erase(erased_names, before, change)
        if nameless:
            change = await self._fill_all(change)
        if change:
            await self._writer.write(change)
        if nameless:
            await self.yesterday.schedule_purge()
        if nameless and self.profiles.is_used:
            await self.profiles.refill(serve=False)
        await self.profiles.apply(rows, erased_names, windows.policy.erased)

    def _without_repeats(self, rows: Sequence[Row]) -> list[Row]:
        """Omit the definitions and erasures that a replay repeats while Redis is full.

        They add nothing, so they are complete. Repeating an erasure whose name has been dropped
        would refill every window.
        """
        if not self._log_writer.needs_replay:
            self._applied_rows.clear()
        rows = [row for row in rows if row not in self._applied_rows]
        self._applied_rows.update(row for row in rows if row.space in (BOARDS_SPACE, ERASED_SPACE))
        return rows

    async def _remove_superseded(self, rows: Iterable[Row], change: Change) -> Change:
        """Remove the pairs of subboards that were reset or retired."""
        ranges: dict[str, list[LexRange]] = {}
        for row in rows:
            if (row.space, row.slot) == (BOARDS_SPACE, VERSION_SLOT) and (
                subboard := versioned_subboard(row.member, row.major)
            ):
                ranges.setdefault(subboard.family, []).append(superseded_range(subboard))
        for family, its_ranges in ranges.items():
            for pair, window in await self._find_pairs(its_ranges, self._windows.of(family)):
                self._windows.remove_member(window, pair, change)
                change = await self._flush_if_full(change)
        return change

    async def _find_pairs(
        self, ranges: Sequence[LexRange], windows: Iterable[MaterialisedWindow]
    ) -> list[MemberWindow]:
        """The pairs that Redis has in some ranges of the windows of families."""
        pairs: list[MemberWindow] = []
        for window in windows:
            for key in (
                (window.key,) if window.filling is None else (window.key, window.filling.key)
            ):
                read = partial(pairs_in, self._writer.client, key, ranges)
                pairs += zip(await self._writer.with_lease(read), repeat(window))
        return pairs

    async def _erase(self, names: list[bytes], before: Included, change: Change) -> Change:
        """Remove names from the windows of players; returns the change to continue with."""
        windows = [*self._windows.of(""), *self._windows.copies.values()]
        windows = [window for window in windows if not window.board_window.board.has_items]
        windows = [window for window in windows if window.board_window.board.name != COUNTERS]
        windows, of_families = _without_families(windows)
        pairs: Iterable[MemberWindow] = product(names, windows)
        if not _is_bulk(names, windows):
            pairs = await self._writer.with_lease(partial(self._find_erased, names, windows))
        in_families = await self._find_pairs([*map(range_of, names)], of_families)
        for name, window in chain(pairs, in_families):
            self._windows.remove_member(window, name, change)
            if window.board_window.computed and window.board_window.day is None:
                self._windows.fall_behind(window, before, change)
            change = await self._flush_if_full(change)
        return await self._update_counters(names, change)

    async def _update_counters(self, names: list[bytes], change: Change) -> Change:
        """Rank the counters with erased names, which no ban hides any more, or remove them."""
        erased, windows = self._windows.policy.erased.of_counters, self._windows.of(COUNTERS)
        kept = []
        for name in names:
            if erased.closed(name):
                for window in windows:
                    self._windows.remove_member(window, name, change)
                change.unlink(self._writer.client.keys.counter(name))
                change = await self._flush_if_full(change)
            elif self._windows.policy.bans:
                kept += [(window.board_window, [name]) for window in windows]
        return await self._restore(kept, change)

    async def _find_erased(
        self, names: list[bytes], windows: list[MaterialisedWindow]
    ) -> Iterable[MemberWindow]:
        """The windows that may have each name. Only Redis knows, as the cells may be deleted."""
        pairs: set[MemberWindow] = set()
        for start in range(0, len(windows), STEPS_MAX):
            sets, hashes = {each.key: each for each in windows[start : start + STEPS_MAX]}, {}
            for key, window in sets.items():
                if window.has_details:
                    hashes[key + DETAILS_SUFFIX] = window
                if window.board_window.definition.groups:  # which also has unranked members
                    hashes[key + INDEX_SUFFIXES[1]] = window
            for name, (command, keys) in product(names, [("ZMSCORE", sets), ("HMGET", hashes)]):
                if keys:
                    holding = await HOLDING.call(self._writer.client, [*keys], (command, name))
                    pairs.update((name, keys[key.decode()]) for key in holding)
        return chain(pairs, product(names, self._windows.unverifiable().intersection(windows)))

    async def _fill_all(self, change: Change) -> Change:
        """Refill all windows; returns the change to continue with.

        This is needed for a tombstone whose name was dropped before it arrived, because it does not
        identify the member to remove. Running backfills restart, as they may hold the member too.
        """
        for window in self._windows.of(""):
            if not self._windows.rebuild_queue.restart(window, change):
                self._windows.refill(window, change, serve=True)
            change = await self._flush_if_full(change)
        return change

    async def apply_bans(self, rows: Iterable[Row], before: Included, change: Change) -> Change:
        """Remove newly banned members and restore unbanned ones, after members were written."""
        restored: list[tuple[BoardWindow, list[bytes]]] = []
        in_combinations: list[MemberWindow] = []
        windows = self._windows
        for member, window in await self._affected_by_bans(rows):
            if windows.policy.hides(member, window.board_window.scope):
                windows.remove_member(window, member, change)
            elif window.board_window.is_combined:
                in_combinations.append((member, window))
            elif not window.board_window.computed:
                restored.append((window.board_window, [member]))
            if window.board_window.board.scoring.sketched:
                windows.fall_behind(window, before, change)
            change = await self._flush_if_full(change)
        change = await self._recombine(in_combinations, before, change)
        return await self._restore(restored, change)

    async def apply_corrections(
        self, corrected: Iterable[MemberKey], before: Included, change: Change
    ) -> Change:
        """Show corrections of buckets in ranges and sliding windows before their next refresh."""
        pairs = {
            (member, window)
            for space, member in corrected
            for window in self._windows.using(space)
            if window.board_window.is_combined
        }
        return await self._recombine(pairs, before, change)

    async def _recombine(
        self, pairs: Iterable[MemberWindow], before: Included, change: Change
    ) -> Change:
        """Rewrite members of ranges and sliding windows or, if that is too slow, refresh those."""
        by_window: dict[MaterialisedWindow, list[bytes]] = {}
        for member, window in pairs:
            by_window.setdefault(window, []).append(member)
        lookups_left = RECOMBINED_LOOKUPS_MAX
        for window, members in by_window.items():
            board_window = window.board_window
            lookups = len(members) * len(board_window.buckets)
            if lookups > lookups_left or board_window.board.scoring.many_cells:
                self._windows.fall_behind(window, before, change)
                self._windows.mark_outdated(window)
                continue
            lookups_left -= lookups
            read = partial(recombined, board_window=board_window, members=members)
            self._windows.replace_members(window, members, await self._parts.read(read), change)
            change = await self._flush_if_full(change)
        return change

    async def _restore(
        self, restored: list[tuple[BoardWindow, list[bytes]]], change: Change
    ) -> Change:
        """Write members again from their cells; returns the change to continue with."""
        for start in range(0, len(restored), RESTORED_MAX):
            part = restored[start : start + RESTORED_MAX]
            members = await self._parts.read(read_projected, windows=part)
            self._windows.put(change, members)
            change = await self._flush_if_full(change)
        return change

    async def _affected_by_bans(self, rows: Iterable[Row]) -> Iterable[MemberWindow]:
        """Each member whose ban has changed, with each window that may have that member."""
        by_board: dict[str, list[bytes]] = {}
        for member, scope in filter(None, map(ban_in, rows)):
            board = board_in(scope)
            families = self._windows.policy.catalog.families_over(board)
            for name in {board, *(family.name for family in families)}:
                by_board.setdefault(name, []).append(member)
        unchecked: list[Iterable[MemberWindow]] = []
        unverifiable = self._windows.unverifiable() if by_board else set()
        for board, members in [*by_board.items()]:
            windows, of_families = _without_families(self._windows.of(board))
            if stale := unverifiable.intersection(of_families):
                unchecked.append(await self._find_pairs([*map(range_of, members)], stale))
            if not of_families and _is_bulk(members, windows):
                unchecked.append(product(by_board.pop(board), windows))
            else:
                unchecked.append(product(members, unverifiable.intersection(windows)))
        located = await self._parts.read(_locate, by_board=by_board) if by_board else ()
        pairs = {(member, each) for space, member in located for each in self._windows.using(space)}
        return chain(pairs, *unchecked)

    async def _flush_if_full(self, change: Change) -> Change:
        """Write a change if it is full; returns the change to continue with."""
        if not change.full:
            return change
        await self._log_writer.write(change)
        return Change()


def _without_families(
    windows: Sequence[MaterialisedWindow],
) -> tuple[list[MaterialisedWindow], list[MaterialisedWindow]]:
    """The windows that have members, and those that have pairs."""
    return (
        [window for window in windows if not window.board_window.board.is_family],
        [window for window in windows if window.board_window.board.is_family],
    )


def _is_bulk(members: Sequence[bytes], windows: Sequence[MaterialisedWindow]) -> bool:
    return len(windows) < min(len(members), FEW_WINDOWS)


def _locate(snapshot: SqliteSnapshot, by_board: Mapping[str, list[bytes]]) -> set[MemberKey]:
    located = (snapshot.locate(members, board_prefix(name)) for name, members in by_board.items())
    return set(chain.from_iterable(located))


def _spaces_of(snapshot: SqliteSnapshot, names: Sequence[str]) -> dict[str, list[bytes]]:
    return {name: snapshot.spaces_of(board_prefix(name)) for name in names}
