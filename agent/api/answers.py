"""Answer types that several resources share, and counts in short form."""

from __future__ import annotations

from typing import Any, TypeVar

import msgspec
from msgspec import UNSET, UnsetType

from agent.api.consistency import AsOf, Freshness
from agent.boards.catalog import BoardWindow
from agent.crdt.total import NEVER_MS
from agent.entry import rfc3339

Answer = TypeVar("Answer", bound=msgspec.Struct)


class _Fresh(msgspec.Struct, kw_only=True):
    as_of: AsOf
    max_lag_ms: int | None


class WindowAnswer(_Fresh):
    """An answer about a window, and how fresh it is."""

    board: str
    window: str


def about(placed: BoardWindow, fresh: Freshness) -> dict[str, Any]:
    """The fields of a `WindowAnswer`."""
    return {"board": placed.board.name, "window": placed.window.id, **fresh._asdict()}


class RankedEntry(msgspec.Struct):
    """A member and its 1-based rank.

    `reached_at` is null if the time is unknown. On boards that count actors or trends, `rounded`
    abbreviates the score for display (12K).
    """

    rank: int
    member: str
    score: int
    reached_at: str | None
    data: Any = None
    rounded: str | UnsetType = UNSET


class PageAnswer(WindowAnswer):
    """A page of ranked members, best first.

    `window` is the window ID, `total` its member count, and `offset` the number of members before
    this page. Pass `next` or `previous` as `cursor` to fetch the adjacent page, even while ranks
    change. They are null at the ends of the list.
    """

    offset: int
    total: int
    entries: list[RankedEntry]
    next: str | None
    previous: str | None


def time_text(ms: int | None) -> str | None:
    """A time as answers show it; null if there is none."""
    return None if ms is None or ms == NEVER_MS else rfc3339(ms)


def answer_from(kind: type[Answer], status: object, /, **others: Any) -> Answer:
    """Make an answer from a status object: equal names, except for those in `others`."""
    same = {
        name: getattr(status, name)
        for name in kind.__struct_fields__
        if name not in others and hasattr(status, name)
    }
    given = {name: value for name, value in (same | others).items() if value is not UNSET}
    return msgspec.convert(given, kind, from_attributes=True)


_UNITS = ((10**12, "T"), (10**9, "B"), (10**6, "M"), (10**3, "K"))


def rounded(number: int) -> str:
    """Format a count in short: 999, 1.2K, 12K, 123K, 1.2M.

    Below ten units with one digit behind the point, unless that is 0. Cut, never rounded up: a post
    has a million likes when it has them.
    """
    sign, size = ("-", -number) if number < 0 else ("", number)
    for unit, letter in _UNITS:
        if size >= unit:
            tenths = size * 10 // unit
            digit = tenths % 10 if tenths < 100 else 0
            return f"{sign}{tenths // 10}{f'.{digit}' if digit else ''}{letter}"
    return f"{sign}{size}"
