"""Materialised windows: decides which windows are in Redis, and writes their changes.

An active board's window is materialised while it is open or, if it has cells, until it expires.
Sliding windows always are, and ranges while they are read. A window that starts without cells
receives all its members through the log, so it is complete immediately. All others need a backfill.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import groupby
from operator import attrgetter

from agent.boards.catalog import Board, BoardWindow
from agent.boards.definition import COUNTERS
from agent.boards.score_encoding import WEIGHTS_SUFFIX
from agent.crdt.cell import Row
from agent.crdt.space import decode_space
from agent.errors import Refused
from agent.limits import CLOCK_OFF_MS
from agent.projection.column_ranges import ColumnRanges
from agent.projection.groups import index_updates
from agent.projection.memory import Memory
from agent.projection.policy import Policy
from agent.projection.projected import Projected
from agent.projection.rebuild_queue import RebuildQueue
from agent.projection.schedule import AHEAD_MS, next_update_ms, open_windows
from agent.projection.status import Counts
from agent.projection.window import Clock, Included, MaterialisedWindow, WindowId
from agent.projection.window_index import window_index
from agent.ranks.details import needs_details, pack_details
from agent.ranks.group_index import (
    GROUPS,
    INDEX_SUFFIXES,
    NO_SCORE,
    REBUILDING,
    IndexGroups,
    IndexUpdate,
    index_keys,
    index_meta,
    layout_of,
    removal,
)
from agent.ranks.keys import (
    AS_OF,
    CORRECTED,
    DETAILS,
    DETAILS_SUFFIX,
    NO_TENURE,
    POPULATED,
    TENURE,
    Fields,
    Keys,
    as_of_in,
    as_of_text,
    fits,
    is_wide,
    meta_of,
    texts,
)
from agent.ranks.scripts import Change
from agent.scheduling.agenda import Schedule

BOARDS_DUE_MAX = 10  # boards updated without yielding to requests, at about 0.6 ms each


class ClockWentBack(Exception):
    """The board's clock was set back: the materialised windows have to be chosen again."""


