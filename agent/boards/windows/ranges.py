"""Ranges: consecutive windows of one calendar series, such as `day:2026-12-01..2026-12-15`.

A range stores nothing. Like a sliding window, it is computed from its *buckets*.
"""

from __future__ import annotations

from functools import lru_cache

from agent.boards.windows.series import SPAN_MS, Series, Window
from agent.errors import Malformed

BUCKETS_MAX = 366
_SEPARATOR = ".."


def is_range(text: str | None) -> bool:
    """Whether a request's `window` names a range. A season's name may contain dots too."""
    return text is not None and _SEPARATOR in text and text.partition(":")[0] in SPAN_MS


def range_id(first: Window, last: Window) -> str:
    """The ID of the range from one window through another."""
    return first.id + _SEPARATOR + last.id.partition(":")[2]


@lru_cache(1_024)
def parse_range(series: Series, text: str, example: str) -> Window:
    """The range that a text names. Its name is its ID.

    Raises:
        Malformed: a bound is not a window of the series, or the range is reversed or too long.
    """
    prefix, bounds = f"{series.name}:", list[Window]()
    for bound in text.split(_SEPARATOR, 1):
        bound_id = prefix + bound.removeprefix(prefix)
        if (window := series.window(bound_id)) is None:
            detail = f"{bound_id[:80]!r} is not a valid {series.name}"
            raise Malformed(detail, field="window", hint=f"a range looks like {example}")
        bounds.append(window)
    first, last = bounds
    if last.start_ms < first.start_ms:
        hint = f"use {range_id(last, first)}"
        raise Malformed("the range ends before it starts", field="window", hint=hint)
    if buckets_between(series, first.start_ms, last.end_ms)[-1] != last:
        raise Malformed(
            f"a range can have at most {BUCKETS_MAX} {series.name}s",
            field="window",
            hint="use a shorter range, or a range of longer windows such as months",
        )
    return Window(range_id(first, last), range_id(first, last), first.start_ms, last.end_ms)


@lru_cache(1_024)
def buckets_between(series: Series, start_ms: int, end_ms: int) -> tuple[Window, ...]:
    """The first BUCKETS_MAX windows that overlap a half-open interval, oldest first."""
    buckets, window = list[Window](), series.at(start_ms)
    while window is not None and window.start_ms < end_ms and len(buckets) < BUCKETS_MAX:
        buckets.append(window)
        window = series.after(window)
    return tuple(buckets)
