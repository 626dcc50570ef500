"""Backfill: writes whole windows to Redis, in slices that alternate with reads of the log."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from itertools import islice

import structlog
from redis.exceptions import OutOfMemoryError

from agent.boards.catalog import BoardWindow
from agent.projection.background_scan import BackgroundScan
from agent.projection.computed_windows import ComputedWindows, read_trend
from agent.projection.expected import Members, count_scanned, read_members
from agent.projection.parts import Parts
from agent.projection.ranges import NO_MEMORY, KeptRanges
from agent.projection.window import Filling, Included, MaterialisedWindow
from agent.projection.windows import MaterialisedWindows
from agent.ranks.scripts import Change
from agent.store.snapshot import SqliteSnapshot

logger = structlog.get_logger()

SCAN_CELLS_MAX = 1_000  # per chunk; a chunk is read while the previous one is written
SCAN_CHUNKS, SCAN_S = 20, 0.2  # limits of a slice, during which served windows get no changes
SWEPT_KEYS_MAX = 100  # checked without yielding to requests
COUNT_WINDOWS_MAX = 1_000  # windows whose members are counted per slice, within COUNT_S
COUNT_S = 0.05
FILL_WINDOWS_MAX = 32  # windows filled sequentially per slice
SMALL_WINDOWS_MAX = 256  # per read and script call
FILL_MEMBERS_MAX = 1_000  # per script call, which blocks Redis for 2 to 3 ms


class Backfill:
    """Fills the windows of the rebuild queue, and removes leftover keys.

    included: returns which writes the database currently includes.
    """

    def __init__(
        self,
        parts: Parts,
        windows: MaterialisedWindows,
        computed_windows: ComputedWindows,
        ranges: KeptRanges,
        included: Callable[[], Included],
    ) -> None:
        self._parts = parts
        self._writer = parts.writer
        self._counts = parts.counts
        self._computed_windows = computed_windows
        self._ranges = ranges
        self._included = included
        self._sweep_cursor: int | None = 0
        self._swept = False
        self._scanning = asyncio.Lock()
        self.windows = windows

    async def fill(self) -> bool:
        """Do one slice of the rebuild queue; returns whether there was anything to do."""
        rebuild_queue = self.windows.rebuild_queue
        uncounted = rebuild_queue.uncounted(COUNT_WINDOWS_MAX)
        if uncounted:
            await self._count(uncounted)
        # Small windows are counted, filled and swapped in one slice. Otherwise the new windows that
        # each read of the log can bring would keep a rebuild from ending.
        small, members = await self._fill_small(), 0
        for filled in range(FILL_WINDOWS_MAX):
            filling = rebuild_queue.next_filling()
            if filling is None:
                return len(uncounted) + small + filled > 0
            try:
                if not filling.scanned:
                    await self._scan(filling)
                    rebuild_queue.reorder(filling)
                elif filling.strings_cursor is not None:
                    await self._drop_stale_counters(filling, filling.strings_cursor)
                is_complete = await self._swap_complete([filling])
            except OutOfMemoryError:
                await self._postpone(filling)
                break
            members += filling.members
            if members >= FILL_MEMBERS_MAX or not is_complete or any(rebuild_queue.small()):
                break
        return True

    async def _fill_small(self) -> int:
        """Fill small windows with one read and one change; returns how many.

        On a busy agent each read waits for a thread, so thousands of them would take minutes.
        """
        fillings = [*islice(self.windows.rebuild_queue.small(), SMALL_WINDOWS_MAX)]
        if not fillings:
            return 0
        windows = [(each.board_window, self._window_of(each).has_details) for each in fillings]
        chunks = await self._parts.read(_first_chunks, windows=windows)
        try:
            written = await self._write([*zip(fillings, chunks, strict=False)])
        except OutOfMemoryError:
            return 0  # the caller then fills them one by one, and postpones those that do not fit
        await self._swap_complete(written)
        return len(written)

    async def _swap_complete(self, fillings: list[Filling]) -> bool:
        """Swap in the complete windows; returns whether there are any."""
        complete = [*filter(self._is_complete, fillings)]
        if complete:
            await self._swap(complete)
        return bool(complete)

    def _is_complete(self, filling: Filling) -> bool:
        too_narrow = self._window_of(filling).needs_wide and not filling.wide  # it will restart
        return filling.ready and not too_narrow

    async def _postpone(self, filling: Filling) -> None:
        """Discard a backfill that was evicted or does not fit in Redis, and queue it again.

        Unless this is a refresh, the old set is deleted to free memory: it is either not served or
        may be wrong.
        """
        window, change = self._window_of(filling), Change()
        if filling.board_window.is_range:
            self._ranges.refuse(filling.id, NO_MEMORY)
            await self._ranges.update()
            return
        if not filling.refreshes:
            window.unlink(window.key, change)
        if filling.served and not filling.refreshes:
            change.unlink(window.meta)
            filling.served, filling.in_place = False, True
        else:
            self._parts.memory.lost(filling.id, full=True)
        self.windows.rebuild_queue.restart(window, change)
        await self._writer.write(change)

    async def _count(self, fillings: list[Filling]) -> None:
        windows = [filling.board_window for filling in fillings]
        totals = await self._parts.read(_count_members, windows=windows)
        for filling, total in zip(fillings, totals, strict=False):  # the next slice counts the rest
            filling.total = total
            self.windows.rebuild_queue.reorder(filling)

    def _window_of(self, filling: Filling) -> MaterialisedWindow:
        window = self.windows.find(filling.id)
        assert window is not None, filling.id
        return window

    async def _scan(self, filling: Filling) -> None:
        """Write the next members of a window to its new key, reading ahead while writing.

        Everything that is read here is written before the log is read again. Otherwise it could
        overwrite newer values. `BackgroundScan` prevents that in another way.
        """
        if filling.since is None and filling.board_window.computed:
            window = self._window_of(filling)
            window.outdated, window.begun_s = False, asyncio.get_running_loop().time()
            filling.since = self._included()
            day = filling.board_window.day
            filling.at_ms = self._parts.clock.now_ms() if day is None else day.start_ms - 1
            if filling.board_window.is_combined:
                filling.scan = BackgroundScan(
                    self._parts.async_store, filling.board_window, self._scanning
                )
        if filling.scan is not None:
            if page := await filling.scan.next():
                await self._put(filling, page)
                if page.last is None:
                    filling.end_scan()
            return
        chunk = await self._writer.with_lease(partial(self._read, filling, filling.after))
        deadline_s = time.monotonic() + SCAN_S
        for chunks_left in range(SCAN_CHUNKS, 0, -1):
            if chunk.last is None:
                filling.end_scan()
                return
            if chunks_left == 1 or time.monotonic() >= deadline_s:
                await self._put(filling, chunk)
                return
            reading = partial(self._read, filling, chunk.last)
            chunk = await self._writer.with_lease(reading, partial(self._put, filling, chunk))

    async def _read(self, filling: Filling, after: bytes) -> Members:
        if filling.board_window.computed:
            read = partial(read_trend, filling=filling, after=after)
        else:
            read = partial(
                read_members,
                board_window=filling.board_window,
                after=after,
                cells_max=SCAN_CELLS_MAX,
                details=self._window_of(filling).has_details,
            )
        return await self._parts.async_store.read(read)

    async def _put(self, filling: Filling, chunk: Members) -> None:
        """Write a chunk, at most FILL_MEMBERS_MAX members per script call."""
        pairs, strings, size = chunk.scores_and_members, chunk.counters, 2 * FILL_MEMBERS_MAX
        for start in range(0, max(len(pairs), len(strings), 2 * len(chunk.indexed)), size):
            end = start + size
            indexed = chunk.indexed[start // 2 : end // 2]
            details = chunk.details[start:end]
            part = Members(pairs[start:end], strings[start:end], filling.after, 0, indexed, details)
            await self._write([(filling, part)])
        self._counts.clamped += chunk.clamped
        filling.after = chunk.last or b""

    async def _write(self, parts: Sequence[tuple[Filling, Members]]) -> list[Filling]:
        """Write members to their windows' new keys; returns the windows that fit in one change."""
        change, stored, memory = Change(), list[bytes](), self._parts.memory
        added = list[tuple[Filling, Members]]()
        for filling, part in parts:
            if change.full:
                break
            added.append((filling, part))
            window, pairs = self._window_of(filling), part.scores_and_members
            self.windows.index(window, filling.key, part.indexed, change)
            if part.details:
                change.set_details(filling.key, part.details)
                self.windows.expire_indexes(window, filling.key, change)
            if pairs:
                self.windows.set_scores(window, filling.key, pairs, change)
            for name, value in zip(part.counters[::2], part.counters[1::2], strict=True):
                if not self.windows.policy.erased.of_counters.closed(name):
                    change.put(self._writer.client.keys.counter(name), value)
            # Redis stores members once more for each grouping or in a family, and their details.
            groupings = len(filling.board_window.definition.groups or ())
            stored += pairs * (1 + groupings + filling.board_window.board.is_family)
            stored += part.details
            if window.has_details:
                stored += (each for row in part.indexed for each in (row.data, row.member))
        if change:
            if memory.evicts or not all(filling.in_place for filling, _ in added):
                await memory.require_room(stored)
            await self._writer.write(change)
        for filling, part in added:
            filling.filled = filling.filled or bool(part.scores_and_members or part.indexed)
            filling.members += len(part.scores_and_members) // 2
            filling.after = part.last or filling.after
            if part.last is None:
                filling.end_scan()
            self._counts.refilled += len(part.scores_and_members) // 2
            self._counts.clamped += part.clamped
        return [filling for filling, _ in added]

    async def _drop_stale_counters(self, filling: Filling, cursor: int) -> None:
        """Delete the string keys of counters from an old generation, for one SCAN page."""
        key_names = self._writer.client.keys
        cursor, keys = await self._writer.keys(cursor, key_names.counters)
        names = [key_names.counter_in(key) for key in keys]
        # Banned counters are in no set, but their values are served.
        policy, scope = self.windows.policy, filling.board_window.scope
        hidden = [n for n in names if policy.hides(n, scope) and not policy.erases(n, scope)]
        existing = frozenset[bytes]()
        if hidden:
            existing = await self._parts.read(_existing_counters, filling=filling, names=hidden)
        change = Change()
        for name, key in zip(names, keys, strict=True):
            if key != key_names.counter(name):  # of the other form, which a script may not access
                await self._writer.client.command("UNLINK", key)
            elif name not in existing:
                change.drop_unless_in(filling.key, name, key)
        if change:
            await self._writer.write(change)
        filling.strings_cursor = cursor or None

    async def _swap(self, fillings: list[Filling]) -> None:
        """Replace the sets of filled windows that were not evicted."""
        if self._parts.memory.evicts:
            fillings = await self._not_evicted(fillings)
        change, changed = Change(), list[Filling]()
        for filling in fillings:
            if change.full:
                await self._writer.write(change)
                self._record_swaps(changed)
                change, changed = Change(), []
            self.windows.rebuild_queue.swap(self._window_of(filling), change)
            changed.append(filling)
        await self._writer.write(change)
        self._record_swaps(changed)

    def _record_swaps(self, fillings: list[Filling]) -> None:
        for filling in fillings:
            window = self._window_of(filling)
            self.windows.rebuild_queue.swapped(window)
            self._parts.on_swapped(window.id, filling.members)
            logger.debug(
                "window_filled", board=window.id[0], window=window.id[1], members=filling.members
            )
            if window.board_window.computed:
                self._counts.computed += 1
                self._computed_windows.computed(window, filling.at_ms)

    async def _not_evicted(self, fillings: list[Filling]) -> list[Filling]:
        """Return the backfills whose new keys are still in Redis, and postpone the others."""
        existing = await self._writer.client.existing([filling.key for filling in fillings])
        kept = []
        for filling, exists in zip(fillings, existing, strict=True):
            only_groups = filling.board_window.definition.groups and not filling.members
            if exists or not filling.filled or only_groups:
                kept.append(filling)
            else:
                await self._postpone(filling)
        return kept

    @property
    def has_swept(self) -> bool:
        """Whether the first search for leftover keys has finished."""
        return self._swept

    def restart_sweep(self) -> None:
        """Start another search for leftover keys, unless one is running."""
        if self._sweep_cursor is None:
            self._sweep_cursor = 0

    async def sweep(self) -> bool:
        """Check one slice of the keys, and delete those that belong to no window.

        Returns whether the next slice should follow at once. That is so in the first pass, which
        removes what a crash has left; later passes check one slice in each turn.
        """
        if self._sweep_cursor is None:
            return False
        cursor, keys = await self._writer.keys(self._sweep_cursor, self._writer.client.keys.boards)
        watermark_keys = self._writer.own_keys()
        change = Change()
        for count, key in enumerate(keys, 1):
            if count % SWEPT_KEYS_MAX == 0:
                await asyncio.sleep(0)
            if key not in watermark_keys and self.windows.is_leftover(key):
                change.unlink(key)
                self._counts.leftovers += 1
        if change:
            await self._writer.write(change)
        self._sweep_cursor = cursor or None
        self._swept = self._swept or not cursor
        return not self._swept


