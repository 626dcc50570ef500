"""Finds what a season stored before it was removed from its board and added again.

A season's spaces are named after its first `end`, which a definition records only while it has the
season. If the end was moved, the season therefore returns as another series, and its final
standings stay in the former one. That series' close marks still record when it really ended.
"""

from __future__ import annotations

from operator import attrgetter
from typing import NamedTuple

from agent.boards.windows.retention_marks import RetentionMark, RetentionMarks
from agent.boards.windows.routing import CountedSeries
from agent.crdt.slot import Kind
from agent.crdt.space import NO_SHAPE, shape_prefix
from agent.limits import TIME_MS_MIN


class FormerSeason(NamedTuple):
    """An earlier series with a season's name, in the same generation.

    counted: the present season's schedule, with the spaces of the earlier series.
    closed: the newest close mark of the earlier series.
    """

    counted: CountedSeries
    closed: RetentionMark

    @property
    def has_same_dates(self) -> bool:
        """Whether the present season has the last closed window, with the same end."""
        window = self.counted.series.window(self.closed.window)
        return window is not None and window.end_ms == self.closed.end_ms


def former_seasons(season: CountedSeries, marks: RetentionMarks) -> list[FormerSeason]:
    """The earlier series of a season that was added to a running board; none for other windows."""
    if not season.series.name.startswith("season:") or season.opens_ms == TIME_MS_MIN:
        return []
    generation_prefix = season.prefix[: -len(NO_SHAPE)]
    former = []
    for series in sorted(marks.closed_series(generation_prefix)):
        counted = season._replace(prefix=shape_prefix(series), opens_ms=TIME_MS_MIN)
        if series == counted.marks and series != season.marks:
            newest = max(marks.of(Kind.CLOSE, series).values(), key=attrgetter("end_ms"))
            former.append(FormerSeason(counted, newest))
    return former
