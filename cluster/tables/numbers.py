"""Parses numbers with a decimal point or comma and optional digit grouping, and clock times."""

from __future__ import annotations

import re
from decimal import Decimal

from cluster.tables.errors import UndecidedError

_NORMALIZED = str.maketrans("\u2212\u00a0\u202f\u2009_\u2019\u2032\u201d\u2033", "-    ''\"\"")
_PATTERNS = {
    mark: re.compile(
        rf"[+-]?(?=[{mark}]?\d)"
        rf"(\d{{0,40}}"
        r"|(?!.*[eE])"  # scientific notation does not group digits
        rf"([1-9]\d{{0,2}}(?P<group>[{group} '])\d{{3}}((?P=group)\d{{3}}){{0,9}}{lakhs}))"
        rf"([{mark}]\d*)?([eE][+-]?\d{{1,3}})?"
    )
    for mark, group, lakhs in ((".", ",", r"|[1-9]\d?(,\d\d){1,9},\d{3}"), (",", ".", ""))
}
_CLOCK_TIME = re.compile(
    r"(?P<sign>[+-]?)(?:(?P<hours>\d{1,6})(?::|h ?)(?=[0-5]?\d\D))?"
    r"(?P<minutes>\d{1,6})(?::|'|m ?)(?P<seconds>[0-5]\d)"
    r"(?:(?P<mark>[.,\"]|'')(?P<fraction>\d{1,9}))?(?:s|\"|'')?"
)
_MAGNITUDE_MAX = 100
_ROUNDED_DIGITS_MIN = 5  # `%g` keeps six digits and drops trailing zeros


def number_readings(text: str, *, durations: bool = False) -> dict[str, int | float]:
    """Return the value under each decimal mark that fits, or raise ValueError.

    With `durations`, a clock time such as `1:23.456` is a number of seconds.
    """
    text = text.strip().translate(_NORMALIZED)
    if clock := _CLOCK_TIME.fullmatch(text):
        if not durations:
            cause = "is ambiguous; if it is a time, `board import` needs --durations"
            raise UndecidedError(cause, ["--durations"])
        marks = clock["mark"] if clock["mark"] in _PATTERNS else _PATTERNS
        return dict.fromkeys(marks, _plain(_seconds(clock)))
    readings = {}
    for mark, pattern in _PATTERNS.items():
        if pattern.fullmatch(text):
            number = Decimal(re.sub(rf"[^\deE+\-{mark}]", "", text).replace(mark, "."))
            _, digits, exponent = number.as_tuple()
            if number.adjusted() > _MAGNITUDE_MAX:
                raise ValueError("is too large")
            if int(exponent) > 0 and ("E+" in text or len(digits) >= _ROUNDED_DIGITS_MIN):
                raise ValueError("may have been rounded by a spreadsheet; save it with all digits")
            readings[mark] = _plain(number)
    if not readings:
        raise ValueError("is not a number")
    return readings


def _seconds(clock: re.Match[str]) -> Decimal:
    whole = (int(clock["hours"] or 0) * 60 + int(clock["minutes"])) * 60 + int(clock["seconds"])
    return Decimal(f"{clock['sign']}{whole}.{clock['fraction'] or 0}")


def _plain(number: Decimal) -> int | float:
    return int(number) if number == int(number) else float(number)
