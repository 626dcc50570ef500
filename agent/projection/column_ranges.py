"""Raises an alarm while a column's total is outside its declared range.

Invariant: a window is in `exceeded` from the projection of such a total until a complete scan of
its sorted set has found none.

Each region checks a write only against the entries that it has. For example, a member has 90
`goals` of at most 100, and two regions each accept 8 more. The total becomes 106. A score packs all
columns into one integer, so a column far outside its range would overflow into the preceding one.

Only one such member per window is remembered, to bound memory. When it is back in range, the sorted
set is scanned for another, a page at a time. So is every set after a restart.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import islice

from agent.projection.window import MaterialisedWindow, WindowId
from agent.ranks.client import RankClient
from agent.ranks.family_index import scan, stored_scores

WINDOWS_PER_CHECK = 8
MEMBERS_PER_CHECK = 500


class ColumnRanges:
    """Tracks the windows of `sum` boards with columns.

    exceeded: per window, a member that is out of range and the column's name.
    """

    def __init__(self) -> None:
        self.exceeded: dict[WindowId, tuple[bytes, str]] = {}
        self._cursors: dict[WindowId, int] = {}  # the windows to check, with their ZSCAN cursors

    def adopt(self, window: MaterialisedWindow) -> None:
        """Schedule a scan of a set that an earlier process wrote."""
        if window.board_window.definition.score_format.guard_bits:
            self._cursors[window.id] = 0

    def observe(self, window: MaterialisedWindow, pairs: Sequence[bytes]) -> None:
        """Check scores that are being written. `pairs` is as in ZADD: score, member, and so on."""
        if window.board_window.definition.score_format.guard_bits:
            rows = zip(pairs[1::2], map(int, pairs[::2]), strict=True)
            self._find(window, rows, window.board_window.encoding.b)

    def forget(self, id_: WindowId) -> None:
        """Stop tracking a window."""
        self.exceeded.pop(id_, None)
        self._cursors.pop(id_, None)

    def alarm(self) -> str:
        """The alarm's message, or "" if all totals are in range. It names no members."""
        if not self.exceeded:
            return ""
        (board, window), (_, column) = min(self.exceeded.items())
        more = len(self.exceeded) - 1
        return (
            f"a total is outside the range of column {column!r} on board {board!r} ({window})"
            f"{f', and in {more} more windows' if more else ''}. Beyond 3.5 range widths it would"
            " corrupt the preceding column. Correct the score, or reset the board with wider ranges"
        )

    async def check(
        self, client: RankClient, find: Callable[[WindowId], MaterialisedWindow | None]
    ) -> None:
        """Advance the checks of the windows that have waited longest."""
        for id_ in list(islice(self._cursors, WINDOWS_PER_CHECK)):
            self._cursors[id_] = self._cursors.pop(id_)  # move it to the end of the queue
            window = find(id_)
            if window is None or not window.board_window.definition.score_format.guard_bits:
                self.forget(id_)
            elif window.filling is not None:
                self._cursors[id_] = 0
            else:
                await self._check_window(client, window)

    async def _check_window(self, client: RankClient, window: MaterialisedWindow) -> None:
        tie_bits = window.board_window.encoding.in_redis(wide=window.wide).b
        if window.id in self.exceeded:
            member, _ = self.exceeded[window.id]
            (composite,) = await stored_scores(client, window.key, [member])
            if composite is not None and self._find(window, [(member, composite)], tie_bits):
                return
        cursor, page = await scan(client, window.key, self._cursors[window.id], MEMBERS_PER_CHECK)
        if self._find(window, page, tie_bits):
            return
        self._cursors[window.id] = int(cursor)
        if not int(cursor):
            self.forget(window.id)

    def _find(
        self, window: MaterialisedWindow, rows: Iterable[tuple[bytes, float]], tie_bits: int
    ) -> bool:
        """Remember the first member that is out of range; return whether there is one."""
        score_format = window.board_window.definition.score_format
        for member, composite in rows:
            column = score_format.column_out_of_range(int(composite) >> tie_bits)
            if column is not None:
                self.exceeded[window.id] = member, column
                self._cursors[window.id] = 0
                return True
        return False
