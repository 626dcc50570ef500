"""Keeps a copy of each window with `keep_yesterday`, as it was when the day began.

A copy is filled like any window, but does not follow the log: only erasures change it. It cannot be
made again, so a restart or a take-over adopts it, and a rebuild of a board leaves it alone. It is
taken only when this agent has the writes of all agents up to the time at which it became due.

The set is copied gradually, because Redis's COPY would block the server. The copy is therefore not
of one exact instant, which would need a third set.
"""

from __future__ import annotations

from functools import partial
from typing import NamedTuple, TypeAlias

from agent.boards.catalog import BoardWindow, Catalog
from agent.boards.windows.series import NEVER_MS, Window
from agent.boards.windows.spec import WindowSpec
from agent.boards.yesterday import copy_of, today
from agent.projection.parts import Parts
from agent.projection.window import MaterialisedWindow, WindowId
from agent.projection.windows import MaterialisedWindows
from agent.ranks.group_index import GROUPS, layout_of
from agent.ranks.keys import NO_TENURE, TENURE, fits, meta_of, texts
from agent.ranks.scripts import Change

PURGE_MEMBERS = 1_000  # members checked for erasure per slice
ON_TIME_MS = 4_000  # a copy taken within this is on time; setting a manual clock waits longer

Days: TypeAlias = dict[tuple[str, WindowSpec], Window]
"""The current day of each board's windows with `keep_yesterday`."""


class _Due(NamedTuple):
    """A copy that has been waiting for replication since `since_ms` on the system clock."""

    copy: MaterialisedWindow
    since_ms: int
    is_new_day: bool


