"""Score formats: convert between the scores of the API and the integers that cells store.

A decimal score is stored in units of its last decimal place. Columns are stored as the signed
digits of one integer, most significant first, and negated where lower is better. Comparing two such
integers compares the columns in order, and adding them adds each column, so replication and ranking
need no knowledge of formats.

Regions check ranges independently, so a column's total can leave its range. Guard bits keep it from
carrying into the next column until it is 3.5 range widths outside. The layout is a stored format.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterator, Mapping
from decimal import Decimal
from functools import cached_property, lru_cache
from typing import Annotated, Literal, NamedTuple, NoReturn

import msgspec

from agent.entry import DecimalAmount, Score, Whole, integer
from agent.errors import Malformed, OutOfRange

COLUMNS_MAX = 4
DECIMALS_MAX = 6
DECIMAL_UNITS_MAX = 10**15 - 1  # any 15 decimal digits survive a round trip through a double
EXACT_BITS = 53
GUARD_BITS = 3
# Floating-point noise is a difference of at most this many units, or of a few adjacent doubles.
NOISE_UNITS, NOISE_ULPS = 1e-8, 2
_COLUMN_NAME = re.compile(r"[a-z][a-z0-9_]{0,31}")
_RESERVED_NAMES = ("rank", "member", "at", "key", "data", "reached_at")  # headers of exports

Decimals = Annotated[Whole, msgspec.Meta(ge=0, le=DECIMALS_MAX)]


class Column(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A ranking criterion. Each column breaks the ties of those before it.

    `min` and `max` bound a member's value, which on a `sum` board is its total in a window. `order`
    selects whether high or low values rank first. `decimals` is the number of decimal places.
    """

    name: Annotated[str, msgspec.Meta(extra_json_schema={"pattern": f"^{_COLUMN_NAME.pattern}$"})]
    min: DecimalAmount
    max: DecimalAmount
    order: Literal["high", "low"] = "high"
    decimals: Decimals = 0

    def __post_init__(self) -> None:
        """Keep `decimals` an integer; `Whole` decodes as a float."""
        msgspec.structs.force_setattr(self, "decimals", int(self.decimals))


class Digit(NamedTuple):
    """A column's place in a stored score: `sign` x its value is within `floor` + 0..2**bits - 1.

    `least` and `greatest` are the declared range, in units of the last decimal place.
    """

    name: str
    decimals: int
    least: int
    greatest: int
    sign: int
    bits: int
    floor: int


