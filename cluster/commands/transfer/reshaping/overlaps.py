"""Handles files that cover some of the same dates, such as two exports of "the last 14 days"."""

from __future__ import annotations

from cluster.commands.terminal import plural
from cluster.commands.transfer.reshaping.stage import Stage
from cluster.tables.errors import InputError


def let_later_file_win(stage: Stage, *, has_ids: bool) -> None:
    """Keep only the last file's rows of each member and time, or else of each member and ID."""
    identity = "key" if has_ids else "at_ms"
    stage.database.execute(
        "CREATE TABLE overwritten AS SELECT position FROM ("  # noqa: S608
        f" SELECT position, source, max(source) OVER (PARTITION BY member, {identity}) AS last"
        " FROM rows) WHERE source < last"
    )
    stage.leave_out("overwritten", "position IN overwritten")


def check_overlap(stage: Stage) -> None:
    """Add a doubt if several files have rows of the same member and time.

    Overlapping exports mostly repeat their numbers, whereas the files of two regions do not.
    """
    count, repeated, _, member, time_text, first, last = stage.database.execute(
        "WITH parts AS ("
        " SELECT member, at_ms, time_text, source, total(score) AS sum, min(position) AS position"
        " FROM rows GROUP BY member, at_ms, source"
        "), shared AS ("
        " SELECT member, time_text, min(source) AS first, max(source) AS last,"
        " min(sum) = max(sum) AS is_repeated, min(position) AS position"
        " FROM parts GROUP BY member, at_ms HAVING count(*) > 1"
        ") SELECT count(*), total(is_repeated), min(position), member, time_text, first, last"
        " FROM shared"
    ).fetchone()
    if not count:
        return
    message = (
        f"{stage.names[first]} and {stage.names[last]} both count for {member!r:.60} at"
        f" {time_text!r}, and the files share {plural(count, 'such row')} in all; pass --later-wins"
        " if they are exports that overlap, or --sum-rows if they are parts, such as regions"
    )
    option = "--later-wins" if 2 * repeated >= count else "--sum-rows"
    stage.doubts.append(InputError(message, {option: True}))
