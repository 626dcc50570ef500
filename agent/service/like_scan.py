"""Finds some actors' likes in the open windows of one shard, in steps of bounded size."""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from itertools import product

from agent.boards.catalog import Board
from agent.boards.rules.distinct import actor_slot, unlike_slot
from agent.boards.windows.routing import Route, WindowRouting
from agent.crdt import flag
from agent.crdt.cell import Key
from agent.crdt.slot import name_of
from agent.limits import AHEAD_MS_MAX
from agent.replica.state import State
from agent.store.snapshot import SqliteSnapshot

STEP_CELLS = 500


def open_windows(state: State, board: Board, now_ms: int) -> dict[bytes, Route]:
    """The windows and buckets that accept entries, by space."""
    routes = {}
    for counted in board.counted:
        routing = WindowRouting((counted,), state.marks, state.agent, now_ms)
        series = counted.series
        window = series.upcoming(now_ms - series.grace_ms)
        while window is not None and (series.endless or window.start_ms <= now_ms + AHEAD_MS_MAX):
            routes.update({route.space: route for route in routing.at(window.start_ms).open})
            window = series.after(window)
    return routes


class LikeScan:
    """Collects `likes` as `Unlike` takes them, and their `counts` per window.

    Buckets are scanned oldest first, so an unlike never affects a like that is counted later.
    """

    def __init__(self, state: State, board: Board, now_ms: int, actors: set[bytes]) -> None:
        self._slots = {*map(actor_slot, actors)}
        self._sorted_slots = sorted(self._slots)
        self._open = open_windows(state, board, now_ms)
        sliding = {it.name: board.place(it.window(now_ms)).spaces for it in board.slidings}
        self._sliding = {name: each for name, each in sliding.items() if each[-1] in self._open}
        self._spaces = sorted(set(self._open).union(*self._sliding.values()))
        windows = [route.window for route in self._open.values() if route.shown]
        self.likes: dict[bytes, list[tuple[str, str]]] = defaultdict(list)
        self.counts = dict.fromkeys([*windows, *self._sliding], 0)

    def step(self, after: Key, snapshot: SqliteSnapshot) -> Key | None:
        """Scan the cells that follow a key. Return where to continue, or None at the end."""
        space = next((each for each in self._spaces if each >= after[0]), None)
        if space is None:
            return None
        member, slot = after[1:] if space == after[0] else (b"", b"")
        start = bisect_right(self._sorted_slots, slot)
        total = snapshot.totals_of([(space, member)]).get((space, member))
        following: Key | None
        if total and total.score > len(self._slots) - start:  # lookups beat reading all its likes
            keys = [(space, member, it) for it in self._sorted_slots[start : start + STEP_CELLS]]
            following = keys[-1] if len(keys) == STEP_CELLS else (space, member + b"\0", b"")
        else:
            cells, following = snapshot.page_after((space, member, slot), STEP_CELLS)
            keys = [(space, cell[0], cell[1]) for cell in cells if cell[1] in self._slots]
        for key, value in snapshot.values_of(keys).items():
            if flag.is_on(value):
                self._add(snapshot, *key)
        return following or (space + b"\0", b"", b"")

    def _add(self, snapshot: SqliteSnapshot, space: bytes, member: bytes, slot: bytes) -> None:
        target = None
        for name, buckets in self._sliding.items():
            if space in buckets:
                newer = buckets[buckets.index(space) + 1 :]
                if not snapshot.values_of(product(newer, [member], [slot, unlike_slot(slot)])):
                    self.counts[name] += 1
                    target = buckets[-1]  # an unlike in the newest bucket overrides closed ones
        if route := self._open.get(space):
            target = space
            if route.shown:
                self.counts[route.window] += 1
        if target is not None:
            self.likes[target].append((member.decode(), name_of(slot)))
