"""Adds groupings to the boards of a script, and groups to its entries."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from random import Random

import msgspec

from agent.boards.groupings import Grouping
from tests.simulator.events import Change, Event, Figure, Writes

DIVISION_SIZE = 2
GROUPINGS = (Grouping("country"), Grouping("league", DIVISION_SIZE))


def has_groups(seed: int) -> bool:
    """Blocks of consecutive seeds do, so that they cover every theme."""
    return 500 <= seed % 1_000 < 800


def with_groups(seed: int, events: Sequence[Event]) -> list[Event]:
    """The same script with groups. Equal entries get equal groups, so retries stay retries."""
    boards = {event.board for event in events if isinstance(event, Change)}

    def grouped(figure: Figure) -> Figure:
        r = Random(f"groups {seed} {figure}")
        country = [("country", r.choice(("DE", "DE", "FR", "JP", None)))] * (r.random() < 0.7)
        league = [("league", r.choice(("bronze", "bronze", "gold")))] * (r.random() < 0.6)
        return replace(figure, groups=(*country, *league)) if figure.board in boards else figure

    def changed(event: Event) -> Event:
        if isinstance(event, Change) and event.definition is not None:
            definition = msgspec.structs.replace(event.definition, groups=GROUPINGS)
            return replace(event, definition=definition)
        if isinstance(event, Writes):
            requests = tuple(tuple(map(grouped, figures)) for figures in event.requests)
            return replace(event, requests=requests)
        return event

    return [*map(changed, events)]
