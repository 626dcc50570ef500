"""Adds temporary bans, disqualifications, revisions and reviews to a script."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

from tests.simulator.events import Certify, Event, Moderate, Override, ReadFeed

BOARDS = ("laps", "clicks", "runs")
MEMBERS = ("ada", "bo", "cy")


def has_prizes(seed: int) -> bool:
    """Whether a seed has these events."""
    return seed % 1_000 >= 900


def with_prizes(seed: int, events: Sequence[Event], places: int) -> list[Event]:
    """The same script with bans that expire during the run, and more revisions."""
    r, script = Random(f"prizes {seed}"), list[Event]()
    for event in events:
        script.append(event)
        if not isinstance(event, Certify):
            continue
        at, place, board, chance = event.at, r.randrange(places), r.choice(BOARDS), r.random()
        if chance < 0.05:
            until_ms = at + r.choice((500, 2_000, 6_000))
            scope = r.choice(("", board))
            script.append(Moderate(at, place, "ban", scope, r.choice(MEMBERS), until_ms=until_ms))
        elif chance < 0.09:
            act = r.choice(("lift", "disqualify", "disqualify", "reinstate"))
            script.append(Moderate(at, place, act, board, r.choice(MEMBERS)))
        elif chance < 0.13:
            script.append(Override(at, place, board, frozenset()))
    return _with_reviews(seed, script, places) if seed % 1_000 >= 950 else script


def _with_reviews(seed: int, events: Sequence[Event], places: int) -> list[Event]:
    r, script = Random(f"reviews {seed}"), list[Event]()
    for event in events:
        script.append(event)
        if not isinstance(event, Certify):
            continue
        at, place, chance = event.at, r.randrange(places), r.random()
        if chance < 0.15:
            review = r.choice(("manual", "manual", "1m", ""))
            script.append(Moderate(at, place, "review", r.choice(BOARDS), "", review))
        elif chance < 0.35:
            script.append(Moderate(at, place, "approve", "", ""))
        elif chance < 0.5:
            script.append(ReadFeed(at, place, None, 100, saves=True))
    return script
