"""Reads the standings of ranges and sliding windows from the cells of their buckets.

agent/boards/rules/combining.py has the rules. A bucket from which a member is disqualified adds
nothing to that member's score.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from agent.boards.catalog import BoardWindow
from agent.boards.rules.base import Standing
from agent.boards.rules.combining import Bucket, combined
from agent.crdt.fingerprint import is_value
from agent.limits import INT64_MAX
from agent.projection.expected import Members, scored
from agent.store.bucket_pages import END, PLAIN_MAJORS, page_end, plain_page, whole_page
from agent.store.snapshot import SqliteSnapshot

MEMBER_CELLS_MAX = 2_000  # per request; an item can have millions of likes
PLAIN_CELLS_PER_COST = 20  # reading them takes about as long as one member or one other cell


class CombinedScan:
    """Scans the members of a range or sliding window by name. Each step reads one snapshot.

    cost: the work of a step, in members and cells. Buckets may have the same members or different
        ones, so the number of cells to read from each is adjusted to the last step.
    """

    def __init__(self, board_window: BoardWindow, cost: int) -> None:
        self._board_window = board_window
        self._cost = cost
        self._page_cells = max(1, cost // len(board_window.buckets))

    def members(self, snapshot: SqliteSnapshot, after: bytes) -> Members:
        """The next members after a name, as Redis should hold them."""
        standings = self.standings(snapshot, after)
        pairs, clamped = scored(snapshot, self._board_window, standings)
        return Members(pairs, [], standings[-1][0] if standings else None, clamped)

    def standings(
        self, snapshot: SqliteSnapshot, after: bytes
    ) -> list[tuple[bytes, Standing | None]]:
        """Like `members`, but includes hidden members and unscored ones. Empty at the end."""
        window, bans = self._board_window, snapshot.state.bans
        rule, has_groups = window.board.scoring, window.board.has_groups
        last = page_end(snapshot, window.spaces, after, self._page_cells)
        plain = defaultdict[bytes, list[tuple[int, int]]](list)
        buckets = defaultdict[bytes, list[Bucket]](list)
        cost = 0
        for bucket, space in zip(window.buckets, window.spaces, strict=True):
            if rule.register or rule.counts_by_agent:
                major = PLAIN_MAJORS[rule.register]
                page = plain_page(snapshot, space, after, last, major, has_groups)
            else:
                page = whole_page(snapshot, space, after, last)
            barred = bans.disqualified_among(window.scope_of(bucket), page.members, page.others)
            for member, value in zip(page.members, page.values, strict=True):
                if member not in barred:
                    plain[member].append(value)
            for member in page.others.keys() - barred:
                buckets[member].append(Bucket(bucket.start_ms, page.others[member]))
            cost += len(page.members) // PLAIN_CELLS_PER_COST + sum(map(len, page.others.values()))
        names = sorted({*plain, *buckets, last} - {END})
        adjusted_cells = self._page_cells * self._cost // max(1, cost + len(names))
        self._page_cells = max(1, min(adjusted_cells, 4 * self._page_cells, self._cost))
        slides = window.slides
        return [
            (name, combined(rule, buckets.get(name, ()), plain.get(name, ()), slides=slides))
            for name in names
        ]


def combined_standings(
    snapshot: SqliteSnapshot,
    board_window: BoardWindow,
    members: Sequence[bytes],
    cells_max: int = MEMBER_CELLS_MAX,
) -> list[Standing | None]:
    """Some members' standings; None also for one that has `cells_max` cells or more."""
    rule, standings = board_window.board.scoring, list[Standing | None]()
    for member in members:
        buckets, room = list[Bucket](), cells_max
        for bucket in board_window.buckets_of(member, snapshot.state.bans):
            space = board_window.counted.space_of(bucket)
            if rows := snapshot.rows_of_member(space, member, room) if room else []:
                cells = [(row.slot, row.value) for row in rows if is_value(row.value)]
                buckets.append(Bucket(bucket.start_ms, cells))
                room -= len(rows)
        standings.append(combined(rule, buckets, slides=board_window.slides) if room else None)
    return standings


def recombined(
    snapshot: SqliteSnapshot, board_window: BoardWindow, members: Sequence[bytes]
) -> list[bytes]:
    """Alternating scores and members, for those of some members that Redis should hold."""
    standings = combined_standings(snapshot, board_window, members, INT64_MAX)
    return scored(snapshot, board_window, zip(members, standings, strict=True))[0]
