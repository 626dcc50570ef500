"""Contests that are one occurrence of a repeating season, on a board that limits `add`."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

from cluster.expected_windows import Window
from tests.chaos.finals_judge import Contest

NAME = "season:cup"
EVERY_S, DURATION_S = 3, 2
EARLIER = 2  # occurrences before the contest's
CLOCK_CHANGE_MS = 3 * 3_600_000  # ties are resolved as if an occurrence could be this much longer


def occurrence(start_ms: int) -> Window:
    """The occurrence that starts at a time."""
    duration_ms = DURATION_S * 1000
    end_ms, span_ms = start_ms + duration_ms, duration_ms + CLOCK_CHANGE_MS
    return Window(f"{NAME}:{_text(start_ms)[:19]}", NAME, start_ms, end_ms, span_ms, None, end_ms)


def repeating(contest: Contest, definition: dict[str, Any], add_max: int) -> dict[str, Any]:
    """Turn the definition of a single season into that of the contest's series, if it has one."""
    if contest.window.name != NAME:
        return definition
    start = _text(contest.window.start_ms - EARLIER * EVERY_S * 1000)
    # An endless series would keep closing windows, and the ring would never be quiet.
    end = _text(contest.window.end_ms + EVERY_S * 1000)
    schedule = {"start": start, "end": end, "every": f"{EVERY_S}s", "duration": f"{DURATION_S}s"}
    window = definition["windows"][0] | {"name": NAME, **schedule}
    limits = {"add": {"max": add_max}} if contest.spec.rule == "sum" else {}
    return definition | {"windows": [window], **limits}


def decoys(contest: Contest, add_max: int) -> list[dict[str, Any]]:
    """Entries that must not count in the occurrence; the judge fails standings with them."""
    if contest.window.name != NAME:
        return []
    window, field = contest.window, contest.spec.number_field
    times = {"before": window.start_ms - 1, "gap": window.end_ms}
    times["next"] = window.start_ms + EVERY_S * 1000
    entries = [{"member": member, field: 1, "at": at_ms} for member, at_ms in times.items()]
    if contest.spec.rule == "sum":
        entries.append({"member": "impossible", "add": add_max + 1, "at": window.start_ms})
    return entries


def _text(ms: int) -> str:
    return datetime.fromtimestamp(ms / 1000, UTC).isoformat(timespec="milliseconds")
