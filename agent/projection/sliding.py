"""Sliding windows: computes standings from the cells of several buckets.

A member's cells from all buckets are pooled as if they were in one window: see
`ScoringRule.pooled`. The scan merges the buckets in member order, with one page of each in memory.
Later pages may come from newer snapshots, so it includes at least everything stored before it
began.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field

from agent.boards.catalog import BoardWindow
from agent.boards.rules.base import Slots, Standing
from agent.crdt.fingerprint import is_value
from agent.projection.expected import Members, intact_after, scored
from agent.store.snapshot import SqliteSnapshot

PAGE_CELLS_MIN = 50  # per read of one bucket
MEMBER_CELLS_MAX = 2_000  # per request; an item can have millions of likes


class SlidingScan:
    """Scans all members of a sliding window. `spaces` are its buckets, oldest first."""

    def __init__(
        self, board_window: BoardWindow, spaces: Sequence[bytes], after: bytes = b""
    ) -> None:
        self._board_window = board_window
        self._buckets = [_Bucket(space, after) for space in spaces]

    def next(self, snapshot: SqliteSnapshot, cells_max: int) -> Members:
        """The next members, from about `cells_max` cells."""
        standings = self.standings(snapshot, cells_max)
        pairs, clamped = scored(snapshot, self._board_window, standings)
        return Members(pairs, [], standings[-1][0] if standings else None, clamped)

    def standings(
        self, snapshot: SqliteSnapshot, cells_max: int
    ) -> list[tuple[bytes, Standing | None]]:
        """Like `next`, but returns standings and includes hidden members and unscored ones."""
        rule = self._board_window.board.scoring
        page = max(PAGE_CELLS_MIN, cells_max // len(self._buckets))
        standings = []
        cells = 0
        while cells < cells_max:
            for bucket in self._buckets:
                bucket.fill(snapshot, page)
            names = [bucket.members[0][0] for bucket in self._buckets if bucket.members]
            if not names:
                break
            member = min(names)
            parts = [bucket.take() for bucket in self._buckets if bucket.begins_with(member)]
            cells += sum(map(len, parts))
            standings.append((member, rule.standing_of(rule.pooled(parts))))
        return standings


def pooled_standings(
    snapshot: SqliteSnapshot,
    board_window: BoardWindow,
    members: Sequence[bytes],
    spaces: Sequence[bytes],
) -> list[Standing | None]:
    """Some members' standings for a request; None also if one has too many cells to read now."""
    rule, standings = board_window.board.scoring, list[Standing | None]()
    for member in members:
        buckets, room = list[Slots](), MEMBER_CELLS_MAX
        for space in spaces:
            rows = snapshot.rows_of_member(space, member, room) if room else []
            buckets.append([(row.slot, row.value) for row in rows if is_value(row.value)])
            room -= len(rows)
        standings.append(rule.standing_of(rule.pooled(buckets)) if room else None)
    return standings


@dataclass(slots=True)
class _Bucket:
    space: bytes
    after: bytes | None = b""  # the last member that was read; None at the end
    members: deque[tuple[bytes, Slots]] = field(default_factory=deque)

    def fill(self, snapshot: SqliteSnapshot, cells_max: int) -> None:
        """Read the next page if the last one is used up."""
        if self.members or self.after is None:
            return
        self.members.extend(intact_after(snapshot, self.space, self.after, cells_max))
        self.after = self.members[-1][0] if self.members else None

    def begins_with(self, member: bytes) -> bool:
        """Whether this member is the bucket's next one."""
        return bool(self.members) and self.members[0][0] == member

    def take(self) -> Slots:
        """Remove the next member and return its cells."""
        return self.members.popleft()[1]
