"""Live keys: counts the idempotency records that are still within their board's retention.

Only these count toward `agent.facts_max` and are indexed in memory. No local write can use an
expired bucket. It stays on disk until every agent has synchronized it, so that the duplicates of an
absent agent can be cancelled.

Expiry is judged by the clock as well as by marks, because a returning agent receives a backlog
before it may close the buckets in it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass

from agent.boards.windows.retention_marks import SeriesWindow, series_window_of
from agent.boards.windows.series import KEYS, RECORD_BUCKET_MS
from agent.crdt.space import decode_space
from agent.limits import INT64_MAX
from agent.replica.state import Outcome, State
from agent.store.key_index import RECORD

# A write also searches the bucket before its own. So a bucket stays indexed for at least this long
# after its end, however short the retention is.
INDEXED_MIN_MS = 2 * RECORD_BUCKET_MS


@dataclass(slots=True)
class _Bucket:
    board: str
    place: SeriesWindow
    end_ms: int
    records: int = 0
    is_live: bool = False
    is_indexed: bool = False


class LiveKeys:
    """Tracks the buckets that this agent has not closed; closed ones take no memory.

    Args:
        stored: how many records each space has now.
        index: called with the buckets to add to the key index, and those to remove from it.
    """

    def __init__(
        self,
        state: State,
        stored: Iterable[tuple[bytes, int]],
        index: Callable[[Collection[bytes], Collection[bytes]], None],
    ) -> None:
        self._index = index
        self._buckets: dict[bytes, _Bucket] = {}
        self._live = 0
        self._policy = (state.catalog, state.marks)
        self._now_ms = self._due_ms = -1
        for space, records in stored:
            if bucket := self._open(space, state):
                bucket.records = records

    def expired(self, state: State, now_ms: int) -> int:
        """How many of a state's records are past their retention at this time."""
        catalog, marks = self._policy
        if (
            not self._now_ms <= now_ms < self._due_ms
            or state.catalog is not catalog
            or state.marks is not marks
        ):
            self._policy, self._now_ms, self._due_ms = (
                (state.catalog, state.marks),
                now_ms,
                INT64_MAX,
            )
            self._classify([*self._buckets], state)
        return max(0, state.records - self._live)

    def committed(self, outcome: Outcome) -> None:
        """Count the records of a commit.

        A record is only rewritten after a fork. It then counts twice until its bucket expires.
        """
        added: dict[bytes, int] = {}
        for rows, change in ((outcome.rows, 1), (outcome.deleted, -1)):
            for row in rows:
                if row[2][0] == RECORD:
                    added[row[0]] = added.get(row[0], 0) + change
        opened = [s for s in added if s not in self._buckets and self._open(s, outcome.state)]
        for space, records in added.items():
            if bucket := self._buckets.get(space):
                bucket.records += records
                self._live += records * bucket.is_live
        if opened:
            self._classify(opened, outcome.state)

    def _open(self, space: bytes, state: State) -> _Bucket | None:
        """Start tracking a space, unless it is closed or is not a key bucket."""
        place, decoded = series_window_of(space), decode_space(space)
        if place is None or decoded is None or _is_closed(space, place, state):
            return None
        if window := KEYS.window(place.window):
            self._buckets[space] = _Bucket(decoded.board, place, window.end_ms)
        return self._buckets.get(space)

    def _classify(self, spaces: Iterable[bytes], state: State) -> None:
        added: list[bytes] = []
        removed: list[bytes] = []
        for space in spaces:
            bucket = self._buckets[space]
            board, is_closed = (
                state.catalog.find(bucket.board),
                _is_closed(space, bucket.place, state),
            )
            definition = None if board is None or is_closed else board.definition
            live_until_ms = 0 if definition is None else bucket.end_ms + definition.key_retention_ms
            indexed_until_ms = max(live_until_ms, bucket.end_ms + INDEXED_MIN_MS)
            is_live, is_indexed = self._now_ms < live_until_ms, self._now_ms < indexed_until_ms
            self._live += bucket.records * (is_live - bucket.is_live)
            if is_indexed != bucket.is_indexed:
                (added if is_indexed else removed).append(space)
            bucket.is_live, bucket.is_indexed = is_live, is_indexed
            if is_indexed:
                self._due_ms = min(self._due_ms, live_until_ms if is_live else indexed_until_ms)
            elif is_closed:
                del self._buckets[space]
        if added or removed:
            self._index(added, removed)


def _is_closed(space: bytes, place: SeriesWindow, state: State) -> bool:
    return state.marks.closed_by(state.agent, *place) or state.marks.collects(space)
