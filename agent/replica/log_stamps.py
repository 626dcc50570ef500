"""Indexes the newest stamps in each span of the log, to skip spans that a reader's vector covers.

After an outage, each agent's log holds a backlog that its readers obtained elsewhere. Entries from
before the start of the process are in no span, and are scanned.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Mapping, Sequence
from operator import itemgetter
from typing import NamedTuple

from agent.crdt.cell import Row

SPAN_ENTRIES = 512
SPANS_MAX = 4_096  # about 1.5 MB; beyond it, the older spans are combined in pairs


class Span(NamedTuple):
    """No entry with start < lsn <= end has a higher seq than `stamps` gives for its incarnation."""

    start: int
    end: int
    stamps: Mapping[int, int]


class LogStamps:
    """The spans of one log. One thread adds to it; any may read it, even for an older snapshot."""

    def __init__(self, span_entries: int = SPAN_ENTRIES, spans_max: int = SPANS_MAX) -> None:
        self._span_entries, self._spans_max = span_entries, spans_max
        self._spans: list[Span] = []
        self._start = self._end = 0
        self._stamps: dict[int, int] = {}

    def add(self, start: int, end: int, rows: Sequence[Row], inc: int, seq: int) -> None:
        """Add a commit: `rows` follow lsn `start`, then entries stamped (inc, seq) up to `end`."""
        if start != self._end:  # entries were written without a commit: their stamps are unknown
            self._start, self._end, self._stamps = start, start, {}
        while part := rows[self._end - start : self._start + self._span_entries - start]:
            stamps = self._stamps
            for row in part:
                if row[7] > stamps.get(row[6], 0):
                    stamps[row[6]] = row[7]
            self._extend(self._end + len(part))
        if end > self._end:
            self._stamps[inc] = max(seq, self._stamps.get(inc, 0))
            self._extend(end)

    def _extend(self, end: int) -> None:
        self._end = end
        if end - self._start < self._span_entries:
            return
        self._spans.append(Span(self._start, end, self._stamps))
        self._start, self._stamps = end, {}
        if len(self._spans) >= self._spans_max:
            half = self._spans_max // 4 * 2
            pairs = map(_combined, self._spans[:half:2], self._spans[1:half:2])
            self._spans = [*pairs, *self._spans[half:]]

    def uncovered(
        self, start: int, end: int, covered: Mapping[int, int], length_max: int
    ) -> Iterator[tuple[int, int]]:
        """Yield the ranges (low, high] within (start, end] that may hold entries beyond `covered`.

        A range is split at the first span boundary beyond `length_max`, so that the caller can stop
        without all spans being examined.
        """
        spans, low = self._spans, start
        for index in range(bisect_right(spans, start, key=itemgetter(1)), len(spans)):
            span = spans[index]
            if span.start >= end:
                break
            is_covered = all(covered.get(inc, 0) >= seq for inc, seq in span.stamps.items())
            if span.start - low > (0 if is_covered else length_max):
                yield low, span.start
                low = span.start
            if is_covered:
                low = span.end
        if low < end:
            yield low, end


def _combined(older: Span, newer: Span) -> Span:
    if older.end != newer.start:
        return newer
    incs = older.stamps.keys() | newer.stamps.keys()
    stamps = {inc: max(older.stamps.get(inc, 0), newer.stamps.get(inc, 0)) for inc in incs}
    return Span(older.start, newer.end, stamps)
