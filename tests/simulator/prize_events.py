"""Adds temporary bans, disqualifications, revisions, reviews and their corrections to a script."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from random import Random

from msgspec import structs

from tests.simulator.events import (
    HELD,
    Adjust,
    Certify,
    Change,
    Event,
    Moderate,
    Override,
    ReadFeed,
)

BOARDS = ("laps", "clicks", "runs")
CORRECTABLE = ("laps", "clicks")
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
    if seed % 1_000 >= 950:
        script = _with_reviews(seed, script, places)
    return _with_corrections(seed, script) if seed % 1_000 >= 975 else script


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


def _with_corrections(seed: int, events: Sequence[Event]) -> list[Event]:
    """Two boards always have a review, and an approval must pass it."""
    r, script = Random(f"corrections {seed}"), list[Event]()
    for event in events:
        board, review = r.choice(CORRECTABLE), r.choice(("manual", "manual", "1m"))
        if isinstance(event, Moderate) and event.act == "approve":
            script.append(replace(event, act="release"))
        elif isinstance(event, Moderate) and event.act == "review":
            script.append(replace(event, key=review))
        elif isinstance(event, Change) and event.definition and event.board in CORRECTABLE:
            script.append(
                replace(event, definition=structs.replace(event.definition, review=review))
            )
        else:
            script.append(event)
        if isinstance(event, Certify) and r.random() < 0.6:
            target = r.choice(("set", "set", "remove")), board, r.choice(MEMBERS), r.randrange(100)
            script.append(Adjust(event.at, event.place, *target, HELD))
    return script