class ScoreFormat(
    msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, dict=True
):
    """How stored integers map to scores: decimal places, or columns with their guard bits."""

    decimals: Annotated[int, msgspec.Meta(ge=0, le=15)] = 0
    columns: tuple[Column, ...] = ()
    guard_bits: Annotated[int, msgspec.Meta(ge=0, le=EXACT_BITS)] = 0

    @cached_property
    def plain(self) -> bool:
        """Whether scores are the stored integers themselves."""
        return not self.decimals and not self.columns

    @cached_property
    def names(self) -> tuple[str, ...]:
        """The column names, most significant first."""
        return tuple(column.name for column in self.columns)

    @cached_property
    def digits(self) -> tuple[Digit, ...]:
        """The layout of the columns, most significant first."""
        return tuple(_digit_of(column, self.guard_bits) for column in self.columns)

    @cached_property
    def capacity(self) -> tuple[int, int]:
        """The least and greatest stored score that the columns hold, guard bits included."""
        least = 0
        for digit in self.digits:
            least = (least << digit.bits) + digit.floor
        return least, least + (1 << sum(digit.bits for digit in self.digits)) - 1

    def checked(self) -> ScoreFormat:
        """Validate a format that was read from a cell or a file; raises as `checked_columns`."""
        columns = checked_columns(self.columns, self.guard_bits) if self.columns else ()
        return ScoreFormat(self.decimals, columns, self.guard_bits)

    def show(self, stored: int) -> Score:
        """Convert a stored score to its API form."""
        if not self.columns:
            return from_units(stored, self.decimals) if self.decimals else stored
        return {each.name: from_units(units, each.decimals) for each, units in self._split(stored)}

    def show_optional(self, stored: int | None) -> Score | None:
        """As `show`, for a score that may be missing."""
        return None if stored is None else self.show(stored)

    def stored(self, shown: Score) -> int:
        """Invert `show`. Unlike `parse`, this accepts totals that have left their range."""
        if isinstance(shown, int):
            return int(shown * 10**self.decimals)
        if isinstance(shown, float):
            return round(Decimal(repr(shown)).scaleb(self.decimals))
        stored = 0
        for digit in self.digits:
            units = round(Decimal(repr(shown[digit.name])).scaleb(digit.decimals))
            stored = (stored << digit.bits) + digit.sign * units
        return stored

    def parse(self, value: Score, field: str, *, increment: bool = False) -> int:
        """Convert a client's score to a stored one. An `increment` may omit columns.

        Raises:
            Malformed: the value does not have this format.
            OutOfRange: it can't be represented, or a column is outside its range.
        """
        if not self.columns:
            if isinstance(value, dict):
                raise Malformed("expected a number; this board has no columns", field=field)
            return to_units(value, self.decimals, field)
        values, stored = self._by_column(value, field, complete=not increment), 0
        for digit in self.digits:
            path = f"{field}.{digit.name}"
            units = to_units(values.get(digit.name, 0), digit.decimals, path)
            if increment and abs(units) > digit.greatest - digit.least:
                _refuse_column(digit, field, f"{values[digit.name]} exceeds the width of")
            if not increment and not digit.least <= units <= digit.greatest:
                _refuse_column(digit, field, f"{values[digit.name]} is outside")
            stored = (stored << digit.bits) + digit.sign * units
        return stored

    def check_increment(self, total: int, amount: int, window: str) -> None:
        """Reject (OutOfRange) an increment that moves a column out of range, or further out."""
        for (digit, old), (_, step) in zip(self._split(total), self._split(amount), strict=True):
            new = old + step
            if (step > 0 and new > digit.greatest) or (step < 0 and new < digit.least):
                shown = from_units(new, digit.decimals)
                _refuse_column(digit, "add", f"the total would be {shown}, outside", window)

    def column_out_of_range(self, stored: int) -> str | None:
        """The name of the first column that is outside its range, if any."""
        for digit, units in self._split(stored):
            if not digit.least <= units <= digit.greatest:
                return digit.name
        return None

    def leading(self, stored: int) -> int:
        """The first column's signed digit. Without columns, the score itself."""
        for digit in self.digits[:0:-1]:
            stored = (stored - digit.floor) >> digit.bits
        return stored

    def greatest_with(self, leading: int) -> int:
        """The greatest stored score that has this `leading` value."""
        for digit in self.digits[1:]:
            leading = ((leading + 1) << digit.bits) + digit.floor - 1
        return leading

    def redis_meta(self) -> dict[str, str]:
        """The meta hash fields that let a direct reader decode scores."""
        if not self.columns:
            return {"decimals": str(self.decimals)} if self.decimals else {}
        fields = ("name", "bits", "floor", "sign", "decimals")
        layout = [{field: getattr(digit, field) for field in fields} for digit in self.digits]
        return {"columns": msgspec.json.encode(layout).decode()}

    def _split(self, stored: int) -> Iterator[tuple[Digit, int]]:
        values = []
        for digit in self.digits[:0:-1]:
            stored, above_floor = divmod(stored - digit.floor, 1 << digit.bits)
            values.append(digit.sign * (above_floor + digit.floor))
        values.append(self.digits[0].sign * stored)
        return zip(self.digits, reversed(values), strict=True)

    def _by_column(self, value: Score, field: str, *, complete: bool) -> Mapping[str, int | float]:
        if not isinstance(value, dict):
            text = "expected an object with a number per column"
        elif unknown := value.keys() - self.names:
            text = f"unknown column {min(unknown)[:40]!r}"
        elif complete and (missing := self.names - value.keys()):
            text = f"column {min(missing)!r} is missing"
        else:
            return value
        raise Malformed(text, field=field, hint=f"the board's columns: {', '.join(self.names)}")


INTEGERS = ScoreFormat()
format_of = lru_cache(4096)(ScoreFormat)
"""Returns a shared instance, so that its layout is computed once."""


