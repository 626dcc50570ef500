"""Gives running seasons an end, moves it, and lets entries skip boards without an open window."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from random import Random

from msgspec.structs import replace as replace_fields

from agent.boards.catalog import Board
from agent.entry import rfc3339
from cluster.simulator.events import Change, Event, Writes

QUARTER_MS = 900_000  # an end on this grid can cut an occurrence short


def with_endings(seed: int, events: Sequence[Event], places: int) -> list[Event]:
    """The same script, in which the `end` of repeating seasons changes concurrently."""
    r, script, latest = Random(f"endings {seed}"), list[Event](), dict[str, Change]()
    for event in events:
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
        for change in latest.values():
            definition = change.definition
            if definition and any(spec.every for spec in definition.windows) and r.random() < 0.1:
                end = rfc3339((event.at // QUARTER_MS + r.choice((1, 2, 9, 40))) * QUARTER_MS)
                windows = tuple(
                    replace_fields(spec, end=end) if spec.every else spec
                    for spec in definition.windows
                )
                ending = replace_fields(definition, windows=windows)
                script.append(Change(event.at, r.randrange(places), "define", change.board, ending))
    return script


def change_problems(before: Board | None, after: Board | None, seen: Counter[str]) -> list[str]:
    """A series that a changed definition still has must keep its spaces, and so its scores."""
    if before is None or after is None or before.generation != after.generation:
        return []
    old = {counted.series.name: counted for counted in before.counted}
    pairs = [(old[new.series.name], new) for new in after.counted if new.series.name in old]
    seen["end of a season changed"] += any(not a.series.counts_as(b.series) for a, b in pairs)
    return [f"{a.series.name} has lost its scores" for a, b in pairs if a.prefix != b.prefix]
