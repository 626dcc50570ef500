"""What the fields around a saved API response's rows say about its origin and completeness."""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import islice
from typing import Any, NamedTuple

ORIGIN_FIELDS = ("as_of", "max_lag_ms", "origin", "board", "window", "group", "member")
_CURSOR = re.compile(
    r"(^|\.)(next_?(page)?_?(cursor|token|ur[il]|link|offset|\.href)?|has_?(more|next)_?(pages?)?"
    r"|continuation_?token)$",
    re.IGNORECASE,
)
_TOTAL = re.compile(
    r"(_?(meta|pag)\w*\.)*total_?(count|results|items|rows|records|entries|elements|size)?",
    re.IGNORECASE,
)
_COUNT = re.compile(r"[0-9]{1,18}")
_SUMS_MAX = 100  # columns
_Row = tuple[int, dict[str, Any]]  # with its line


class Origin(NamedTuple):
    """The list that a page belongs to. It is empty unless the page is a response of Tallyring.

    `ring` is the response's `origin`, which some routes omit, as do responses saved before 0.9.0.
    """

    regions: frozenset[str] = frozenset()
    board: str = ""
    window: str = ""
    subset: str = ""
    ring: str = ""


@dataclass(slots=True)
class Pages:
    """What has been read of one list.

    total: the largest number of rows that a page announces.
    sums: of the numbers in each column, because a `total` may be one of them instead.
    cursor: the field by which every page announces another, or "" if one of them does not.
    is_ended: whether a page says that it is the last.
    saved_at: the latest time in `as_of`.
    """

    rows: int = 0
    total: int = 0
    sums: Counter[str] = field(default_factory=Counter)
    cursor: str = ""
    is_ended: bool = False
    saved_at: str = ""

    def __add__(self, other: Pages) -> Pages:
        """The pages of both."""
        sums = self.sums.copy()
        sums.update(other.sums)
        return Pages(
            self.rows + other.rows,
            max(self.total, other.total),
            Counter(dict(islice(sums.items(), _SUMS_MAX))),
            other.cursor and self.cursor,
            self.is_ended or other.is_ended,
            max(self.saved_at, other.saved_at),
        )

    def gap(self) -> str:
        """Why the list has further pages, or ""."""
        if self.cursor:
            return f"{self.cursor!r:.60} announces another page"
        if self.is_ended or self.total <= self.rows or _is_sum(self.total, self.sums):
            return ""
        return f"it has {self.rows:,} of a total of {self.total:,} rows"


class Page:
    """Collects the rows and other `fields` of one response, which may come in any order."""

    def __init__(self, fields: dict[str, Any]) -> None:
        self.fields = fields
        self._rows = self._total = 0
        self._sums = Counter[str]()

    def counted(self, rows: Iterable[_Row]) -> Iterator[_Row]:
        """Yield the rows, while counting them and adding up their numbers."""
        for line, row in rows:
            self._rows += 1
            self._add_numbers(row)
            yield line, row

    def _add_numbers(self, row: dict[str, Any]) -> None:
        for name, value in row.items():
            is_number = type(value) in (int, float) and abs(value) < 2**63
            is_digits = isinstance(value, str) and _COUNT.fullmatch(value)
            if (is_number or is_digits) and (name in self._sums or len(self._sums) < _SUMS_MAX):
                self._sums[name] += int(value) if is_digits else value

    def add_field(self, path: str, name: str, value: Any) -> None:
        """Keep a cursor or total. The dotted `name` starts with `path`, which leads to the rows."""
        if _CURSOR.search(name):
            self.fields[name] = value
        elif _TOTAL.fullmatch(name.removeprefix(path)) and _COUNT.fullmatch(str(value)):
            self._total = max(self._total, int(value))

    def origin(self) -> Origin:
        """Read ORIGIN_FIELDS. Responses about counters name no board or window."""
        fields = self.fields
        if "max_lag_ms" not in fields or not isinstance(fields.get("as_of"), dict):
            return Origin()
        board, window = str(fields.get("board", "counters")), str(fields.get("window", "all"))
        subset = f"{fields.get('group')} {fields.get('member')}"
        ring = str(fields.get("origin") or "")
        return Origin(frozenset(fields["as_of"]), board, window, subset, ring)

    def summary(self) -> Pages:
        """A false `has_more` overrules a cursor, and an empty cursor overrules a total."""
        cursors = {name: value for name, value in self.fields.items() if _CURSOR.search(name)}
        is_last = any(value is False for value in cursors.values())
        cursor = next((name for name, value in cursors.items() if value and not is_last), "")
        total = 0 if _is_sum(self._total, self._sums) else self._total
        times = self.fields["as_of"].values() if self.origin().regions else ()
        saved_at = max((str(time or "") for time in times), default="")
        return Pages(self._rows, total, self._sums, cursor, bool(cursors) and not cursor, saved_at)


def add_pages(lists: dict[Origin, Pages], origin: Origin, pages: Pages) -> None:
    """Add pages to those of their list."""
    lists[origin] = lists[origin] + pages if origin in lists else pages


def _is_sum(total: int, sums: Counter[str]) -> bool:
    return any(math.isclose(total, each) for each in sums.values())
