"""Draws the profile writes of a script."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

from tests.simulator.events import Event, Rename

THEME = "formats"
MEMBERS = ("ada", "dan")  # dan may be erased
RENAMES_PER_EVENT = 0.15


def renames(seed: int, events: Sequence[Event], places: int) -> list[Event]:
    """Draw profile writes among a script's events, without changing those."""
    r = Random(f"profiles {seed}")
    return [
        Rename(
            event.at,
            r.randrange(places),
            r.choice(MEMBERS),
            r.choice((None, "Ann", "Bea", f"N{number}", f"N{number}")),
            r.choice((None, None, event.at - r.choice((0, 1_000, 600_000, -25_000)))),
        )
        for number, event in enumerate(events)
        if r.random() < RENAMES_PER_EVENT
    ]