class MaterialisedWindows:
    """All materialised windows, as of the watermark's LSN.

    copies: the `keep_yesterday` copies. `find` is the only lookup that returns them; see
        yesterday.py.
    ranges: the windows that are ranges; see ranges.py.
    clamp_suspects: windows to check for clamped scores, each with the offset to continue at.
    clamped: windows with a score beyond their headroom.
    """

    def __init__(
        self,
        policy: Policy,
        keys: Keys,
        counts: Counts,
        clock: Clock,
        memory: Memory,
        *,
        details: bool,
    ) -> None:
        self.policy = policy
        self._keys = keys
        self._details = details
        self.rebuild_queue = RebuildQueue(counts, clock, memory)
        self.copies: dict[WindowId, MaterialisedWindow] = {}
        self.ranges: dict[WindowId, MaterialisedWindow] = {}
        self.outdated: dict[WindowId, None] = {}
        self.clamp_suspects: dict[WindowId, int] = {}
        self.clamped: set[WindowId] = set()
        self.column_ranges = ColumnRanges()
        self._to_widen: set[WindowId] = set()
        self.clock = clock
        self._boards: dict[str, dict[str, MaterialisedWindow]] = {}
        self._by_space: dict[bytes, MaterialisedWindow] = {}
        self._next_updates: Schedule[str] = Schedule()
        self._latest_ms = 0

    def _now_ms(self) -> int:
        """The board time. Raises ClockWentBack if windows may have been removed too early."""
        now_ms = self.clock.now_ms()
        if now_ms < self._latest_ms - CLOCK_OFF_MS:
            raise ClockWentBack
        self._latest_ms = max(now_ms, self._latest_ms)
        return now_ms

    # --- lookup -----------------------------------------------------------------------------

    def find(self, window: WindowId) -> MaterialisedWindow | None:
        """A window by its id, if it is materialised."""
        return self._boards.get(window[0], {}).get(window[1]) or self.copies.get(window)

    def uses(self, board: str) -> bool:
        """Whether a board has an active definition."""
        catalog_board = self.policy.catalog.find(board)
        return catalog_board is not None and catalog_board.definition is not None

    def of(self, board: str) -> list[MaterialisedWindow]:
        """The windows of a board, or of all boards if the name is empty."""
        if board:
            return list(self._boards.get(board, {}).values())
        return [window for by_id in self._boards.values() for window in by_id.values()]

    def using(self, space: bytes) -> Iterator[MaterialisedWindow]:
        """The window of a space, and the ranges and sliding windows that are computed from it."""
        if space in self._by_space:
            yield self._by_space[space]
        if (bucket := self.policy.catalog.window_of(space)) is not None:
            yield from self._combining(bucket)

    def _combining(self, bucket: BoardWindow) -> Iterator[MaterialisedWindow]:
        for sliding in bucket.board.slidings:
            window = self.find((bucket.board.name, sliding.name))
            if window is not None and sliding.counted.prefix == bucket.counted.prefix:
                yield window
        for window in self.ranges.values():
            span, counted = window.board_window.window, window.board_window.counted
            is_within = span.start_ms <= bucket.window.start_ms < span.end_ms
            if is_within and counted.marks == bucket.counted.marks:
                yield window

    @property
    def computing_ranges(self) -> int:
        """How many ranges are being computed or refreshed."""
        return sum(window.filling is not None for window in self.ranges.values())

    def unverifiable(self) -> set[MaterialisedWindow]:
        """The windows and copies that may have members without cells: stale or sketched ones."""
        stale = *self.outdated, *(filling.id for filling in self.rebuild_queue.fillings())
        sketched = (board.name for board in self.policy.catalog if board.scoring.sketched)
        return {*filter(None, map(self.find, stale))}.union(*map(self.of, sketched))

    @property
    def board_count(self) -> int:
        """How many boards have a window."""
        return len(self._boards)

    def ids(self) -> list[WindowId]:
        """The ids of all windows."""
        return [(name, window_id) for name, by_id in self._boards.items() for window_id in by_id]

    def expect(self, spaces: Iterable[bytes]) -> None:
        """Register the windows that Redis should have, given the non-empty spaces; see `adopt`."""
        by_board: dict[str, list[bytes]] = {}
        for space in spaces:
            board_window = self.policy.catalog.window_of(space)
            if board_window is not None:
                by_board.setdefault(board_window.board.name, []).append(space)
        for board in self.policy.catalog:
            expected = self._expected(board, by_board.get(board.name, ()))
            for board_window, stored in expected.values():
                self._register(board_window, stored=stored)
            self._schedule(board)

    def _expected(
        self, board: Board, spaces: Iterable[bytes]
    ) -> dict[str, tuple[BoardWindow, bool]]:
        """The windows of a board that Redis should have, each with whether it has cells."""
        now_ms = self._now_ms()
        windows: dict[str, tuple[BoardWindow, bool]] = {}
        for space in spaces:
            board_window = self.policy.window_of(space, now_ms)
            if board_window is not None and board_window.board.name == board.name:
                windows[board_window.window.id] = (board_window, True)
        for counted in board.counted:
            if counted.shown:
                for window in open_windows(counted.series, now_ms + AHEAD_MS):
                    if window.id not in windows and window.start_ms >= counted.opens_ms:
                        windows[window.id] = (board.place(window), False)
        for sliding in board.slidings:
            windows[sliding.name] = (board.place(sliding.window(now_ms)), True)
        return windows

    def _register(self, board_window: BoardWindow, *, stored: bool) -> MaterialisedWindow:
        has_details = self._details and needs_details(board_window)
        window = MaterialisedWindow(board_window, self._keys, stored, has_details)
        name, window_id = window.id
        self._boards.setdefault(name, {})[window_id] = window
        if board_window.is_range:
            self.ranges[window.id] = window
        elif not board_window.slides:
            self._by_space[window.board_window.space] = window
        return window

    def add_range(self, board_window: BoardWindow, change: Change) -> None:
        """Start to compute a range."""
        self._begin(self._register(board_window, stored=True), change)

    def _schedule(self, board: Board) -> None:
        windows = ((window.board_window, window.stored) for window in self.of(board.name))
        self._next_updates.put(board.name, next_update_ms(board, windows, self._now_ms()))

    def _write_index(self, name: str, change: Change) -> None:
        """Update a board's window index, in the change that adds or removes its windows."""
        board, key = self.policy.catalog.find(name), self._keys.window_index(name)
        if board is None or board.definition is None or board.is_family:  # no direct reads
            change.unlink(key)
            return
        ids = [each for each in self._boards.get(name, ()) if (name, each) not in self.ranges]
        tenure, now_ms = self.rebuild_queue.tenure, self.clock.now_ms()
        index = window_index(board, ids, tenure, now_ms, bool(self._keys.has_greedy_tags))
        change.put_metadata(key, index)

    def remove(self, window: MaterialisedWindow, change: Change) -> None:
        """Remove a window, and add the steps that delete its keys."""
        name, window_id = window.id
        self.rebuild_queue.abandon(window, change)
        window.unlink(window.key, change)
        change.unlink(window.meta)
        del self._boards[name][window_id]
        if not self._boards[name]:
            del self._boards[name]
        if self._by_space.get(window.board_window.space) is window:
            del self._by_space[window.board_window.space]
        self.ranges.pop(window.id, None)
        self.outdated.pop(window.id, None)
        self.clamped.discard(window.id)
        self.column_ranges.forget(window.id)
        self._to_widen.discard(window.id)

    # --- comparison with Redis ----------------------------------------------------------------

    def adopt(
        self,
        metas: Mapping[WindowId, Fields],
        tenure: str,
        included: Mapping[str, int | None],
    ) -> Iterator[Change]:
        """Compare the metas in Redis with the expected windows, and queue those that differ."""
        self.rebuild_queue.tenure = tenure
        change = Change()
        for window in self.of(""):
            meta = texts(metas.get(window.id, {}))
            if not fits(meta, window.board_window):
                self._begin(window, change)
            else:
                self._adopt_set(window, meta, included, change)
            if change.full:
                yield change
                change = Change()
        for board in self.policy.catalog:
            self._write_index(board.name, change)
            if change.full:
                yield change
                change = Change()
        yield change

    def _adopt_set(
        self,
        window: MaterialisedWindow,
        meta: Mapping[str, str],
        included: Mapping[str, int | None],
        change: Change,
    ) -> None:
        """Serve the set that is already in Redis, and queue a refill if it is stale."""
        window.expire(change, self.clock)
        window.wide = window.needs_wide = is_wide(meta, window.board_window)
        if window.stored:
            if not window.board_window.board.is_family:  # there, the check reads every element
                self.clamp_suspects[window.id] = 0
            self.column_ranges.adopt(window)
        is_current_tenure = meta.get(TENURE) == self.rebuild_queue.tenure
        if not window.board_window.computed:
            had_details = meta.get(DETAILS) == "1"
            if had_details and not window.has_details:  # they would become stale
                change.unlink(window.key + DETAILS_SUFFIX)
                change.fields(window.meta, {DETAILS: "0"})
            # Redis may still hold the windows of 0.1.0, in which a lost set would seem empty.
            is_outdated = not is_current_tenure or (window.stored and POPULATED not in meta)
            if is_outdated or (window.has_details and not had_details):
                self.rebuild_queue.begin(window, served=True)
            if meta.get(GROUPS, "") != layout_of(window.board_window.definition.groups):
                self._regroup(window, change)
            return
        as_of = as_of_in(meta[AS_OF]) if AS_OF in meta else None
        if not is_current_tenure and as_of is None:
            as_of = dict(included)
            change.fields(window.meta, {AS_OF: as_of_text(as_of)})
        if as_of is not None:
            window.included = Included({}, -1, as_of)
        expected = meta_of(window.board_window, wide=window.wide)
        meta_differs = any(meta.get(name) != value for name, value in expected.items())
        is_decaying = window.board_window.definition.half_life_ms is not None
        lacks_corrections = window.board_window.slides and CORRECTED not in meta
        if as_of is not None or meta_differs or is_decaying or lacks_corrections:
            self.mark_outdated(window)

    def mark_outdated(self, window: MaterialisedWindow, *, at_once: bool = True) -> None:
        """Schedule a computed window's refresh, immediately or after its interval."""
        window.outdated = True
        if at_once:
            window.begun_s = float("-inf")
        self.outdated[window.id] = None

    def _begin(self, window: MaterialisedWindow, change: Change) -> None:
        """Create a window that is missing from Redis or has an incompatible meta hash."""
        self.rebuild_queue.abandon(window, change)
        change.unlink(window.meta)
        if window.stored or window.board_window.board.name == COUNTERS:
            self.rebuild_queue.begin(window, served=False)
            return
        window.unlink(window.key, change)
        change.fields(
            window.meta,
            meta_of(window.board_window) | window.fill_metadata(self.rebuild_queue.tenure),
        )
        window.expire(change, self.clock)

    def refill(self, window: MaterialisedWindow, change: Change, *, serve: bool) -> bool:
        """Queue a refill; returns False if the window is already being filled.

        serve: keep serving the current set meanwhile.
        """
        if window.filling is not None:
            return False
        name, window_id = window.id
        if window_id == next(iter(self._boards.get(name, ())), None):  # once per board rebuild
            self._write_index(name, change)
        if not serve:
            change.unlink(window.meta)
            self.rebuild_queue.begin(window, served=False)
        elif window.board_window.computed:
            self.mark_outdated(window)
        else:  # marked in Redis, so that the next agent fills it if this one dies
            change.fields(window.meta, {TENURE: NO_TENURE})
            self.rebuild_queue.begin(window, served=True)
        return True

    def _regroup(self, window: MaterialisedWindow, change: Change) -> None:
        """Rebuild the group index after the groupings changed; other ranks are still served."""
        for key in index_keys(window.key):
            change.unlink(key)
        layout = layout_of(window.board_window.definition.groups)
        is_filling = self.rebuild_queue.restart(window, change)
        window.regrouping = is_filling or (window.stored and bool(layout))
        if window.served:
            change.fields(
                window.meta,
                {GROUPS: REBUILDING} if window.regrouping else index_meta(window.board_window),
            )
        if window.regrouping:
            self.refill(window, change, serve=True)

    def widen(self, window: MaterialisedWindow) -> None:
        """Schedule a refill of a window that needs its headroom; `update_due` begins it."""
        if not window.needs_wide:
            window.needs_wide = True
            self._to_widen.add(window.id)

    # --- changes ----------------------------------------------------------------------------

    def follow(
        self, names: Iterable[str], spaces: Mapping[str, list[bytes]], change: Change
    ) -> None:
        """Update the windows of redefined boards; `spaces` lists each board's non-empty spaces."""
        for name in names:
            board = self.policy.catalog.find(name)
            if board is None or board.definition is None:
                for window in self.of(name):
                    self.remove(window, change)
                self._next_updates.put(name, None)
                self._write_index(name, change)
                continue
            expected = self._expected(board, spaces.get(name, ()))
            for window in self.of(name):
                if window.board_window.is_range:
                    with suppress(Refused):
                        same = board.window_or_range(window.id[1], self.clock.now_ms())
                        expected[same.window.id] = same, True
                if window.id[1] not in expected:
                    self.remove(window, change)
            for board_window, stored in expected.values():
                self._create_or_update(board_window, stored, change)
            self._schedule(board)
            self._write_index(name, change)

    def _create_or_update(self, board_window: BoardWindow, stored: bool, change: Change) -> None:
        """Create a window, or update it to its board's current definition."""
        window = self.find((board_window.board.name, board_window.window.id))
        if (
            window is not None
            and window.board_window.encoding.b == board_window.encoding.b
            and fits(meta_of(window.board_window), board_window)
        ):
            old_expires_ms, layout = (
                window.board_window.expires_ms,
                layout_of(window.board_window.definition.groups),
            )
            window.board_window = board_window
            window.stored = window.stored or stored
            if window.filling is not None:
                window.filling.board_window = board_window
            if layout != layout_of(board_window.definition.groups):
                self._regroup(window, change)
            if board_window.expires_ms != old_expires_ms:
                window.expire(change, self.clock)
            if window.board_window.computed:
                self.mark_outdated(window)
            return
        if window is not None:
            self.remove(window, change)
        self._begin(self._register(board_window, stored=stored), change)

    def update_due(self, change: Change) -> bool:
        """Add, widen and remove the windows that are due; returns False if more may be due."""
        while self._to_widen:
            narrow = self.find(self._to_widen.pop())
            if narrow is not None and not self.rebuild_queue.restart(narrow, change):
                self.refill(narrow, change, serve=True)
        now_ms = self._now_ms()
        names = self._next_updates.due(now_ms, BOARDS_DUE_MAX)
        for name in names:
            board = self.policy.catalog.find(name)
            if board is None or board.definition is None:
                continue
            for window in self.of(name):
                board_window = window.board_window
                if board_window.is_combined:
                    continue
                ends_ms = board_window.expires_ms if window.stored else board_window.closes_ms
                if ends_ms is not None and ends_ms <= now_ms:
                    self.remove(window, change)
            for board_window, stored in self._expected(board, ()).values():
                current = self.find((name, board_window.window.id))
                if current is None:
                    self._create_or_update(board_window, stored, change)
                elif board_window.window != current.board_window.window:  # a sliding window moved
                    current.board_window = board_window
                    self.mark_outdated(current)
            self._schedule(board)
            self._write_index(name, change)
        return len(names) < BOARDS_DUE_MAX

    def collect(self, row: Row, change: Change) -> None:
        """Remove the windows that a retention mark says are collected."""
        series = decode_space(row.member)
        for window in self.of(series.board) if series is not None and series.board else ():
            counted = window.board_window.counted
            if (
                counted.marks == row.member
                and not window.board_window.is_combined
                and self.policy.marks.collects(window.board_window.space)
            ):
                self.remove(window, change)
                self._write_index(window.id[0], change)

    def changed_spaces(self, spaces: Collection[bytes], before: Included, change: Change) -> None:
        """Create the windows of changed spaces, and mark computed ones as outdated.

        A space needs its window even if its cells rank nobody, because reads take a space without
        one for a pending rebuild. Computed windows still include `before`.
        """
        window_of = self.policy.catalog.window_of
        board_windows = {space: placed for space in spaces if (placed := window_of(space))}
        if missing := board_windows.keys() - self._by_space.keys():
            created = [window for space in missing if (window := self._create_for(space, change))]
            for name in sorted({window.id[0] for window in created}):  # an import creates hundreds
                self._write_index(name, change)
        for space, board_window in board_windows.items():
            for combination in self._combining(board_window):
                self.fall_behind(combination, before, change)
            window = self._window_for_change(space, change)
            if window is not None and board_window.board.scoring.sketched:
                self.fall_behind(window, before, change)

    def fall_behind(self, window: MaterialisedWindow, before: Included, change: Change) -> None:
        """Mark a computed window as outdated, and write in its meta what it still includes."""
        self.mark_outdated(window, at_once=False)
        if window.included is None and window.served:
            window.included = before
            change.fields(window.meta, {AS_OF: as_of_text(before.as_of)})

    def _create_for(self, space: bytes, change: Change) -> MaterialisedWindow | None:
        """Create a changed space's window if it is missing. The caller must write the index."""
        if space in self._by_space:
            return None
        board_window = self.policy.window_of(space, self._now_ms())
        if board_window is None:
            return None
        window = self._register(board_window, stored=False)
        self._begin(window, change)
        return window

    def _window_for_change(self, space: bytes, change: Change) -> MaterialisedWindow | None:
        """Return the window of a changed space, creating it on the space's first change."""
        window = self._by_space.get(space)
        if window is None:
            window = self._create_for(space, change)
            if window is None:
                return None
            self._write_index(window.id[0], change)
        if not window.stored:
            window.stored = True
            self._next_updates.put_if_earlier(window.id[0], window.board_window.expires_ms)
        return window

    def put(self, change: Change, members: Iterable[Projected]) -> int:
        """Add the steps that write these members; returns how many of them have a window."""
        sets: dict[str, tuple[MaterialisedWindow, list[bytes]]] = {}
        count, hides = 0, self.policy.hides
        hides_any = self.policy.hides_any
        for space, run in groupby(members, attrgetter("space")):
            window = self._window_for_change(space, change)
            if window is None:
                continue
            name, keys = window.board_window.board.name, self._sets_of(window)
            rows = [*run]
            pairs: list[bytes] = []
            scope = window.board_window.scope if hides_any or name == COUNTERS else ""
            hidden = {row.member for row in rows if hides(row.member, scope)} if hides_any else ()
            for key in keys:
                self.index(window, key, rows, change, hidden)
            for row in rows:
                if row.keeps_score:
                    continue
                if row.composite is None or row.member in hidden:
                    for key in keys:
                        change.remove(key, row.member)
                else:
                    pairs += (row.composite, row.member)
                if name == COUNTERS and not self.policy.erases(row.member, scope):
                    if row.composite is None:
                        change.unlink(self._keys.counter(row.member))
                    else:
                        change.put(self._keys.counter(row.member), b"%d" % row.score)
                count += 1
            for key in keys:
                sets.setdefault(key, (window, []))[1].extend(pairs)
        for key, (window, pairs) in sets.items():
            if pairs:
                self.set_scores(window, key, pairs, change)
        return count

    def index(
        self,
        window: MaterialisedWindow,
        key: str,
        rows: Sequence[Projected],
        change: Change,
        hidden: Container[bytes] = (),
    ) -> None:
        """Add the steps that update a set's group index and details, before `set_scores`."""
        groups = window.board_window.definition.groups
        if not rows or not (groups or window.has_details):
            return
        if groups and not (window.regrouping and key == window.key):
            if window.board_window.day is not None:  # so that a purge finds every name in the set
                rows = [row for row in rows if row.composite is not None]
            updates = index_updates(window.board_window, rows)
            updates = [
                self._hidden_update(window, u[0], u[2]) if u[0] in hidden else u for u in updates
            ]
            change.index(key, updates)
        if window.has_details:
            details = {
                row.member: None
                if row.composite is None or row.member in hidden
                else pack_details(row.score, row.reached_ms, row.data)
                for row in rows
                if not row.keeps_score
            }
            change.details(key, details)
        self.expire_indexes(window, key, change)

    def expire_indexes(self, window: MaterialisedWindow, key: str, change: Change) -> None:
        """Add the steps that set the expiry of a set's group index and details."""
        if (ttl_ms := window.ttl_ms(self.clock)) is not None:
            for other_key in window.keys_of(key)[1:]:
                change.expire(other_key, ttl_ms)

    def _hidden_update(
        self, window: MaterialisedWindow, member: bytes, groups: IndexGroups
    ) -> IndexUpdate:
        """A banned member stays in its groups without a score, because its seat still counts."""
        is_erased = self.policy.erases(member, window.board_window.scope)
        return removal(member) if is_erased else (member, NO_SCORE, groups)

    def set_scores(
        self, window: MaterialisedWindow, key: str, pairs: list[bytes], change: Change
    ) -> None:
        """Add the steps that set scores in one of a window's sets."""
        if window.board_window.day is None:
            self.column_ranges.observe(window, pairs)
        change.add(key, self._encoded(window, key, pairs))
        if (
            encoding := window.board_window.encoding
        ).is_fractional:  # only the window `all`, which never expires
            weights = list(pairs)
            weights[::2] = [b"%r" % (int(each) / (1 << encoding.b)) for each in pairs[::2]]
            change.add(key + WEIGHTS_SUFFIX, weights)
        ttl_ms = window.ttl_ms(self.clock)
        if ttl_ms is not None:
            change.expire(key, ttl_ms)

    def _encoded(self, window: MaterialisedWindow, key: str, pairs: list[bytes]) -> list[bytes]:
        """Encode score-member pairs for one set, and flag the window if a score may not fit."""
        declared, filling = window.board_window.encoding, window.filling
        composites = list(map(int, pairs[::2]))
        greatest = max(declared.score_of(max(composites)), -declared.score_of(min(composites)))
        if greatest >= declared.score_limit and window.board_window.day is None:
            window.reached_limit = True
            self.clamp_suspects.setdefault(window.id, 0)
        if declared.is_fractional:
            encoded = list(pairs)
            encoded[::2] = [b"%d" % declared.score_of(each) for each in composites]
            return encoded
        wide = filling.wide if filling is not None and key == filling.key else window.wide
        if not wide and greatest <= declared.score_limit >> declared.headroom:
            return pairs
        self.widen(window)
        stored, encoded = declared.in_redis(wide=wide), list(pairs)
        encoded[::2] = [
            b"%d" % stored.composite(declared.score_of(each), declared.reached_ms_of(each) or 0)
            for each in composites
        ]
        return encoded

    def describe(self, window: MaterialisedWindow, change: Change) -> None:
        """Add the steps that rewrite a complete window's meta and expiry."""
        fields = meta_of(window.board_window, wide=window.wide)
        fields |= window.fill_metadata(self.rebuild_queue.tenure)
        if window.included is not None:
            fields[AS_OF] = as_of_text(window.included.as_of)
        change.unlink(window.meta)
        change.fields(window.meta, fields)
        if window.ttl_ms(self.clock) is None:
            for key in window.keys_of(window.key):
                change.persist(key)
        window.expire(change, self.clock)

    def _sets_of(self, window: MaterialisedWindow) -> list[str]:
        """The keys of the sets that receive a window's changes."""
        keys = [window.key] if window.served else []
        filling = window.filling
        if filling is None or self.rebuild_queue.memory.waits(filling.id):
            return keys
        # A scan that has yet to begin reads newer cells, and could not remove what is written now.
        if filling.since is not None or not filling.board_window.is_combined:
            keys.append(filling.key)
            filling.filled = True
        return keys

    def remove_member(self, window: MaterialisedWindow, member: bytes, change: Change) -> None:
        """Add the steps that remove a member from a window."""
        if window.filling is not None and window.filling.scan is not None:
            window.filling.scan.rewritten.add(member)
        for key in (window.key,) if window.filling is None else (window.key, window.filling.key):
            change.remove(key, member)
            if window.board_window.encoding.is_fractional:
                change.remove(key + WEIGHTS_SUFFIX, member)
            if window.board_window.definition.groups:
                change.index(key, [self._hidden_update(window, member, groups=False)])
            if window.has_details:
                change.details(key, {member: None})

    def replace_members(
        self,
        window: MaterialisedWindow,
        members: Iterable[bytes],
        pairs: list[bytes],
        change: Change,
    ) -> None:
        """Add the steps that replace members of a computed window with these scores and members."""
        for member in members:
            self.remove_member(window, member, change)
        for key in self._sets_of(window) if pairs else ():
            self.set_scores(window, key, pairs, change)

    def is_leftover(self, key: bytes) -> bool:
        """Whether a key belongs to a window or board that no longer exists."""
        indexes = self._keys.window_index("")
        if key.startswith(indexes):
            return not self.uses(key.removeprefix(indexes).decode(errors="replace"))
        return key.startswith(b"lb:") and not self._owns_key(key)

    def _owns_key(self, key: bytes) -> bool:
        suffixes = "", *INDEX_SUFFIXES, DETAILS_SUFFIX, WEIGHTS_SUFFIX
        stems = {key.removesuffix(suffix.encode()) for suffix in suffixes}
        for id_ in (id_ for stem in stems for id_ in self._keys.windows_in(stem)):
            window = self.find(id_)
            if window is not None:
                keys = {*window.keys_of(window.key), window.meta}
                if window.filling is not None:
                    keys.update(window.keys_of(window.filling.key))
                if key in {name.encode() for name in keys}:
                    return True
        return False
