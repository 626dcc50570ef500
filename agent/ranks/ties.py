"""Orders members with equal Redis scores by the exact times at which they reached them.

A sort key holds the time only to the second or the minute, so Redis orders a *tie* of equal keys by
name. A read therefore fetches one more row on each side. Without a tie, that is all. Otherwise it
reads whole ties, looks up their times and sorts them. For a member of a window with one shard, the
script adds those ties to its first reply. With `redis.details` it omits them if each has only one
exact time, as after an import, because the order by name is then correct.

A tie of more than TIE_ROWS_MAX members keeps the order of Redis, and the view is not `is_ordered`.
That depends only on the tie, so adjacent pages agree on the order, and neither repeat nor omit a
member.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Awaitable, Callable, Sequence
from itertools import groupby
from operator import itemgetter
from typing import TypeAlias

from msgspec.structs import replace

from agent.boards.catalog import BoardWindow
from agent.boards.rules.base import Standing
from agent.ranks.details import pack_details, unpack_details
from agent.ranks.steps import Row, Step
from agent.ranks.views import View
from agent.shards import NO_SHARD

TIE_ROWS_MAX = 32

Read: TypeAlias = Callable[[Step], Awaitable[View]]
LookUp: TypeAlias = Callable[[BoardWindow, Sequence[bytes]], Awaitable[Sequence[Standing | None]]]


class TieBreaker:
    """Runs the reads of windows whose encoding `is_coarse`. `look_up` reads the databases."""

    def __init__(self, look_up: LookUp) -> None:
        self._look_up = look_up

    async def ordered(
        self,
        board_window: BoardWindow,
        step: Step,
        view: View,
        read: Read,
        cursor_ms: int | None = None,
    ) -> View:
        """The result of `step`, from the `view` of `with_margin(step)`.

        Args:
            cursor_ms: the time of the cursor's row, if that was in a tie.
        """
        if (result := without_sorting(step, view, cursor_ms)) is not None:
            return result
        if not view.has_whole_ties:
            if step.kind == "rank":
                view = await read(_widened(step, view.tied))
            elif not _is_large(step) and (cursor_ms is not None or _has_open_tie(view, step)):
                view = await read(_widened(step, _full_margin(step)))
        if _has_tie(view.rows) or cursor_ms is not None:
            view = await self._sorted(board_window, view, step, cursor_ms)
        return _cut(view, step)

    async def among(self, board_window: BoardWindow, view: View) -> View:
        """Order all ties of a view that has no pages, whatever their length."""
        if not _has_tie(view.rows):
            return view
        return await self._sort_ties(board_window, view, _ties(view.rows))

    async def _sorted(
        self, board_window: BoardWindow, view: View, step: Step, cursor_ms: int | None
    ) -> View:
        """Sort the anchor's tie first, because its place there decides which others are shown."""
        own = _tie_of_anchor(view, step)
        is_tied = len(own) > 1 or cursor_ms is not None  # the others may have left a cursor's tie
        is_sorted = is_tied and 0 < len(own) <= TIE_ROWS_MAX
        ordered = await self._sort_ties(board_window, view, [own] if is_sorted else [])
        ordered.member_at = _anchor(ordered, step, cursor_ms)
        shown = _shown(ordered, step)
        ties = [tie for tie in _ties(view.rows) if _overlap(tie, shown)]
        if others := [tie for tie in ties if len(tie) <= TIE_ROWS_MAX and tie != own]:
            ordered = await self._sort_ties(board_window, ordered, others)
        if any(len(tie) > TIE_ROWS_MAX for tie in ties):
            ordered.is_ordered = False
        return ordered

    async def _sort_ties(self, board_window: BoardWindow, view: View, ties: list[range]) -> View:
        """A copy of a view with these ties sorted, except those with a member of unknown time."""
        rows, encoding = [*view.rows], board_window.encoding
        times = await self._times(board_window, view, [rows[at] for tie in ties for at in tie])
        tie_times, is_ordered = {**view.tie_times}, view.is_ordered
        for tie in ties:
            tied = rows[tie.start : tie.stop]
            known = {row[1]: times[row[1]] for row in tied if row[1] in times}
            if len(known) == len(tied):
                tied.sort(key=lambda row: (encoding.tie_key(times[row[1]]), row[1]))
                rows[tie.start : tie.stop] = tied if encoding.low else tied[::-1]
                tie_times |= known
            else:
                is_ordered = False
        return replace(view, rows=rows, tie_times=tie_times, is_ordered=is_ordered)

    async def _times(
        self, board_window: BoardWindow, view: View, rows: Sequence[Row]
    ) -> dict[bytes, int]:
        """The exact times of those members that still have the score of their row."""
        # This saves the response a second lookup. That of a computed window shows no details.
        details = {} if board_window.computed else view.reading.details
        if missing := [row[1] for row in rows if row[1] not in details]:
            standings = await self._look_up(board_window, missing)
            for member, standing in zip(missing, standings, strict=True):
                if standing is not None:
                    details[member] = pack_details(*standing)
        times = {}
        for composite, member, _ in rows:
            known = unpack_details(details.get(member, b""))
            if known is not None and known[0] == board_window.encoding.score_of(composite):
                times[member] = known[1]
        return times


