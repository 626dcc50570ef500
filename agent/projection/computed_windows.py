"""Computed windows: refreshes sliding windows, ranges and windows of `trend` boards on a timer.

A window is recomputed when its cells change, when it slides by a bucket, and periodically if its
scores decay. The new set replaces the old one when it is complete; until then the meta hash records
what the old set includes.
"""

from __future__ import annotations

from agent.boards.catalog import BoardWindow
from agent.crdt.fingerprint import is_value
from agent.crdt.sketch import SKETCH_MEMBER
from agent.projection.expected import Members
from agent.projection.parts import Parts
from agent.projection.policy import policy_of
from agent.projection.ranges import COMPUTING_MAX
from agent.projection.window import Filling, MaterialisedWindow, WindowId
from agent.projection.windows import MaterialisedWindows
from agent.scheduling.agenda import Schedule
from agent.store.snapshot import SqliteSnapshot

CONCURRENT_REFRESHES_MAX = 4  # each refresh briefly doubles its window's memory
# Recomputing a decaying trend this often keeps its error below 1%.
REFRESHES_PER_HALF_LIFE = 100
_END = b"\xff"


class ComputedWindows:
    """Starts the computations that are due."""

    def __init__(self, parts: Parts, windows: MaterialisedWindows) -> None:
        self._parts = parts
        self._windows = windows
        self._decay_schedule: Schedule[WindowId] = Schedule()

    def begin_due(self, now_s: float) -> None:
        """Start to compute outdated windows whose interval has passed; `now_s` is monotonic."""
        windows, now_ms = self._windows, self._parts.clock.now_ms()
        for decayed_id in self._decay_schedule.due(
            now_ms, len(windows.outdated) + CONCURRENT_REFRESHES_MAX
        ):
            window = windows.find(decayed_id)
            if window is not None:
                windows.mark_outdated(window)
        running = windows.rebuild_queue.refreshes
        for outdated_id in list(windows.outdated):
            window = windows.find(outdated_id)
            if running >= CONCURRENT_REFRESHES_MAX:
                return
            if window is None or not window.board_window.computed:
                del windows.outdated[outdated_id]
                continue
            if window.board_window.is_range and windows.computing_ranges >= COMPUTING_MAX:
                continue
            section = self._parts.section
            interval_s = section.sliding_s if window.board_window.is_combined else section.trend_s
            if window.filling is None and now_s - window.begun_s >= interval_s:
                del windows.outdated[outdated_id]
                windows.rebuild_queue.begin(window, served=True)
                running += 1

    def computed(self, window: MaterialisedWindow, at_ms: int) -> None:
        """Schedule the next refresh of a decaying window that was computed as of `at_ms`."""
        half_life_ms = window.board_window.definition.half_life_ms
        if half_life_ms is not None and window.members:
            wait_ms = max(
                half_life_ms // REFRESHES_PER_HALF_LIFE, int(self._parts.section.trend_s * 1000)
            )
            self._decay_schedule.put(window.id, at_ms + wait_ms)


def read_trend(snapshot: SqliteSnapshot, filling: Filling, after: bytes) -> Members:
    """The heaviest members of a trend's window, all in one page."""
    if after:
        return Members([], [], None)
    return trend_members(snapshot, filling.board_window, filling.at_ms)


def trend_members(snapshot: SqliteSnapshot, board_window: BoardWindow, at_ms: int) -> Members:
    """The heaviest members of a trend's window as of `at_ms`, excluding hidden ones."""
    hides = policy_of(snapshot.state).hides

    def hidden(member: bytes) -> bool:
        return hides(member, board_window.scope)

    stored = snapshot.slots_of(board_window.space, SKETCH_MEMBER)
    slots = [cell for cell in stored if is_value(cell[1])]
    b, limit = board_window.encoding.b, board_window.encoding.score_limit
    pairs, clamped = list[bytes](), 0
    for member, composite in board_window.board.scoring.top(slots, at_ms, hidden, b):
        score = composite >> b
        clamped += score > limit
        is_exact = composite <= limit  # otherwise a double has no room for the fraction
        pairs += (b"%d" % (composite if is_exact else min(score, limit) << b), member)
    return Members(pairs, [], _END, clamped)
