"""Parses numbers with a decimal point or comma, and optional digit grouping."""

from __future__ import annotations

import re
from decimal import Decimal

_NORMALIZED = str.maketrans("\u2212\u00a0\u202f\u2009\u2019'_", "-      ")
_PATTERNS = {
    mark: re.compile(
        rf"[+-]?(?=[{mark}]?\d)"
        rf"(\d{{0,40}}|[1-9]\d{{0,2}}([{group} ]\d{{2,3}}){{0,9}}[{group} ]\d{{3}})"
        rf"([{mark}]\d*)?([eE][+-]?\d{{1,2}})?"
    )
    for mark, group in (".,", ",.")
}


def number_readings(text: str) -> dict[str, int | float]:
    """Return the value under each decimal mark that fits, or raise ValueError."""
    text = text.strip().translate(_NORMALIZED)
    readings: dict[str, int | float] = {}
    for mark, pattern in _PATTERNS.items():
        if pattern.fullmatch(text):
            group = "," if mark == "." else "."
            number = Decimal(text.replace(" ", "").replace(group, "").replace(mark, "."))
            if "E+" in text and int(number.as_tuple().exponent) > 0:
                raise ValueError("may have been rounded by a spreadsheet; save it with all digits")
            readings[mark] = int(number) if number == int(number) else float(number)
    if not readings:
        raise ValueError("is not a number")
    return readings
