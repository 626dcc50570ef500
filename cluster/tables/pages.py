"""What the fields around a saved API response's rows say about its origin and completeness."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, NamedTuple

KEY_CHARS_MAX = 1_000
_ORIGIN_FIELDS = ("as_of", "max_lag_ms", "origin", "board", "window", "group", "member")
_CURSOR = re.compile(
    r"(^|\.)(next_?(page)?_?(cursor|token|ur[il]|link|offset|\.href)?|has_?(more|next)_?(pages?)?"
    r"|continuation_?token)$",
    re.IGNORECASE,
)
_TOTAL = re.compile(
    r"(^|\.)total_?(count|results|items|rows|records|entries|elements|size)?$", re.IGNORECASE
)
_PAGINATION = re.compile(r"(^|(?<=\.))_?(meta|pag)\w*\.", re.IGNORECASE)
_COUNT = re.compile(r"[0-9]{1,18}")


class Origin(NamedTuple):
    """The list that a page belongs to. It is empty unless the page is a response of Tallyring.

    `ring` is the response's `origin`, which some routes omit, as do responses saved before 0.9.0.
    """

    regions: frozenset[str] = frozenset()
    board: str = ""
    window: str = ""
    subset: str = ""
    ring: str = ""


class Pages(NamedTuple):
    """What has been read of one list.

    total: the largest number of rows that a page announces.
    cursor: the field by which every page announces another, or "" if one of them does not.
    is_ended: whether a page says that it is the last.
    saved_at: the latest time in `as_of`.
    """

    rows: int = 0
    total: int = 0
    cursor: str = ""
    is_ended: bool = False
    saved_at: str = ""

    def gap(self) -> str:
        """Why the list may have further pages, or ""."""
        if self.cursor:
            return f"{self.cursor!r:.60} announces another page"
        if self.is_ended or self.total <= self.rows:
            return ""
        return f"it has {self.rows:,} of a total of {self.total:,} rows"


def keep_field(fields: dict[str, Any], name: str, value: Any) -> None:
    """Collect a field next to a page's rows, if it has an origin, a cursor or a total."""
    if name in _ORIGIN_FIELDS:
        fields[name] = value
    else:
        nested = leaves({name: value})
        fields.update((k, leaf) for k, leaf in nested if _CURSOR.search(k) or _TOTAL.search(k))


def page_of(fields: dict[str, Any], key: str, rows: int) -> tuple[Origin, Pages]:
    """Describe a page that has `rows` under `key`. A false `has_more` overrules a cursor."""
    cursors = {name: value for name, value in fields.items() if _CURSOR.search(name)}
    is_last = any(value is False for value in cursors.values())
    cursor = next((name for name, value in cursors.items() if value and not is_last), "")
    total = 0
    for name, value in fields.items():
        parent = _PAGINATION.sub("", name).rpartition(".")[0]
        is_about_rows = not parent or _PAGINATION.sub("", key).startswith(f"{parent}.")
        if is_about_rows and _TOTAL.search(name) and _COUNT.fullmatch(str(value)):
            total = max(total, int(value))
    page = Pages(rows, total, cursor, bool(cursors) and not cursor)
    if "max_lag_ms" not in fields or not isinstance(as_of := fields.get("as_of"), dict):
        return Origin(), page
    # Responses about counters name no board or window.
    board, window = str(fields.get("board", "counters")), str(fields.get("window", "all"))
    subset = f"{fields.get('group')} {fields.get('member')}"
    origin = Origin(frozenset(as_of), board, window, subset, str(fields.get("origin") or ""))
    saved_at = max((str(time or "") for time in as_of.values()), default="")
    return origin, page._replace(saved_at=saved_at)


def add_pages(lists: dict[Origin, Pages], origin: Origin, pages: Pages) -> None:
    """Add pages to those of their list."""
    if earlier := lists.get(origin):
        pages = Pages(
            earlier.rows + pages.rows,
            max(earlier.total, pages.total),
            pages.cursor and earlier.cursor,
            earlier.is_ended or pages.is_ended,
            max(earlier.saved_at, pages.saved_at),
        )
    lists[origin] = pages


def leaves(value: dict[str, Any], path: str = "") -> Iterator[tuple[str, Any]]:
    """Yield the dotted name and value of each nested field that is not an object."""
    for name, child in value.items():
        if isinstance(child, dict):
            yield from leaves(child, f"{path}{name}."[:KEY_CHARS_MAX])
        else:
            yield path + name, child
