"""Reads the standings of ranges and sliding windows from the cells of their buckets.

agent/boards/rules/combining.py has the rules. A bucket from which a member is disqualified adds
nothing to that member's score.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from agent.boards.catalog import BoardWindow
from agent.boards.rules.base import Standing
from agent.boards.rules.combining import Bucket, Plain, combined, fold_plain
from agent.limits import INT64_MAX
from agent.projection.expected import scored
from agent.store.bucket_pages import END, Selection, page_end, plain_page, whole_page
from agent.store.lookup import prefetch_runs
from agent.store.snapshot import SqliteSnapshot

MEMBER_CELLS_MAX = 2_000  # per request; an item can have millions of likes
NAMES_MAX = 500  # per statement
PLAIN_CELLS_PER_COST = 8  # reading them takes about as long as one member or one other cell


class CombinedScan:
    """Scans the members of a range or sliding window by name, in pages.

    cost: the work of a page, in members and cells. Buckets may have the same members or different
        ones, so the number of cells to read from each is adjusted to the last page.
    """

    def __init__(self, board_window: BoardWindow, cost: int) -> None:
        self._board_window = board_window
        self._spaces = board_window.spaces
        self._cost = self._last_cost = cost
        self._page_cells = max(1, cost // len(self._spaces))

    def plan(self, snapshot: SqliteSnapshot, after: bytes, count: int = 1) -> list[Selection]:
        """Up to `count` consecutive pages after a name. The scan's last one ends at END."""
        adjusted_cells = self._page_cells * self._cost // max(1, self._last_cost)
        self._page_cells = max(1, min(adjusted_cells, 4 * self._page_cells, self._cost))
        prefetch_runs(snapshot.runs, self._spaces)
        pages = list[Selection]()
        while len(pages) < count and after != END:
            pages.append(
                Selection(after, page_end(snapshot, self._spaces, after, self._page_cells))
            )
            after = pages[-1].last
        return pages

    def pairs(self, snapshot: SqliteSnapshot, page: Selection) -> tuple[list[bytes], int]:
        """A page as `scored` returns it. Several threads may call this at once."""
        standings, self._last_cost = _read(snapshot, self._board_window, page)
        return scored(snapshot, self._board_window, standings.items())

    def standings(
        self, snapshot: SqliteSnapshot, after: bytes
    ) -> list[tuple[bytes, Standing | None]]:
        """The next members by name, including hidden and unscored ones. Empty at the end."""
        (page,) = self.plan(snapshot, after)
        standings, self._last_cost = _read(snapshot, self._board_window, page)
        if (
            page.last != END
        ):  # the scan continues there, even if that member has no cell that counts
            standings.setdefault(page.last, None)
        return [(name, standings[name]) for name in sorted(standings)]


def _read(
    snapshot: SqliteSnapshot, window: BoardWindow, selection: Selection
) -> tuple[dict[bytes, Standing | None], int]:
    """The standings of the selected members that have cells, and the cost of reading them."""
    rule, bans, cost = window.board.scoring, snapshot.state.bans, 0
    plain: dict[bytes, Plain] = {}
    buckets = defaultdict[bytes, list[Bucket]](list)
    prefetch_runs(snapshot.runs, spaces := window.spaces)
    for bucket, space in zip(window.buckets, spaces, strict=True):
        if rule.many_cells:
            cells, count, others = whole_page(snapshot, space, selection)
        else:
            cells, count, others = plain_page(
                snapshot, space, selection, rule.register, has_groups=window.board.has_groups
            )
        cost += count // PLAIN_CELLS_PER_COST + sum(map(len, others.values()))
        if bans.has_disqualified(scope := window.scope_of(bucket)):
            cells = [cell for cell in cells if not bans.disqualifies(cell[0], scope)]
            others = {name: it for name, it in others.items() if not bans.disqualifies(name, scope)}
        fold_plain(rule, plain, cells)
        for member, slots in others.items():
            buckets[member].append(Bucket(bucket.start_ms, slots))
    slides = window.slides
    standings = {
        name: combined(rule, buckets.get(name, ()), plain.get(name), slides=slides)
        for name in {*plain, *buckets}
    }
    return standings, cost + len(standings)


def combined_standings(
    snapshot: SqliteSnapshot,
    board_window: BoardWindow,
    members: Sequence[bytes],
    cells_max: int = MEMBER_CELLS_MAX,
) -> list[Standing | None]:
    """Some members' standings; None also for one that has `cells_max` cells or more."""
    spaces, names = board_window.spaces, [*dict.fromkeys(members)]
    if board_window.board.scoring.many_cells and cells_max < INT64_MAX:
        names = [name for name in names if _has_fewer_cells(snapshot, spaces, name, cells_max)]
    standings: dict[bytes, Standing | None] = {}
    for start in range(0, len(names), NAMES_MAX):
        selection = Selection(names=names[start : start + NAMES_MAX])
        standings |= _read(snapshot, board_window, selection)[0]
    return [*map(standings.get, members)]


def _has_fewer_cells(
    snapshot: SqliteSnapshot, spaces: Sequence[bytes], member: bytes, room: int
) -> bool:
    for space in spaces:
        room -= len(snapshot.rows_of_member(space, member, room))
    return room > 0


def recombined(
    snapshot: SqliteSnapshot, board_window: BoardWindow, members: Sequence[bytes]
) -> list[bytes]:
    """Alternating scores and members, for those of some members that Redis should hold."""
    standings = combined_standings(snapshot, board_window, members, INT64_MAX)
    return scored(snapshot, board_window, zip(members, standings, strict=True))[0]
