"""Writes all retained windows of one name as dated rows, which `board import --past` reads."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import msgspec

from agent.boards.definition import Definition
from agent.boards.windows.series import Calendar, Series, Window
from agent.boards.windows.spec import all_series
from agent.boards.windows.zones import DAY_MS
from agent.entry import rfc3339
from agent.pairs import is_family
from cluster.commands.common.api import Api, segment
from cluster.commands.common.http import with_retries
from cluster.commands.common.terminal import CommandError, Progress, say
from cluster.commands.transfer.exporting import GROUPS_OMITTED, describe
from cluster.commands.transfer.group_columns import GroupColumns, live_columns, with_groups
from cluster.commands.transfer.listings import write_rows
from cluster.commands.transfer.live_rows import Row, stored_rows
from cluster.commands.transfer.merged_guests import MergedGuests
from cluster.commands.transfer.past_import import KEEP_DAYS_MAX
from cluster.tables.times import unix_ms

SHORTEST_FIRST = ("hour", "day", "week", "month", "year")


@dataclass(slots=True)
class PastExported:
    """The outcome. `first` and `last` are the oldest and newest of the `windows` that had rows."""

    board: str
    window: str
    rows: int = 0
    windows: int = 0
    first: str | None = None
    last: str | None = None


def export_past(
    api: Api,
    board: str,
    name: str | None,
    output: Path,
    progress: Progress,
    *,
    generation: int | None,
    keep_guests: bool,
) -> PastExported:
    """Export one row per member and window, oldest first. A shard that is down is an error."""
    described = describe(api, board)
    definition = msgspec.convert(described["definition"], Definition)
    series = _series(board, definition, name)
    generation = described["generation"] if generation is None else generation
    # All generations of a family's board share the windows of the family.
    latest = generation if "family" in described else described["generation"]
    windows = _retained(api, board, series, latest, generation)
    grouped = _group_columns(described, generation)
    summary = PastExported(board, series.name)
    guests = None
    if definition.scoring.adjustable and definition.members != "items" and not keep_guests:
        guests = MergedGuests(api, board, generation, definition)

    def rows() -> Iterator[Row]:
        for number, window in enumerate(windows):
            progress("Exporting", number, len(windows))
            before = summary.rows
            ranked = _window_rows(api, board, window, generation, grouped)
            for row in guests.rows(ranked) if guests else ranked:
                summary.rows += 1
                yield row | _times(series, window, row["reached_at"])
            if summary.rows > before:
                summary.windows += 1
                summary.first = summary.first or window.id
                summary.last = window.id

    columns = dict.fromkeys(column.name for column in definition.columns or ())
    header: dict[str, Any] = {"board": None} if is_family(board) else {}
    header |= {"date": None, "member": None, "score": columns, "scored_at": None}
    if definition.scoring.register is not None:
        header["data"] = None
    if grouped.groups:
        header["groups"] = dict.fromkeys(grouped.groups)
    write_rows(output, header, ({field: row[field] for field in header} for row in rows()))
    if guests:
        guests.check(windows[-1].start_ms)
    return summary


def _series(board: str, definition: Definition, name: str | None) -> Series:
    """The repeating window with a name; by default the shortest, unless hours expire first."""
    names = {spec.name for spec in definition.windows}
    repeating: dict[str, Series] = {}
    for series in all_series(definition.windows):  # a sliding window's buckets come last
        if series.repeats and series.name in names:
            repeating.setdefault(series.name, series)
    choices = [*dict.fromkeys(each for each in (*SHORTEST_FIRST, *repeating) if each in repeating)]
    if not choices:
        raise CommandError(
            f"board {board!r} has no repeating window, such as `day`, and so no past",
            "export each of its windows without --past",
        )
    if name is not None and name not in repeating:
        raise CommandError(
            f"--window: {name!r:.60} is not the name of a repeating window of {board!r}",
            f"with --past, use {' or '.join(choices)}",
        )
    if choices[0] == "hour" and len(choices) > 1:
        choices = sorted(choices[:2], key=lambda each: repeating[each].keep_ms or 0, reverse=True)
    return repeating[name or choices[0]]


def _retained(api: Api, board: str, series: Series, latest: int, generation: int) -> list[Window]:
    """The windows that may still be stored, oldest first.

    An earlier generation may have had any `keep`, so the agent names its stored windows. Version
    0.10.0 does not, and then every window is tried.
    """
    get = partial(api.get, f"/v1/boards/{segment(board)}/scores", limit=1)
    window = series.window(get(window=series.name, generation=latest)["window"])
    assert window is not None
    keep_ms = series.keep_ms if generation == latest else None
    oldest_ms = window.start_ms - series.grace_ms - (keep_ms or KEEP_DAYS_MAX * DAY_MS)
    windows = []
    is_named = generation != latest
    while window is not None and window.end_ms >= oldest_ms:
        windows.append(window)
        page = (
            with_retries(partial(get, window=window.id, generation=generation)) if is_named else {}
        )
        is_named = "previous_window" in page
        window = series.window(page["previous_window"] or "") if is_named else series.before(window)
    return windows[::-1]


def _group_columns(described: dict[str, Any], generation: int) -> GroupColumns:
    """The groupings that a row can name, which excludes leagues."""
    named = [each for each in described["definition"].get("groups") or () if not each.get("tiers")]
    if named and (described.get("retired") or generation != described["generation"]):
        say(GROUPS_OMITTED, err=True)
        return GroupColumns()
    return live_columns({"groups": named})


def _window_rows(
    api: Api, board: str, window: Window, generation: int, grouped: GroupColumns
) -> Iterator[Row]:
    rows = stored_rows(api, board, window.id, generation)
    if (first := next(rows, None)) is None:
        return
    rows = chain([first], rows)
    if grouped.groups:
        for row in with_groups(api, board, window.id, grouped.groups, rows):
            yield row | {"groups": grouped.fields(row)["groups"]}
    else:
        yield from rows


def _times(series: Series, window: Window, reached_at: str | None) -> Row:
    """A window's date keeps its meaning in another time zone. Hours and seasons have a time."""
    start = date = rfc3339(window.start_ms)
    if isinstance(series, Calendar) and series.name != "hour":
        zone = ZoneInfo(series.shape_parts[0])
        date = datetime.fromtimestamp(window.start_ms // 1000, zone).date().isoformat()
    reached_ms = unix_ms(datetime.fromisoformat(reached_at or start), None)
    is_within = reached_at and window.start_ms <= reached_ms < window.end_ms
    return {"date": date, "scored_at": reached_at if is_within else start}
