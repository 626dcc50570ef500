"""Decides which ended windows can accept imported results, and why the others cannot.

Invariant: a window in a past range has no final standings and would never get any. So it either has
`certify: false`, or it closed without an entry in any shard of any region. Each shard reports what
speaks against that, and a region that it has not heard from since the close counts as unknown.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from typing import Literal, NamedTuple, TypeAlias

from agent.boards.catalog import Board
from agent.boards.finals.protocol import certifiable, certifies
from agent.boards.leagues import leagues_of
from agent.boards.windows.past import PastRange
from agent.boards.windows.routing import CountedSeries
from agent.boards.windows.series import Window
from agent.boards.windows.spec import GRACE_MS_MAX
from agent.crdt.slot import Kind
from agent.limits import TIME_MS_MIN
from agent.replica.state import State
from agent.store.reads import Snapshot

Cause: TypeAlias = Literal[
    "added_later", "league", "deleted", "expired", "certified", "closing", "unconfirmed"
]
COMMIT_MARGIN_MS = 10_000  # an entry that was accepted just before a close may still be committing
_CERTIFICATES = Kind.CERTIFICATE, Kind.SHARDED_CERTIFICATE


class Survey(NamedTuple):
    """What one shard knows about a board's ended windows.

    certified: the spaces that have final standings, or will get them.
    collected: by series name, the newest window that has been deleted.
    lag_ms: how far behind the slowest region it is; None if that is unknown.
    """

    generation: int
    certified: set[bytes]
    collected: dict[str, str]
    lag_ms: int | None


class Refusal(NamedTuple):
    """A window that cannot accept results, and how many of the given times are in it."""

    counted: CountedSeries
    window: Window
    cause: Cause
    rows: int


class Decision(NamedTuple):
    """The past ranges that some times need, whether recorded or new, and the windows they miss."""

    ranges: set[PastRange]
    refusals: list[Refusal]


def survey(snapshot: Snapshot, name: str, lag_ms: int | None) -> Survey:
    """Examine a board in one shard. Measure `lag_ms` before taking the snapshot."""
    state = snapshot.state
    board = state.catalog.board(name)
    certified = set[bytes]()
    for counted in board.counted:
        certified.update(snapshot.marked(_CERTIFICATES, counted.marks))
        for space in snapshot.spaces_of(counted.marks) if certifies(board, counted) else ():
            if (window := state.catalog.window_of(space)) and certifiable(window):
                certified.add(space)
    collected = {each.series.name: state.marks.collected(each.marks) for each in board.counted}
    return Survey(board.generation, certified, collected, lag_ms)


def replication_lag_ms(state: State, wall_ms: int) -> int | None:
    """How far the newest state is behind the slowest peer; a snapshot's own state may be older."""
    times = [state.times.get(peer.name, 0) for peer in state.ring.peers_of(state.agent)]
    return max(0, wall_ms - min(times, default=wall_ms)) if state.caught_up and all(times) else None


def decide(board: Board, times: Sequence[int], surveys: Sequence[Survey], now_ms: int) -> Decision:
    """Decide on the ended windows of sorted times. `now_ms` must not be later than the surveys."""
    decision = Decision(set(), [])
    for counted in board.counted:
        if counted.series.endless:
            continue
        judge, ranges = _Judge(board, counted, surveys, now_ms), [*counted.past]
        for window, rows in _windows_of(counted, times):
            if cause := judge.cause(window):
                decision.refusals.append(Refusal(counted, window, cause, rows))
            elif window.end_ms <= now_ms:
                past = next((each for each in ranges if each.covers(window)), None)
                if past is None:
                    past = judge.range_around(window, times[-1])
                    ranges.append(past)
                decision.ranges.add(past)
    return decision