class YesterdayCopies:
    """Takes, adopts and removes `MaterialisedWindows.copies` for one `Follower`."""

    def __init__(self, parts: Parts, windows: MaterialisedWindows) -> None:
        self._parts, self._writer = parts, parts.writer
        self._windows, self._copies = windows, windows.copies
        self._updated_for: tuple[Catalog, bool] | None = None
        self._days: Days = {}
        self._due: dict[WindowId, _Due] = {}
        self._next_day_ms = NEVER_MS
        self._purge_cursors: dict[WindowId, int] = {}

    @property
    def is_complete(self) -> bool:
        """Whether all of today's copies have been taken."""
        catalog = self._parts.state().catalog
        expected = _expected(catalog, _days(catalog, self._parts.clock.now_ms()))
        copies = (self._copies.get(id_) for id_ in expected)
        return all(copy is not None and copy.filling is None for copy in copies)

    @property
    def is_overdue(self) -> bool:
        """Whether today's copies still wait for another region, and can no longer be on time."""
        now_ms, is_same_day = self._parts.now_ms(), self._parts.clock.now_ms() < self._next_day_ms
        waits_ms = [now_ms - due.since_ms for due in self._due.values()]
        return is_same_day and min(waits_ms, default=0) >= ON_TIME_MS

    async def update(self) -> None:
        """Replace the copies after a day has begun or a definition has changed."""
        await self._plan()
        if self._due:
            now_ms, state = self._parts.now_ms(), self._parts.state()
            times = (state.times.get(peer.name, 0) for peer in state.ring.peers_of(state.agent))
            replicated_ms = min(times, default=now_ms)
            for id_, due in [*self._due.items()]:
                if min(due.since_ms, now_ms) <= replicated_ms:
                    del self._due[id_]
                    is_prompt = now_ms - due.since_ms < ON_TIME_MS
                    self._take(due.copy, is_new_day=due.is_new_day and is_prompt)

    async def _plan(self) -> None:
        catalog, now_ms = self._parts.state().catalog, self._parts.clock.now_ms()
        is_rebuilding = self._writer.watermark.is_rebuilding
        if self._updated_for == (catalog, is_rebuilding) and now_ms < self._next_day_ms:
            return
        days = _days(catalog, now_ms)
        expected = _expected(catalog, days)
        new_day_boards = {key[0] for key, day in days.items() if self._days.get(key, day) != day}
        for id_, copy in [*self._copies.items()]:
            if id_ not in expected or meta_of(expected[id_]) != meta_of(copy.board_window):
                await self._remove(copy)
        keys = self._writer.client.keys
        new = [
            MaterialisedWindow(board_window, keys, stored=True)
            for id_, board_window in expected.items()
            if id_ not in self._copies
        ]
        was_due, self._due = self._due, {}
        read_metas = partial(self._writer.client.hashes, [copy.meta for copy in new])
        for copy, fields in zip(new, await self._writer.with_lease(read_metas), strict=True):
            meta, board_window = texts(fields), copy.board_window
            if is_rebuilding:  # Redis may hold other data, and the current ranks come first
                await self._remove(copy)
            elif fits(meta, board_window) and meta.get(GROUPS, "") == layout_of(
                board_window.definition.groups
            ):
                self._copies[copy.id] = copy
                if meta.get(TENURE) != self._windows.rebuild_queue.tenure:
                    self._purge_cursors[copy.id] = 0  # the other agent may have missed an erasure
            else:
                await self._remove(copy)
                due = _Due(copy, self._parts.now_ms(), board_window.board.name in new_day_boards)
                self._due[copy.id] = was_due.get(copy.id, due)._replace(copy=copy)
        self._updated_for, self._days = (catalog, is_rebuilding), days
        self._next_day_ms = min((day.end_ms for day in days.values()), default=NEVER_MS)

    def _take(self, copy: MaterialisedWindow, *, is_new_day: bool) -> None:
        day = copy.board_window.day
        assert day is not None
        # These copies are exact as of the day's start: a sliding window is computed from earlier
        # buckets, and setting a manual clock jumps over that moment and waits for the copies.
        if copy.board_window.is_combined or (is_new_day and not self._parts.clock.expiring):
            copy.taken_ms = day.start_ms
        self._copies[copy.id] = copy
        self._windows.rebuild_queue.begin(copy, served=False)

    async def _remove(self, copy: MaterialisedWindow) -> None:
        change = Change()
        self._windows.rebuild_queue.abandon(copy, change)
        change.unlink_set(copy.key)
        change.unlink(copy.meta)
        self._copies.pop(copy.id, None)
        self._purge_cursors.pop(copy.id, None)
        await self._writer.write(change)

    async def schedule_purge(self) -> None:
        """Schedule a search of all copies for erased members, after a tombstone without a name."""
        for copy in self._copies.values():
            change = Change()
            if not self._windows.rebuild_queue.restart(copy, change):
                change.fields(copy.meta, {TENURE: NO_TENURE})  # in case this agent stops
                self._purge_cursors[copy.id] = 0
            await self._writer.write(change)

    async def purge(self) -> bool:
        """Remove erased members from one slice of a copy; returns False if no purge is pending."""
        if not self._purge_cursors:
            return False
        id_, cursor = self._purge_cursors.popitem()
        copy, erased, change = self._copies[id_], self._windows.policy.erased, Change()
        if erased := erased.in_scope(copy.board_window.scope):
            scan = "ZSCAN", copy.key, cursor, "COUNT", PURGE_MEMBERS
            cursor, rows = await self._writer.client.command(*scan)
            for member in filter(erased.closed, (member for member, _ in rows)):
                self._windows.remove_member(copy, member, change)
        if int(cursor):
            self._purge_cursors[id_] = int(cursor)
        else:
            change.fields(copy.meta, {TENURE: self._windows.rebuild_queue.tenure})
        if change:
            await self._writer.write(change)
        return True


def _days(catalog: Catalog, now_ms: int) -> Days:
    return {
        (board.name, spec): today(spec, now_ms)
        for board in catalog
        for spec in (board.definition.windows if board.definition else ())
        if spec.keep_yesterday
    }


def _expected(catalog: Catalog, days: Days) -> dict[WindowId, BoardWindow]:
    copies = (copy_of(catalog.board(name), spec, day) for (name, spec), day in days.items())
    return {(each.board.name, each.redis_id): each for each in copies if each is not None}
