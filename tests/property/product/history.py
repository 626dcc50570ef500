"""Draws a history from a seed, with only the model, so that it does not depend on any agent."""

from __future__ import annotations

from contextlib import suppress
from random import Random
from typing import NamedTuple

from tests.property.product import (  # noqa: F401 -- importing them registers their steps
    steps_changes,
    steps_moderation,
    steps_scoring,
)
from tests.property.product.boards import Definition, draw_boards
from tests.property.product.model import FIRST_TIME, Model, NotApplicableError, RejectedError
from tests.property.product.step import STEPS, Picker, Step
from tests.property.product.steps_deployment import Reconnect, Split
from tests.property.product.windows import DAY, MINUTE, moment

DAYS, STEPS_PER_DAY = 7, 24


class History(NamedTuple):
    """is_old: both regions start with the last release.

    steps: each with the time at which it happens.
    """

    boards: list[Definition]
    shards: int
    is_old: bool
    steps: list[tuple[int, Step]]

    def new_model(self):
        return Model(self.boards, self.shards, is_old=self.is_old)

    def __str__(self):
        lines = [f"shards={self.shards}, is_old={self.is_old}", *map(str, self.boards)]
        lines += [f"{moment(time):%m-%d %H:%M} ({time}) {step}" for time, step in self.steps]
        return "\n".join(lines)


def draw_history(seed):
    """Return the history, and the model at its end."""
    random = Random(seed)
    has_families = seed % 30 >= 20
    boards = draw_boards(random, has_only_days=seed % 5 == 4, has_families=has_families)
    history = History(boards, random.choice([1, 1, 2]), seed % 4 == 3 and not has_families, [])
    model = history.new_model()
    pick = Picker(random, model)
    for day in range(DAYS):
        pick.change_focus()
        for number in range(STEPS_PER_DAY):
            model.advance(day * DAY + FIRST_TIME + (number + 1) * MINUTE)
            must_recover = number == STEPS_PER_DAY - 1 and _is_disruption_due(model, day)
            step = _take_step(pick, must_recover=must_recover)
            pick.history.append(step)
            history.steps.append((model.now, step))
    return history, model


def _is_disruption_due(model, day):
    """A partition or a split lasts for at most one midnight, and ends before the history does."""
    return not model.is_whole and (model.disrupted_since < day * DAY or day == DAYS - 1)


def _take_step(pick, *, must_recover):
    model = pick.model
    while True:
        if must_recover or (model.is_splitting and pick.chance(0.1)):
            kind = Reconnect if model.partition else Split
        else:
            (kind,) = pick.random.choices(STEPS, [each.weight for each in STEPS])
        with suppress(NotApplicableError):
            step = kind.draw(pick)
            with suppress(RejectedError):
                step.apply(model)
            return step
