"""What the shards of a region know of each other's boards, and which windows may expire.

Shard 0 surveys all other shards, and each of them surveys shard 0. A report has only the boards
that changed since the caller's last one, or all boards if it comes from another process.

A window expires in shard 0 first, when no shard needs its cells for a list or a revision. The other
shards follow, so a list is never made from shards that have lost their part.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Sequence

from agent.boards.finals.protocol import shared_series
from agent.boards.windows.retention_marks import series_window_of
from agent.crdt.slot import Kind
from agent.crdt.space import board_prefix
from agent.finals.shard_calls import BoardReport, Report
from agent.replica.state import State
from agent.retention.changed_boards import ChangedBoards
from agent.retention.due import SharedExpiry
from agent.retention.list_expiry import applied_by_all
from agent.scheduling.agenda import Revision
from agent.store.reads import Snapshot

UNKNOWN = BoardReport()  # it lets nothing expire


class Surveys:
    """The last reports of other shards. `late` has the windows that differ from a list in any."""

    def __init__(
        self, changes: ChangedBoards, survey: Callable[[int, Revision | None], Awaitable[Report]]
    ) -> None:
        self._changes, self._survey = changes, survey
        self._revisions: dict[int, Revision | None] = {}
        self._boards: dict[int, dict[str, BoardReport]] = {}
        self.late: set[bytes] = set()

    def of(self, board: str) -> list[BoardReport]:
        """Each surveyed shard's report of a board."""
        return [boards.get(board, UNKNOWN) for boards in self._boards.values()]

    async def update(self, shards: Sequence[int]) -> None:
        """Fetch the changes of some shards. Raises `busy` if one does not respond."""
        self._boards = {shard: self._boards.get(shard, {}) for shard in shards}
        for shard in shards:
            since, has_more, is_whole = self._revisions.get(shard), True, False
            boards: dict[str, BoardReport] = {}
            while has_more:
                revision, has_more, page = await self._survey(shard, since)
                if since is None or since[0] != revision[0]:
                    boards, is_whole = {}, True
                since = revision
                boards |= page
            if is_whole:
                boards = dict.fromkeys(self._boards[shard], UNKNOWN) | boards
            self._revisions[shard] = since
            self._apply(shard, boards)

    def _apply(self, shard: int, boards: dict[str, BoardReport]) -> None:
        known = self._boards[shard]
        for board, report in boards.items():
            # Leagues follow shard 0's certificates, which can change between equal reports.
            if shard == 0 or report != known.get(board, UNKNOWN):
                self.late.difference_update(known.get(board, UNKNOWN).late)
                known[board] = report
                self.late.update(*(each.late for each in self.of(board)))
                self._changes.add([board])


def collected_of(state: State, board: str) -> dict[bytes, str]:
    """By series of a board, the newest window that has expired in this shard."""
    return {each: state.marks.collected(each) for each in shared_series(state.catalog, board)}


def report_in(snapshot: Snapshot, state: State, board: str) -> BoardReport:
    """A board in a shard other than 0. The snapshot must be at least as new as `state`."""
    marks, collected = state.marks, collected_of(state, board)
    windows = [
        space
        for space, *_ in marks.grouped(snapshot.spaces_of(board_prefix(board)) if collected else ())
        if (place := series_window_of(space)) and place.series in collected
    ]
    acknowledged = {each: marks.window(Kind.ACK, each, state.agent) for each in collected}
    if not state.caught_up:
        return BoardReport(collected, windows)
    applied = {each: upto for each in collected if (upto := applied_by_all(state, each))}
    return BoardReport(collected, windows, acknowledged, applied=applied)


def acknowledged_in(reports: Sequence[BoardReport], series: bytes) -> str:
    """The newest window for which all other shards have the entries of all agents."""
    return min((report.acknowledged.get(series, "") for report in reports), default="")


def shared_expiry(
    series: Collection[bytes], reports: Sequence[BoardReport], pending: Collection[bytes]
) -> SharedExpiry:
    """The limits of a board for shard 0's collector."""
    return SharedExpiry(
        {each: acknowledged_in(reports, each) for each in series},
        {*pending}.union(*(report.windows for report in reports)),
        {
            each: max((report.collected.get(each, "") for report in reports), default="")
            for each in series
        },
        applied={
            each: min((report.applied.get(each, "") for report in reports), default="")
            for each in series
        },
    )


def has_returned(space: bytes, reports: Sequence[BoardReport]) -> bool:
    """Whether the other shards have the entries of all agents for a window."""
    place = series_window_of(space)
    return place is not None and place.window <= acknowledged_in(reports, place.series)
