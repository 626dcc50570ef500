"""Keeps a member with a row per play within the limit on its times in one import of the past.

Rows of one day that count in the same windows are added to the first of them. The last one stays,
so that ties are broken as before, and so that the agents, which know a stored sum by its first and
last time, still notice an import that overlaps it.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain, groupby, pairwise

from agent.limits import BATCH_ENTRIES_MAX
from cluster.commands.transfer.combining import Combiner
from cluster.commands.transfer.reshaping.dates import DatePlacer
from cluster.commands.transfer.reshaping.stage import Stage, StagedRow
from cluster.tables.errors import InputError

_BUSY_MEMBERS = f"""member IN (
    SELECT member FROM rows GROUP BY member HAVING count(DISTINCT at_ms) > {BATCH_ENTRIES_MAX}
)"""  # noqa: S608


def merge_busy_members(stage: Stage, dates: DatePlacer, combiner: Combiner) -> None:
    """Change only members over the limit, whose rows earlier releases rejected."""

    def shared_windows(each: StagedRow) -> tuple[object, ...]:
        row = each.row
        assert row.at_ms is not None
        return row.member, dates.earliest_alike_ms(row.at_ms), row.groups

    rows = stage.sorted_rows("member, at_ms, score, groups", _BUSY_MEMBERS)
    groups = (_merged(alike, combiner) for _, alike in groupby(rows, shared_windows))
    try:
        stage.change_scores(chain.from_iterable(groups), reason="merged")
    except InputError as error:
        stage.problems.add(error)


def _merged(rows: Iterator[StagedRow], combiner: Combiner) -> Iterator[tuple[int, int | None]]:
    """The new scores of rows that share their windows."""
    position, total = next(rows)
    for inner, _ in pairwise(rows):  # all but the last
        total = combiner.combine(total, inner.row)
        yield inner.position, None
    yield position, total.score