def without_sorting(step: Step, view: View, cursor_ms: int | None = None) -> View | None:
    """The result of `TieBreaker.ordered`, if the order of Redis is right or has to be kept."""
    if not view.needs_no_sorting:
        if view.tied > TIE_ROWS_MAX:
            view = replace(view, is_ordered=False)
        elif view.tied > 1 or cursor_ms is not None or _has_tie(view.rows):
            return None
    return view if step.kind == "rank" else _cut(view, step)


def with_margin(step: Step) -> Step:
    """The step that also shows whether the outer rows are tied. A rank counts its tie instead."""
    if step.kind != "rank":
        if _is_large(step):
            return _widened(step, _full_margin(step))
        step = _widened(step, 1)
    return step if step.home == NO_SHARD else replace(step, tie_rows_max=TIE_ROWS_MAX)


def _full_margin(step: Step) -> int:
    """An anchor may move through its own tie, and then have another one at its last neighbor."""
    return TIE_ROWS_MAX if step.kind == "range" else 2 * TIE_ROWS_MAX


def _is_large(step: Step) -> bool:
    """Whether reading a step twice would cost more than reading its full margins at once."""
    rows = step.above + step.below - (step.subject if step.kind == "range" else 0)
    return rows > 4 * _full_margin(step)


def _widened(step: Step, margin: int) -> Step:
    if step.kind != "range":
        return replace(step, kind="around", above=step.above + margin, below=step.below + margin)
    offset = max(0, step.subject - margin)
    skipped = min(step.above, offset)
    count = step.above + step.below + margin - skipped
    return replace(step, subject=offset, above=skipped, below=count)


def _has_tie(rows: Sequence[Row]) -> bool:
    return len({row[0] for row in rows}) < len(rows)


def _ties(rows: Sequence[Row]) -> list[range]:
    """The indexes of each run of rows with the same sort key."""
    ties, start = [], 0
    for _, run in groupby(rows, itemgetter(0)):
        stop = start + len([*run])
        if stop - start > 1:
            ties.append(range(start, stop))
        start = stop
    return ties


def _has_open_tie(view: View, step: Step) -> bool:
    """Whether the rows beyond a view's margin may affect the order of those that it shows."""
    if not _has_tie(view.rows):
        return False
    is_first, is_last = view.first == 0, view.first + len(view.rows) == view.total
    return any(
        (tie.start == 0 and not is_first)
        or (tie.stop == len(view.rows) and not is_last)
        or tie == _tie_of_anchor(view, step)
        for tie in _ties(view.rows)
        if len(tie) <= TIE_ROWS_MAX
    )


def _tie_of_anchor(view: View, step: Step) -> range:
    """The indexes of the rows with the sort key of the requested member or of the cursor."""
    if view.member_at is None:
        return range(0)
    is_cursor = step.home == NO_SHARD
    composite = step.composite(view.reading.declared) if is_cursor else view.rows[view.member_at][0]
    indexes = [at for at, row in enumerate(view.rows) if row[0] == composite]
    return range(indexes[0], indexes[-1] + 1) if indexes else range(0)


def _overlap(one: range, other: range) -> bool:
    return max(one.start, other.start) < min(one.stop, other.stop)


def _anchor(view: View, step: Step, cursor_ms: int | None) -> int | None:
    """The new `member_at` of a view whose ties were sorted.

    For a cursor, it is the index of its row, or of the one that would follow that row.
    """
    if view.member_at is None:
        return None
    encoding, rows, times = view.reading.declared, view.rows, view.tie_times
    if step.home != NO_SHARD:
        return [row[1] for row in rows].index(step.subject)
    tie = _tie_of_anchor(view, step)
    if _has_cursor(rows, view, step):
        cursor_ms = times.get(step.subject)
    if not tie or cursor_ms is None or rows[tie.start][1] not in times:
        return view.member_at
    cursor = encoding.tie_key(cursor_ms), step.subject

    def follows(row: Row) -> bool:
        key = encoding.tie_key(times[row[1]]), row[1]
        return key == cursor or (key > cursor) == encoding.low

    return bisect_left(rows, True, tie.start, tie.stop, key=follows)


def _has_cursor(rows: Sequence[Row], view: View, step: Step) -> bool:
    """Whether the row that a cursor names is among these."""
    cursor = step.composite(view.reading.declared), step.subject
    return any(row[:2] == cursor for row in rows)


def _shown(view: View, step: Step) -> range:
    """The indexes of the rows that a step requested."""
    anchor = view.member_at
    if step.kind == "range":
        return range(step.subject - view.first, step.above + step.below - view.first)
    if anchor is None:
        return range(0)
    if step.home != NO_SHARD or step.above:
        stop = anchor if step.home == NO_SHARD else anchor + 1 + step.below
        return range(max(0, anchor - step.above), stop)
    start = anchor + _has_cursor(view.rows[anchor : anchor + 1], view, step)
    return range(start, start + step.below)


def _cut(view: View, step: Step) -> View:
    """Remove the margins."""
    shown = _shown(view, step)
    rows, first = view.rows[shown.start : shown.stop], view.first + shown.start
    anchor = None if step.home == NO_SHARD else view.member_at
    return replace(
        view,
        first=first,
        rows=rows,
        ranks=range(first + 1, first + 1 + len(rows)),
        member_at=None if anchor is None else anchor - shown.start,
    )
