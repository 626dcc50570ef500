"""The board option `add`: the least and greatest amount of a single entry."""

from __future__ import annotations

from functools import lru_cache

import msgspec

from agent.boards.score_format import ScoreFormat, from_units, to_units
from agent.entry import Score
from agent.errors import Malformed, OutOfRange
from agent.limits import SCORE_MAX


class AddRange(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The allowed `add` of one entry, inclusive. Either bound may be omitted.

    On a board with columns, each bound is an object with a number for some of the columns.
    """

    min: Score | None = None
    max: Score | None = None

    def __hash__(self) -> int:
        """Keep definitions hashable, although a bound may be a dict."""
        bounds = self.min, self.max
        return hash(tuple(frozenset(b.items()) if isinstance(b, dict) else b for b in bounds))


class AddLimits:
    """Checks stored amounts against a validated range."""

    def __init__(self, bounds: AddRange, entry_format: ScoreFormat) -> None:
        self._format = entry_format
        self._least, self._greatest = _by_column(bounds.min), _by_column(bounds.max)
        self._accepted = range(0)  # columns need the slower check
        if not entry_format.columns:
            least = -SCORE_MAX if bounds.min is None else entry_format.stored(bounds.min)
            greatest = SCORE_MAX if bounds.max is None else entry_format.stored(bounds.max)
            self._accepted = range(least, greatest + 1)

    def check(self, amount: int) -> None:
        """Reject (`out_of_range`) a stored amount that is outside the range."""
        if amount in self._accepted:
            return
        # A fraction has at most 15 digits, so its API form compares exactly.
        for column, value in _by_column(self._format.show(amount)).items():
            if value < (limit := self._least.get(column, value)):
                text = f"{value} is below the board's minimum per entry, {limit}"
            elif value > (limit := self._greatest.get(column, value)):
                text = f"{value} exceeds the board's maximum per entry, {limit}"
            else:
                continue
            hint = "the board's definition sets the range with add.min and add.max"
            raise OutOfRange("out_of_range", text, field=_path("add", column), hint=hint)


limits_of = lru_cache(4096)(AddLimits)
"""Returns a shared instance, because a board's rule is built for every batch and page."""


def checked_range(bounds: AddRange | None, entry_format: ScoreFormat) -> AddRange | None:
    """Validate a range and return its normal form; None if it limits nothing.

    Raises:
        Malformed: a bound does not have the format of the board's entries, or `min` exceeds `max`.
        OutOfRange: a bound has too many digits.
    """
    if bounds is None:
        return None
    least = _checked_bound(bounds.min, entry_format, "add.min")
    greatest = _checked_bound(bounds.max, entry_format, "add.max")
    for column, value in _by_column(least).items():
        if value > (limit := _by_column(greatest).get(column, value)):
            low, high = _path("add.min", column), _path("add.max", column)
            raise Malformed(f"{low}: {value} is greater than {high} ({limit})")
    return None if least is None and greatest is None else AddRange(least, greatest)


def _checked_bound(bound: Score | None, entry_format: ScoreFormat, field: str) -> Score | None:
    if bound is None:
        return None
    entry_format.parse(bound, field, increment=True)
    if not isinstance(bound, dict):
        return _normal(bound, entry_format.decimals, field)
    columns = (column for column in entry_format.columns if column.name in bound)
    return {each.name: _normal(bound[each.name], each.decimals, field) for each in columns} or None


def _normal(number: float, decimals: int, field: str) -> int | float:
    return from_units(to_units(number, decimals, field), decimals)


def _by_column(score: Score | None) -> dict[str, int | float]:
    """A score by column name, which is empty on a board without columns."""
    if score is None:
        return {}
    return score if isinstance(score, dict) else {"": score}


def _path(field: str, column: str) -> str:
    return f"{field}.{column}" if column else field