def to_units(number: int | float, decimals: int, field: str) -> int:
    """Convert a number to units of its last decimal place, ignoring floating-point noise.

    Raises:
        Malformed: it has more decimal places.
        OutOfRange: it has more digits than a JSON number carries exactly.
    """
    if not decimals:
        return integer(number, field, "to accept fractions, set `decimals` in the definition")
    scale: int = 10**decimals
    if not abs(number) <= DECIMAL_UNITS_MAX / scale:  # also true for NaN
        text = f"{number} exceeds the limit of +-{DECIMAL_UNITS_MAX / scale} (15 digits)"
        raise OutOfRange("out_of_range", text, field=field)
    units = round(number * scale)
    if abs(number - units / scale) > max(NOISE_UNITS / scale, NOISE_ULPS * math.ulp(number)):
        raise Malformed(
            f"{number!r} has more than {decimals} decimal place{'s' if decimals > 1 else ''}",
            field=field,
            hint="round the value before sending it",
        )
    return units


def from_units(units: int, decimals: int) -> int | float:
    """Invert `to_units`. Whole values are integers."""
    scale: int = 10**decimals
    return units / scale if units % scale else units // scale


def checked_columns(columns: tuple[Column, ...], guard_bits: int) -> tuple[Column, ...]:
    """Validate columns and return their normal form. Only summed columns have guard bits.

    Raises:
        Malformed: a name or range is invalid.
        OutOfRange: the columns need more than 53 bits.
    """
    if not 0 < len(columns) <= COLUMNS_MAX:
        raise Malformed(f"columns: expected 1 to {COLUMNS_MAX} columns, got {len(columns)}")
    checked: dict[str, Column] = {}
    for index, column in enumerate(columns):
        if column.name in checked:
            raise Malformed(f"columns: {column.name!r} is listed twice")
        checked[column.name] = _checked_column(column, f"columns[{index}]", summed=guard_bits > 0)
    digits = [_digit_of(column, guard_bits) for column in checked.values()]
    bits = sum(digit.bits for digit in digits)
    if bits > EXACT_BITS:
        budget = ", ".join(f"{digit.name} {digit.bits}" for digit in digits)
        guards = f", each including {guard_bits} guard bits" if guard_bits else ""
        raise OutOfRange(
            "out_of_range",
            f"columns: need {bits} bits ({budget}{guards}), but a Redis score has {EXACT_BITS}",
            hint="halving a column's range, measured from 0, saves one bit",
        )
    return tuple(checked.values())


def _checked_column(column: Column, field: str, *, summed: bool) -> Column:
    if not _COLUMN_NAME.fullmatch(column.name) or column.name in _RESERVED_NAMES:
        raise Malformed(
            f"{field}.name: {column.name[:40]!r} is not a valid column name",
            hint="use 1 to 32 characters from a-z, 0-9 and '_', starting with a letter; reserved:"
            f" {', '.join(_RESERVED_NAMES)}",
        )
    decimals = column.decimals
    least = from_units(to_units(column.min, decimals, f"{field}.min"), decimals)
    greatest = from_units(to_units(column.max, decimals, f"{field}.max"), decimals)
    if least >= greatest:
        raise Malformed(f"{field}.min: {least} is not less than max ({greatest})")
    if summed and not least <= 0 <= greatest:
        raise Malformed(f"{field}: the range must include 0, where totals start")
    return Column(column.name, least, greatest, column.order, decimals)


def _digit_of(column: Column, guard_bits: int) -> Digit:
    decimals, sign = column.decimals, -1 if column.order == "low" else 1
    least, greatest = round(column.min * 10**decimals), round(column.max * 10**decimals)
    low, _, high = sorted((0, sign * least, sign * greatest))
    bits = (high - low).bit_length() + guard_bits
    spare = (1 << bits) - 1 - (high - low)
    return Digit(column.name, decimals, least, greatest, sign, bits, low - spare // 2)


def _refuse_column(digit: Digit, field: str, text: str, window: str = "") -> NoReturn:
    least, greatest = (from_units(each, digit.decimals) for each in (digit.least, digit.greatest))
    text = f"{text} the range {least}..{greatest}" + (f", in window {window!r}" if window else "")
    raise OutOfRange("out_of_range", text, field=f"{field}.{digit.name}")
