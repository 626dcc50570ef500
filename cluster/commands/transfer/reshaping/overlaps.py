"""Handles files that cover some of the same dates, such as two exports of "the last 14 days"."""

from __future__ import annotations

from cluster.commands.common.terminal import plural
from cluster.commands.transfer.reshaping.stage import Stage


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
    """Add a problem if several files have rows of the same member and time."""
    count, _, member, time_text, first, last = stage.database.execute(
        "SELECT count(*), min(position), member, time_text, first, last FROM ("
        " SELECT member, time_text, min(source) AS first, max(source) AS last,"
        " min(position) AS position FROM rows WHERE problems IS NULL"
        " GROUP BY member, at_ms HAVING first < last)"
    ).fetchone()
    if not count:
        return
    message = (
        f"{stage.names[first]} and {stage.names[last]} both have {member!r:.60} at"
        f" {time_text!r}, and the files share {plural(count, 'such row')} in all; pass --later-wins"
        " if they are exports that overlap, or --sum-rows if they are parts, such as regions"
    )
    stage.reject(message, ["--later-wins", "--sum-rows"])