def _count_members(snapshot: SqliteSnapshot, windows: list[BoardWindow]) -> list[int]:
    """Count the members of each window in order, stopping once COUNT_S has elapsed."""
    began_s, counts = time.monotonic(), list[int]()
    for each in windows:
        counts.append(count_scanned(snapshot, each))
        if time.monotonic() - began_s >= COUNT_S:
            break
    return counts


def _first_chunks(
    snapshot: SqliteSnapshot, windows: list[tuple[BoardWindow, bool]]
) -> list[Members]:
    """Read each window's first chunk, stopping once FILL_MEMBERS_MAX members are read.

    A chunk's `last` is None if it holds the whole window.
    """
    chunks, members = list[Members](), 0
    for each, details in windows:
        chunk = read_members(snapshot, each, b"", SCAN_CELLS_MAX, details=details)
        is_whole = chunk.last is None or read_members(snapshot, each, chunk.last, 1).last is None
        chunks.append(replace(chunk, last=None) if is_whole else chunk)
        members += max(len(chunk.scores_and_members) // 2, len(chunk.indexed))
        if members >= FILL_MEMBERS_MAX:
            break
    return chunks


def _existing_counters(
    snapshot: SqliteSnapshot, filling: Filling, names: list[bytes]
) -> frozenset[bytes]:
    space = filling.board_window.space
    return frozenset(member for _, member in snapshot.totals_of((space, name) for name in names))
