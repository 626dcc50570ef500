"""Gives running seasons an end, moves it, and lets entries skip boards without an open window."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from random import Random

from msgspec.structs import replace as replace_fields

from agent.boards.catalog import Board
from agent.boards.windows.spec import WindowSpec
from agent.entry import rfc3339
from tests.simulator import plain
from tests.simulator.events import START_MS, Change, Event, Keep, Writes

QUARTER_MS = 900_000  # an end on this grid can cut an occurrence short
_START, _END = rfc3339(plain.SEASON_START_MS), rfc3339(START_MS + 4 * QUARTER_MS)
_SINGLE = WindowSpec(plain.SEASON, start=_START, end=_END, grace="5m", keep="1h", certify=False)


def _with_single_season(event: Event) -> Event:
    if not isinstance(event, Change) or event.definition is None:
        return event
    windows = (*event.definition.windows, _SINGLE)
    return replace(event, definition=replace_fields(event.definition, windows=windows))


def with_endings(seed: int, events: Sequence[Event], places: int) -> list[Event]:
    """The same script with concurrent moves of seasons' ends. Odd seeds add a single season."""
    r, script, latest = Random(f"endings {seed}"), list[Event](), dict[str, Change]()

    def moves(at_ms: int, after_ms: int, share: float) -> Iterator[Change]:
        for change in latest.values():
            definition = change.definition
            if definition and any(spec.start for spec in definition.windows) and r.random() < share:
                end = rfc3339((after_ms // QUARTER_MS + r.choice((1, 2, 9, 40))) * QUARTER_MS)
                windows = tuple(
                    replace_fields(spec, end=end) if spec.start else spec
                    for spec in definition.windows
                )
                ending = replace_fields(definition, windows=windows)
                yield Change(at_ms, r.randrange(places), "define", change.board, ending)

    for event in map(_with_single_season, events) if seed % 2 else events:
        if seed % 2 and script and event.at - script[-1].at > QUARTER_MS:
            script += moves(script[-1].at, event.at + plain.DAY_MS, 0.8)
            script += (Keep(event.at, place) for place in range(places))  # before the moves arrive
        if isinstance(event, Change):
            latest[event.board] = event
        if not isinstance(event, Writes):
            script.append(event)
            continue
        requests = tuple(
            tuple(
                replace(each, skips_closed=not each.imported and r.random() < 0.5) for each in its
            )
            for its in event.requests
        )
        script.append(replace(event, requests=requests))
        script += moves(event.at, event.at, 0.1)
    return script


def change_problems(
    before: Board | None, after: Board | None, now_ms: int, seen: Counter[str]
) -> list[str]:
    """A change keeps the scores of the remaining series, and moves only ends in the future."""
    if before is None or after is None or before.generation != after.generation:
        return []
    old = {counted.series.name: counted for counted in before.counted}
    pairs = [(old[new.series.name], new) for new in after.counted if new.series.name in old]
    problems = [f"{a.series.name} has lost its scores" for a, b in pairs if a.prefix != b.prefix]
    for a, b in pairs:
        old_ms, new_ms = a.series.shape_parts[2], b.series.shape_parts[2]
        if old_ms != new_ms:
            single = "season extended" if new_ms > old_ms else "season shortened"
            seen["end of a season changed" if a.series.repeats else single] += 1
            if min(old_ms, new_ms) <= now_ms:
                problems.append(f"{a.series.name} has changed its past")
    return problems
