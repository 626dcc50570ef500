"""Rules for a season's `end`: one in the future can move to any other future time."""

from __future__ import annotations

from agent.boards.definition import Definition, FirstEnds
from agent.boards.windows.spec import series_of
from agent.entry import rfc3339
from agent.errors import Conflict, Malformed


def check_new_seasons(new: Definition, old: Definition | None = None) -> None:
    """Raise Malformed for a new repeating season whose `end` was meant as its `duration`."""
    running = {spec.name for spec in old.windows} if old else set()
    for index, spec in enumerate(new.windows):
        if spec.every and spec.name not in running:
            series = series_of(spec)
            first = series.at(series.shape_parts[1])
            if first is not None and series.after(first) is None:
                raise Malformed(
                    f"windows[{index}].end: the season would end before its second occurrence",
                    hint="`duration` sets the length of each occurrence; omit `end` to repeat"
                    " indefinitely",
                )


def first_ends_after(
    old: Definition, first_ends: FirstEnds, new: Definition, now_ms: int
) -> FirstEnds:
    """The `FirstEnds` of a changed definition.

    Raises:
        Conflict: (`board_conflict`) the change of an `end` would affect the past.
    """
    before = {spec.name: series_of(spec).shape_parts[2] for spec in old.windows if spec.start}
    changed = {}
    for index, spec in enumerate(new.windows):
        if spec.name not in before:
            continue
        old_ms, new_ms = before[spec.name], series_of(spec).shape_parts[2]
        if old_ms != new_ms and old_ms <= now_ms:
            raise Conflict(
                "board_conflict",
                f"windows[{index}].end: cannot be changed; the season ended at {rfc3339(old_ms)}",
                hint="add a season with another name",
            )
        if old_ms != new_ms and new_ms <= now_ms:
            raise Conflict(
                "board_conflict",
                f"windows[{index}].end: {spec.end} is not in the future (agent time is"
                f" {rfc3339(now_ms)})",
                hint="entries may have been counted since then; choose a later time",
            )
        if (first_ms := first_ends.get(spec.name, old_ms)) != new_ms:
            changed[spec.name] = first_ms
    return changed
