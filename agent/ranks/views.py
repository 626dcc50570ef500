"""Merges the parts that a step returned into the order that a single sorted set would have."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from agent.ranks.shard_set import rebuilding
from agent.ranks.steps import Reading, Row, Slice, Step, StepResult


class Ranked(NamedTuple):
    """A row as far as its sort key describes it; see `Reading.decode`."""

    rank: int
    member: str
    score: int
    reached_ms: int | None
    clamped: bool
    composite: int


class View(msgspec.Struct):
    """Consecutive rows of a window or of a group, at one moment.

    total: the size of the window or group. first: how many members precede the first row.
    ranks: of the rows, from 1. With ties `shared`, equal scores share the best (1, 2, 2, 4).
    member_at: the index of the requested member's row; None if it is not ranked.
    exact: false if the ranks are estimates. The rows are then consecutive only within one shard.
    vacant_seats: the members of a division that are not ranked, such as banned ones.
    tied, has_whole_ties, needs_no_sorting: as in `StepResult`.
    is_ordered, tie_times: whether all ties among the rows follow their exact times, and those
        times; see ties.py.
    """

    reading: Reading
    total: int
    first: int = 0
    rows: Sequence[Row] = ()
    ranks: Sequence[int] = ()
    member_at: int | None = None
    exact: bool = True
    group: str | None = None
    vacant_seats: int = 0
    tied: int = 0
    has_whole_ties: bool = False
    needs_no_sorting: bool = False
    is_ordered: bool = True
    tie_times: Mapping[bytes, int] = MappingProxyType({})

    @property
    def lsn(self) -> int:
        """The position in this shard's log that the ranks include. A computed window may lag."""
        return self.reading.lsn

    @property
    def as_of(self) -> Mapping[str, int | None]:
        """By region, the time in ms up to which the ranks include its writes; None if unknown."""
        return self.reading.as_of

    @property
    def entries(self) -> tuple[Ranked, ...]:
        """The rows without their details."""
        return tuple(
            Ranked(rank, row[1].decode(errors="replace"), *self.reading.decode(row), row[0])
            for rank, row in zip(self.ranks, self.rows, strict=True)
        )

    @property
    def member(self) -> Ranked | None:
        """The requested member's entry; None if it is not ranked."""
        return None if self.member_at is None else self.entries[self.member_at]


def view_of(reading: Reading, step: Step, parts: Sequence[StepResult]) -> View:
    """The view that a `range`, `around` or `rank` step requested, or a local one."""
    view = View(reading, reading.total_for(step))
    if step.group is not None:
        if not parts or step.group.name not in (b"", parts[0].group):
            return View(reading, 0)
        view.group = parts[0].group.decode(errors="replace")
        view.total = sum(part.group_size for part in parts)
        view.vacant_seats = sum(part.vacant_seats for part in parts)
    if not parts:
        return view
    key, ahead = parts[0].own_key, 0
    slices: list[Slice] = []
    for part in parts:
        ahead += part.ahead
        view.tied += part.tied
        slices += part.slices
    own = (reading.composite(step.home, key), step.subject, step.home) if key else None
    view.needs_no_sorting = parts[0].needs_no_sorting
    if parts[0].has_whole_ties:
        view.has_whole_ties, count = True, len(slices[0].rows)
        _select(view, replace(step, above=count, below=count), slices, own)
    elif step.kind in ("range", "around", "local_around"):
        _select(view, step, slices, own)
    elif own:
        view.first, view.rows, view.ranks, view.member_at = ahead, (own,), (ahead + 1,), 0
    return view


def _select(view: View, step: Step, slices: Sequence[Slice], own: Row | None) -> None:
    """Merge slices that were all read from the top or around one anchor, and keep a step's rows."""
    reading, encoding = view.reading, view.reading.declared
    rows: list[Row] = []
    first, is_shared = 0, encoding.ties == "shared"
    tied: dict[int, int] = {}  # by composite, the rows that have it but precede the slices
    for each in slices:
        count, first = len(rows), first + each.position
        if each.rows:
            rows += reading.rows(each.shard, each.rows)
            if is_shared:
                tied[rows[count][0]] = tied.get(rows[count][0], 0) + each.position - each.better
    if len(slices) > 1:
        rows.sort(reverse=not encoding.low)
    if step.kind == "range":
        skipped = first if slices else step.above  # an unknown group has no slice
        start, end = step.subject - skipped, step.above + step.below - skipped
    elif own:
        try:
            anchor = rows.index(own)
        except ValueError:
            raise rebuilding("the group index in Redis is corrupt") from None
        start, end = max(0, anchor - step.above), anchor + 1 + step.below
        view.member_at = anchor - start
    else:  # a cursor, whose row is not shown
        cursor, low = (step.composite(encoding), step.subject), encoding.low
        anchor = bisect_left(rows, True, key=lambda row: row[:2] == cursor or (row > cursor) == low)
        start = anchor + (anchor < len(rows) and rows[anchor][:2] == cursor)
        if step.above and step.below:  # with margins; ties.py removes the cursor's row
            start, end = max(0, anchor - step.above), start + step.below
            view.member_at = anchor - start
        elif step.above:
            start, end = max(0, anchor - step.above), anchor
        else:
            end = start + step.below
    view.first, view.rows = first + start, rows[start:end]
    view.ranks = range(view.first + 1, view.first + 1 + len(view.rows))
    if is_shared and view.rows:
        view.ranks = shared_ranks(rows[:end], first, tied)[start:]


def shared_ranks(rows: Sequence[Row], first: int, tied: Mapping[int, int]) -> list[int]:
    """The ranks of rows from the position `first` on, where equal composites share a rank."""
    ranks, rank, composite = [], 0, None
    for position, row in enumerate(rows, first + 1):
        if row[0] != composite:
            composite, rank = row[0], position - tied.get(row[0], 0)
        ranks.append(rank)
    return ranks