def _windows_of(counted: CountedSeries, times: Sequence[int]) -> Iterator[tuple[Window, int]]:
    """Each window that contains some of the sorted times, and how many."""
    start = 0
    while start < len(times):
        window = counted.series.at(times[start])
        end = start + 1 if window is None else bisect_left(times, window.end_ms, start)
        if window is not None:
            yield window, end - start
        start = end


class _Judge:
    """Judges the windows of one series."""

    def __init__(
        self, board: Board, counted: CountedSeries, surveys: Sequence[Survey], now_ms: int
    ) -> None:
        self._generation, self._counted, self._now_ms = board.generation, counted, now_ms
        self._certified = set[bytes]().union(*(each.certified for each in surveys))
        self._collected = max(each.collected.get(counted.series.name, "") for each in surveys)
        self._certifies = certifies(board, counted)
        self._has_league = any(league.counted == counted for league in leagues_of(board))
        self._heard_ms = min(
            TIME_MS_MIN if each.lag_ms is None else now_ms - each.lag_ms for each in surveys
        )

    def cause(self, window: Window) -> Cause | None:
        """Why a window accepts no imported results; of several causes, the most permanent."""
        counted = self._counted
        if window.start_ms < counted.opens_ms:
            return "added_later"
        if window.end_ms > self._now_ms:
            return None
        closes_ms = counted.series.closes_ms(window)
        may_be_certified = self._certifies and not counted.is_past(window)
        conditions: dict[Cause, bool] = {
            "league": self._has_league,
            "deleted": window.id <= self._collected,
            "certified": counted.space_of(window) in self._certified,
            "expired": counted.has_expired(window, self._now_ms),
            "closing": may_be_certified and closes_ms + COMMIT_MARGIN_MS > self._now_ms,
            "unconfirmed": may_be_certified and closes_ms + COMMIT_MARGIN_MS > self._heard_ms,
        }
        return next((cause for cause, holds in conditions.items() if holds), None)

    def range_around(self, window: Window, newest_ms: int) -> PastRange:
        """A long range around an acceptable window, so that later batches rarely need another.

        After the newest row, it omits the windows that a longer `grace` could still reopen.
        """
        series, (lowest_ms, highest_ms) = self._counted.series, self._free_span(window)

        def can_begin(at_ms: int) -> bool:
            first = series.upcoming(at_ms)
            return first is not None and first.start_ms >= lowest_ms and not self.cause(first)

        def is_too_late(at_ms: int) -> bool:
            last = series.latest_ended(at_ms) or window
            may_reopen = last.start_ms > newest_ms and last.end_ms + GRACE_MS_MAX > self._now_ms
            return may_reopen or self.cause(last) is not None

        # Within that span, only the oldest and the newest windows can have a cause.
        earlier, later = range(lowest_ms, window.start_ms), range(window.end_ms, highest_ms + 1)
        from_ms = lowest_ms + bisect_left(earlier, True, key=can_begin)
        to_ms = window.end_ms + bisect_left(later, True, key=is_too_late) - 1
        first, last = series.upcoming(from_ms) or window, series.latest_ended(to_ms) or window
        return PastRange(self._generation, series.name, first.start_ms, last.end_ms)

    def _free_span(self, window: Window) -> tuple[int, int]:
        """The times around a window in which no other is certified, in a range, or running."""
        counted, space = self._counted, self._counted.space_of(window)
        certified = [each for each in self._certified if each.startswith(counted.marks + b":")]
        nearest = (  # IDs sort by time
            max((each for each in certified if each < space), default=b""),
            min((each for each in certified if each > space), default=b""),
        )
        windows = (counted.series.window(each[len(counted.prefix) :].decode()) for each in nearest)
        taken: list[Window | PastRange] = [*filter(None, windows), *counted.past]
        ends = [each.end_ms for each in taken if each.end_ms <= window.start_ms]
        starts = [each.start_ms for each in taken if each.start_ms >= window.end_ms]
        return max([TIME_MS_MIN, *ends]), min([self._now_ms, *starts])
