"""Retention marks: how far each series of windows is closed, acknowledged and collected.

A *series* is the windows of one name of one generation of a board, or the buckets of its records.
By agent, a mark names the newest window of a series of which all up to it are

    closed        the agent takes no more entries for them
    acknowledged  the agent holds everything that any agent wrote for them
    collected     their cells may be deleted, and are accepted from no peer any more
    applied       the agent's leagues no longer need their lists
    deleted       their lists are deleted (agent/retention/list_expiry.py)

A mark only moves forward, so it is a cell like any other. The ids of one series sort by time, so
marks are compared without a board's definition. An agent writes its close mark first, and never
writes into a closed window: the transaction of every entry checks the mark. An agent acknowledges
once its version vector covers the close marks of all agents, and collects once all have
acknowledged (`due_marks`). If its file was lost, it writes its close mark again as a new write,
since no peer can have read the rest of the lost log.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from typing import NamedTuple

from agent.boards.windows.series import KEYS, Window
from agent.boards.windows.spec import name_of_id
from agent.crdt.cell import Key, Row, Value
from agent.crdt.slot import Kind, name_of, slot_of_name
from agent.crdt.space import MARKS_SPACE, decode_space, encode_space, is_own, shape_prefix
from agent.errors import Malformed

KINDS = (Kind.CLOSE, Kind.ACK, Kind.COLLECTED, Kind.APPLIED, Kind.DELETED)


class SeriesWindow(NamedTuple):
    """Where a space stands: its series (the member of the marks), and its window's id."""

    series: bytes
    window: str


@lru_cache(8192)
def series_window_of(space: bytes) -> SeriesWindow | None:
    """The series and the window of a space; None for an agents' own space."""
    decoded = None if is_own(space) else decode_space(space)
    if decoded is None:
        return None
    try:
        return SeriesWindow(
            encode_space(decoded._replace(window=name_of_id(decoded.window))), decoded.window
        )
    except Malformed:
        return None


def window_fields(space: bytes) -> dict[str, str]:
    """The fields `board` and `window` of a log event, by a space."""
    decoded = decode_space(space)
    if decoded is None:
        return {"space": space.hex()}
    return {"board": decoded.board, "window": decoded.window}


class RetentionMark(NamedTuple):
    """One mark: the newest window's id, its end, and the stamp of the cell."""

    window: str
    end_ms: int
    inc: int
    seq: int


