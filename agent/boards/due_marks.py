"""Due marks: which retention marks an agent can set now."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from agent.boards.catalog import Catalog
from agent.boards.windows.record_buckets import keys_series
from agent.boards.windows.retention_marks import RetentionMark, RetentionMarks, series_window_of
from agent.boards.windows.series import KEYS, NEVER_MS, Series, Window
from agent.boards.windows.spec import name_of_id
from agent.crdt import hybrid_clock
from agent.crdt.slot import Kind
from agent.crdt.space import decode_space, shape_prefix
from agent.crdt.tier import TIERS_WINDOW
from agent.limits import CLOCK_OFF_MS, KEY_RETENTION_MS_MAX

# How long a board's definition must be unchanged before removed windows are collected. By then
# every window that holds cells has begun, and a series that is added again opens only later ones.
REMOVED_KEEP_MS = 3_600_000


@dataclass(frozen=True, slots=True)
class DueMark:
    """A mark that an agent can set now.

    again: it stands, and is to be written once more.
    """

    kind: Kind
    series: bytes
    window: Window
    again: bool = False


class Holds(NamedTuple):
    """What keeps windows beyond `keep`.

    uncertified: (series, window) -> the oldest window up to that one which waits for its final;
        empty if none does. Nothing from it on is collected.
    limits: for some series, the newest window that may be collected; empty for none.
    keeps_removed: whether a series stays although it was removed from its board.
    known_ms: the time as of which `keeps_removed` is known, if that is not now.
    """

    uncertified: Callable[[bytes, str], str] = lambda _series, _upto: ""
    limits: Mapping[bytes, str] = {}
    keeps_removed: Callable[[bytes], bool] = lambda _series: False
    known_ms: int | None = None


NO_HOLDS = Holds()


class _Line(NamedTuple):
    """A series with cells here, and how long after its grace a window is closed and collected."""

    member: bytes
    series: Series
    close_after_ms: int
    collect_after_ms: int


def due_marks(
    spaces: Sequence[bytes],
    catalog: Catalog,
    marks: RetentionMarks,
    agent: str,
    agents: Iterable[str],
    vv: Mapping[int, int],
    now_ms: int,
    holds: Holds = NO_HOLDS,
) -> list[DueMark]:
    """The marks that an agent can set now, for series with cells here.

    Args:
        spaces: all spaces that hold cells here.
        agents: all agents of the ring that are not removed.
        vv: this agent's version vector.
        now_ms: the board's time here.
    """
    names = sorted(agents)
    known_ms = now_ms if holds.known_ms is None else min(now_ms, holds.known_ms)
    removed = _for_removed(spaces, catalog, marks, agent, names, known_ms)
    due = [mark for mark in removed if not holds.keeps_removed(mark.series)]
    for line in _lines(spaces, catalog):
        closing = line.series.latest_closed(now_ms - line.close_after_ms)
        if closing is not None and not marks.closed_by(agent, line.member, closing.id):
            due.append(DueMark(Kind.CLOSE, line.member, closing))
        else:
            due += _uncovered(line, marks.of(Kind.CLOSE, line.member).get(agent), vv)
        closed = _least(line, marks.of(Kind.CLOSE, line.member), names, vv)
        if closed is not None and closed.id > marks.window(Kind.ACK, line.member, agent):
            due.append(DueMark(Kind.ACK, line.member, closed))
        acked = _least(line, marks.of(Kind.ACK, line.member), names, None)
        collecting = line.series.latest_closed(now_ms - line.collect_after_ms)
        if acked is None or collecting is None:
            continue
        gone = min(acked, collecting, key=lambda window: window.id)
        limit = holds.limits.get(line.member, gone.id)
        if min(gone.id, limit) <= marks.collected(line.member):
            continue
        if limit < gone.id:
            if (limited := line.series.window(limit)) is None:
                continue
            gone = limited
        waits = holds.uncertified(line.member, gone.id)
        if waits:
            kept = line.series.window(waits)
            before = None if kept is None else line.series.before(kept)
            if before is None or before.id <= marks.collected(line.member):
                continue
            gone = before
        due.append(DueMark(Kind.COLLECTED, line.member, gone))
    return due


def next_due_ms(
    spaces: Sequence[bytes], catalog: Catalog, now_ms: int, known_ms: int | None = None
) -> int | None:
    """The next time at which `due_marks` can change although its other arguments do not."""
    known_ms = now_ms if known_ms is None else min(now_ms, known_ms)
    all_series = {place.series for place in map(series_window_of, spaces) if place}
    times = [ms for each in all_series if known_ms < (ms := _removal_ms(each, catalog)) < NEVER_MS]
    times += [
        series.closes_ms(window) + delay_ms
        for _, series, *delays in _lines(spaces, catalog)
        for delay_ms in delays
        if (window := series.upcoming(now_ms - delay_ms - series.grace_ms))
    ]
    return min(times, default=None)


def _for_removed(
    spaces: Iterable[bytes],
    catalog: Catalog,
    marks: RetentionMarks,
    agent: str,
    agents: Sequence[str],
    now_ms: int,
) -> Iterator[DueMark]:
    """The marks for series that were removed from their board's definition, or deleted.

    Each agent acknowledges the newest window with cells, and collects once all have. Nothing is
    closed, because a concurrent definition that keeps the series may still win.
    """
    places = filter(None, map(series_window_of, spaces))
    for series, newest in dict(sorted(places)).items():
        if newest <= marks.collected(series) or now_ms < _removal_ms(series, catalog):
            continue
        missing = [name for name in agents if marks.window(Kind.ACK, series, name) < newest]
        if missing and agent not in missing:
            continue
        kind = Kind.ACK if missing else Kind.COLLECTED
        # The window's end is unknown without its definition. Repeating the previous end keeps the
        # mark above earlier ones, by its id, and below those of a series that is added again.
        previous = marks.of(kind, series).get(agent)
        end_ms = 0 if previous is None else previous.end_ms
        yield DueMark(kind, series, Window(newest, name_of_id(newest), end_ms, end_ms))


def _removal_ms(series: bytes, catalog: Catalog) -> int:
    """When a series expires because it was deleted, or removed from the current definition."""
    space = decode_space(series)
    board = None if space is None else catalog.find(space.board)
    if space is None or board is None or space.window == KEYS.name:
        return NEVER_MS
    if board.has_deleted(space.generation):
        return 0
    if not board.definition or space.window == TIERS_WINDOW or space.generation != board.generation:
        return NEVER_MS
    if any(counted.marks == series for counted in board.counted):
        return NEVER_MS
    if any(
        each.name == space.window and lost.prefix(each, board.generation) == shape_prefix(series)
        for lost in board.overruled
        for each in lost.series()
    ):
        return NEVER_MS
    changed = max((value[1] for value in board.cells.values()), default=0)
    return hybrid_clock.ms_of(changed) + REMOVED_KEEP_MS


def _uncovered(line: _Line, mine: RetentionMark | None, vv: Mapping[int, int]) -> list[DueMark]:
    """This agent's close mark, to be written again after its file was lost.

    Peers have read the mark, but not the rest of that log, so no version vector would cover it.
    """
    if mine is None or mine.seq <= vv.get(mine.inc, 0):
        return []
    if (window := line.series.window(mine.window)) is None:
        return []
    # Marks are ordered by their end, and a season's may have moved since.
    return [DueMark(Kind.CLOSE, line.member, window._replace(end_ms=mine.end_ms), again=True)]


def _least(
    line: _Line,
    marks: Mapping[str, RetentionMark],
    agents: list[str],
    vv: Mapping[int, int] | None,
) -> Window | None:
    """The newest window up to which all agents have set a mark, all of them covered by `vv`."""
    least = None
    for name in agents:
        mark = marks.get(name)
        if mark is None or (vv is not None and mark.seq > vv.get(mark.inc, 0)):
            return None
        least = mark.window if least is None else min(least, mark.window)
    return None if least is None else line.series.window(least)


def _lines(spaces: Iterable[bytes], catalog: Catalog) -> list[_Line]:
    lines: dict[bytes, _Line] = {}
    for space in spaces:
        place = series_window_of(space)
        if place is None or place.series in lines:
            continue
        decoded = decode_space(space)
        board = None if decoded is None else catalog.find(decoded.board)
        if decoded is None or board is None or (board.definition is None and not board.retired):
            continue
        if name_of_id(decoded.window) == KEYS.name:  # of whichever generation
            known = board.definition
            # A retired board may be defined again, with the longest `key_retention` allowed.
            kept_ms = KEY_RETENTION_MS_MAX if known is None else known.key_retention_ms
            lines[place.series] = _Line(place.series, KEYS, kept_ms, kept_ms)
            continue
        for counted in board.counted:
            series = counted.series
            if counted.marks == place.series and series.keep_ms is not None:
                lines[place.series] = _Line(place.series, series, 0, series.keep_ms)
    return list(lines.values())


def closed_early(
    catalog: Catalog, marks: RetentionMarks, agents: Sequence[str], now_ms: int
) -> dict[str, int]:
    """The boards of which a fast clock has closed windows or keys, and until when.

    What is closed is never opened; a reset of the board begins new series.
    """
    boards = {}
    for board in catalog if marks.newest_ms > now_ms + CLOCK_OFF_MS else ():
        series = [counted.marks for counted in board.counted]
        series.append(keys_series(board.name, board.generation))
        shut_ms = max(marks.shut_ms(each, agents) for each in series)
        if shut_ms > now_ms + CLOCK_OFF_MS:
            boards[board.name] = shut_ms
    return boards


def missed_extensions(
    catalog: Catalog, marks: RetentionMarks, agents: Sequence[str], now_ms: int
) -> Iterator[tuple[str, str, str]]:
    """(agent, board, window ID) for each running season that an agent closed at an earlier end."""
    for board in catalog:
        for counted in board.counted if board.version > 1 else ():
            if counted.series.name.startswith("season:") and (window := counted.series.at(now_ms)):
                for name, mark in marks.of(Kind.CLOSE, counted.marks).items():
                    if name in agents and mark.window == window.id and mark.end_ms < window.end_ms:
                        yield name, board.name, window.id
