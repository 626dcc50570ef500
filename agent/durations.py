"""Durations in board definitions and settings: a whole number and a unit."""

from __future__ import annotations

import re

from agent.errors import Malformed

UNIT_MS = {"s": 1_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}
DURATION = re.compile(r"([0-9]{1,9})([smhd])")


def parse_duration(text: str, field: str) -> int:
    """The milliseconds of a duration such as `90s`, `10m`, `36h` or `8d`.

    Raises:
        Malformed: not a whole number and a unit.
    """
    match = DURATION.fullmatch(text)
    if match is None:
        raise Malformed(
            f"{field}: {text[:40]!r} is not a duration", hint="for example 90s, 10m, 36h or 8d"
        )
    return int(match[1]) * UNIT_MS[match[2]]


def duration_text(ms: int) -> str:
    """A duration of whole seconds in its greatest whole unit: 600_000 is `10m`."""
    unit = next((u for u in "dhm" if ms and ms % UNIT_MS[u] == 0), "s")
    return f"{ms // UNIT_MS[unit]}{unit}"