class RetentionMarks:
    """All marks.

    `with_rows` gives new ones; a copy changes by `take` until it is given away. There are some for
    each series, so what is changed a row at a time is copied once.

    newest_ms: no window that ends later has a mark.
    revision: replaced by every change, so that what is derived from the marks can be cached.
    """

    __slots__ = ("_by_kind", "_collected", "newest_ms", "revision")

    def __init__(self) -> None:
        self._by_kind: dict[Kind, dict[bytes, Mapping[str, RetentionMark]]] = {
            kind: {} for kind in KINDS
        }
        self._collected: dict[bytes, str] = {}
        self.newest_ms = 0
        self.revision = object()

    def copy(self) -> RetentionMarks:
        """The same marks, for `take`."""
        copied = RetentionMarks()
        copied._by_kind = {kind: dict(marks) for kind, marks in self._by_kind.items()}
        copied._collected = dict(self._collected)
        copied.newest_ms = self.newest_ms
        return copied

    def with_rows(self, rows: Iterable[Row]) -> RetentionMarks:
        """The marks after these changed cells; rows of other spaces are passed over."""
        mine = [row for row in rows if row.space == MARKS_SPACE and row.slot[0] in KINDS]
        if not mine:
            return self
        marks = self.copy()
        for row in mine:
            marks.take(row)
        return marks

    def take(self, row: Row) -> None:
        """Take over one changed cell; one of another kind is passed over."""
        if row.slot[0] not in KINDS:
            return
        series, window = self._by_kind[Kind(row.slot[0])], row.body.decode(errors="replace")
        mark = RetentionMark(window, row.major, row.inc, row.seq)
        by_agent = series[row.member] = {**series.get(row.member, {}), name_of(row.slot): mark}
        self.newest_ms = max(self.newest_ms, row.major)
        self.revision = object()
        if row.slot[0] == Kind.COLLECTED:
            self._collected[row.member] = max(other.window for other in by_agent.values())

    def series(self) -> set[bytes]:
        """The series that have any mark."""
        return set[bytes]().union(*self._by_kind.values())

    def closed_series(self, prefix: bytes) -> list[bytes]:
        """The series with a prefix that have a close mark."""
        return [series for series in self._by_kind[Kind.CLOSE] if series.startswith(prefix)]

    def of(self, kind: Kind, series: bytes) -> Mapping[str, RetentionMark]:
        """The marks of one kind of a series, by agent."""
        return self._by_kind[kind].get(series, {})

    def window(self, kind: Kind, series: bytes, agent: str) -> str:
        """The window up to which an agent has set a mark; empty without one."""
        mark = self._by_kind[kind].get(series, {}).get(agent)
        return "" if mark is None else mark.window

    def shut_ms(self, series: bytes, agents: Iterable[str]) -> int:
        """The end of what is collected, or closed by one of these agents; else 0."""
        closed, collected = self.of(Kind.CLOSE, series), self.of(Kind.COLLECTED, series).values()
        marks = [*collected, *(closed[name] for name in agents if name in closed)]
        return max((mark.end_ms for mark in marks), default=0)

    def closed_by(self, agent: str, series: bytes, window: str) -> bool:
        """Whether an agent has closed a window."""
        return window <= self.window(Kind.CLOSE, series, agent)

    def closed_by_any(self, series: bytes, window: str) -> bool:
        """Whether some agent has closed a window."""
        marks = self._by_kind[Kind.CLOSE].get(series)
        return marks is not None and any(window <= mark.window for mark in marks.values())

    def behind(self, series: bytes, window: str, agents: Iterable[str]) -> list[str]:
        """The agents that delay the collection of a window that is closed here.

        Those that have not closed it; if all have, those that have not acknowledged it.
        """
        names = sorted(agents)
        for kind in (Kind.CLOSE, Kind.ACK):
            delaying = [name for name in names if self.window(kind, series, name) < window]
            if delaying:
                return delaying
        return []

    def grouped(self, spaces: Sequence[bytes]) -> Iterator[Sequence[bytes]]:
        """Group sorted spaces: key buckets that no mark separates, and every other space alone.

        Buckets accumulate while an agent is unreachable. The first one represents its group.
        """
        start = 0
        while start < len(spaces):
            end, place = start + 1, series_window_of(spaces[start])
            if place is not None and place.window.startswith(f"{KEYS.name}:"):
                end = bisect_left(spaces, place.series + b";", start)  # ";" follows ":"
                for kind in KINDS:
                    for mark in self.of(kind, place.series).values():
                        if mark.window >= place.window:
                            last = shape_prefix(place.series) + mark.window.encode()
                            end = bisect_right(spaces, last, start, end)
            yield spaces[start:end]
            start = end

    def settled(
        self, series: bytes, window: str, agents: Iterable[str], vv: Mapping[int, int]
    ) -> bool:
        """Whether all of these agents have closed a window, and `vv` covers their marks.

        An agent with that version vector holds all that they wrote for it.
        """
        by_agent = self._by_kind[Kind.CLOSE].get(series, {})
        for name in agents:
            mark = by_agent.get(name)
            if mark is None or mark.window < window or mark.seq > vv.get(mark.inc, 0):
                return False
        return True

    def collected(self, series: bytes) -> str:
        """The window up to which a series is collected; empty where nothing of it is."""
        return self._collected.get(series, "")

    def deleted(self, series: bytes) -> str:
        """The window up to which a series' lists are deleted; never one that is not collected."""
        windows = (mark.window for mark in self.of(Kind.DELETED, series).values())
        return min(max(windows, default=""), self.collected(series))

    def collected_since(self, before: RetentionMarks) -> dict[bytes, str]:
        """`collected` of each series in which it differs from an earlier version's."""
        collected = () if self is before else self._collected.items()
        return {series: upto for series, upto in collected if upto != before.collected(series)}

    def with_collected(self, collected: Mapping[bytes, str]) -> RetentionMarks:
        """Marks that also know these results of `collected_since`."""
        marks = self.copy()
        marks._collected |= collected
        return marks

    def collects(self, space: bytes) -> bool:
        """Whether a space is collected: nothing of it is taken any more."""
        if not self._collected:
            return False
        place = series_window_of(space)
        return place is not None and place.window <= self._collected.get(place.series, "")


def cell_of(
    kind: Kind, series: bytes, agent: str, window: Window, inc: int = 0
) -> tuple[Key, Value]:
    """The cell of a mark.

    inc: of a close mark the incarnation that writes it. It is known by its stamp which of an
    agent's writes came before it, so one of a newer incarnation takes the place of the same one of
    a lost file everywhere.
    """
    key = (MARKS_SPACE, series, slot_of_name(kind, agent))
    return key, (window.end_ms, inc, window.id.encode())
