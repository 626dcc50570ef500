"""What the fields around a saved API response's rows say about its origin and completeness."""

from __future__ import annotations

import re
from typing import Any, NamedTuple

ORIGIN_FIELDS = ("as_of", "max_lag_ms", "board", "window", "group", "member")
CURSOR = re.compile(
    r"(^|\.)(next_?(page)?_?(cursor|token|ur[il]|link|offset|\.href)?|has_?(more|next)_?(pages?)?"
    r"|continuation_?token)$",
    re.IGNORECASE,
)


class Origin(NamedTuple):
    """The list that a page belongs to. It is empty unless the page is a response of Tallyring."""

    regions: frozenset[str] = frozenset()
    board: str = ""
    window: str = ""
    subset: str = ""


def origin_of(page: dict[str, Any]) -> Origin:
    """Read ORIGIN_FIELDS. Responses about counters name no board or window."""
    if "max_lag_ms" not in page or not isinstance(page.get("as_of"), dict):
        return Origin()
    board, window = str(page.get("board", "counters")), str(page.get("window", "all"))
    subset = f"{page.get('group')} {page.get('member')}"
    return Origin(frozenset(page["as_of"]), board, window, subset)


def cursor_of(page: dict[str, Any]) -> str:
    """The field that announces another page, or "". A false `has_more` overrules a cursor."""
    cursors = {name: value for name, value in page.items() if CURSOR.search(name)}
    is_last = any(value is False for value in cursors.values())
    return next((name for name, value in cursors.items() if value and not is_last), "")
