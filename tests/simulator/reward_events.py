"""Adds bands to the boards of a script, and payout jobs that read the feed of final standings."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from random import Random

from msgspec.structs import replace as replace_fields

from agent.boards.bands import Band
from tests.simulator.events import Certify, Change, Event, ReadFeed

BANDS = (
    (Band("gold", top=1), Band("silver", top_percent=50)),
    (Band("last", bottom=1), Band("low", bottom_percent=66.7), Band("best", top=2)),
    (Band("third", top_percent=33.3334), Band("half", bottom_percent=50)),
)
JOBS = (None, "clicks")  # by the board that each one reads
READS_PER_CERTIFY = 0.15


def with_rewards(seed: int, events: Sequence[Event], places: int) -> list[Event]:
    """The same script, which has groupings, with bands that change with each definition."""
    r, script = Random(f"rewards {seed}"), []
    for event in events:
        script.append(_with_bands(seed, event) if isinstance(event, Change) else event)
        if isinstance(event, Certify) and r.random() < READS_PER_CERTIFY:
            limit, saves = r.choice((1, 2, 100)), r.random() < 0.8
            script.append(ReadFeed(event.at, r.randrange(places), r.choice(JOBS), limit, saves))
    return script


def _with_bands(seed: int, event: Change) -> Event:
    if event.definition is None:
        return event
    r = Random(f"bands {seed} {event.at} {event.board} {event.definition}")
    groupings = tuple(
        replace_fields(grouping, bands=r.choice((None, *BANDS)))
        for grouping in event.definition.groups or ()
    )
    definition = replace_fields(event.definition, bands=r.choice(BANDS), groups=groupings)
    return replace(event, definition=definition)
