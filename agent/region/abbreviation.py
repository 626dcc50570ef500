"""Counts abbreviated for display."""

_UNITS = ((10**12, "T"), (10**9, "B"), (10**6, "M"), (10**3, "K"))


def rounded(number: int) -> str:
    """Abbreviate a count: 999, 1.2K, 12K, 123K, 1.2M.

    Below ten units it has one decimal place, unless that is 0. The count is truncated, so that 1M
    always means at least a million.
    """
    sign, magnitude = ("-", -number) if number < 0 else ("", number)
    for unit, letter in _UNITS:
        if magnitude >= unit:
            tenths = magnitude * 10 // unit
            digit = tenths % 10 if tenths < 100 else 0
            return f"{sign}{tenths // 10}{f'.{digit}' if digit else ''}{letter}"
    return f"{sign}{magnitude}"
