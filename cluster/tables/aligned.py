"""Reads the tables that database shells print, and those of Markdown.

       date    | member | score
    -----------+--------+-------
    2026-03-01 | ann    |     5
    (1 row)

Cells are padded with spaces and never quoted. A rule below the header identifies the format.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

from cluster.tables.errors import LayoutError

BAR = "|"
_BARS = re.compile("[|│]")
_JUNCTIONS = re.compile("[|+┼╪]")
_RULE = re.compile(r"(?=.*[-─═]{3})[-+|:\s\u2500-\u257f]*", re.DOTALL)
_FOOTER = re.compile(r"\((?P<psql>\d+) \w+\)|(?P<mysql>\d+) rows? in set.*")
_TIMING = re.compile(r"Time: [\d.,]+ ms.*")


class Frame(NamedTuple):
    """A table's header: its index among the file's lines, its text and its column names."""

    line_index: int
    text: str
    names: list[str]

    def rows(self, lines: Iterable[str]) -> Iterator[tuple[int, list[str]]]:
        """Yield the number and the cells of each line that follows the header.

        Raises LayoutError if a row does not fit the header, or the footer counts other rows.
        """
        count = 0
        for number, line in enumerate(lines, self.line_index + 2):
            text = line.rstrip("\r\n")
            if not text.strip() or _RULE.fullmatch(text) or _TIMING.fullmatch(text):
                continue
            if (announced := announced_rows(text)) is not None:
                is_countable = len(self.names) > 1  # in a single column, NULL is an empty line
                if count != announced and is_countable:
                    cause = f"the table has {count:,} lines, but its footer says {announced:,}"
                    raise LayoutError(f"{cause}; save it as CSV, such as with psql --csv", number)
                count = 0
            elif (cells := self._cells(text, number)) != self.names:
                count += 1
                yield number, cells

    def _cells(self, text: str, number: int) -> list[str]:
        bars = _bars_in(text)
        expected = _bars_in(self.text)
        if len(bars) != len(expected):  # a value may contain a bar
            if not set(bars).issuperset(expected):
                cause = f"expected {len(self.names)} columns like the header's"
                raise LayoutError(f"{cause}; remove the line if it is not a row", number)
            bars = expected
        return _split(text, bars, has_border=_has_border(self.text))


def find_frames(head: Sequence[str]) -> Iterator[Frame]:
    """Yield the lines that have a rule with the same number of columns below them."""
    for index, (line, below) in enumerate(pairwise(head)):
        text = line.rstrip("\r\n")
        if not text.strip() or _RULE.fullmatch(text) or not _RULE.fullmatch(below):
            continue
        names = _split(text, _bars_in(text), has_border=_has_border(text))
        junctions = len(_JUNCTIONS.findall(below.strip()[1:-1]))
        is_padded = len(names) > 1 or text.startswith(" ") or _has_border(text)  # unlike a title
        if len(names) == junctions + 1 and is_padded:
            yield Frame(index, text, names)


def announced_rows(text: str) -> int | None:
    """The count in a footer such as `(3 rows)`; None for other lines."""
    footer = _FOOTER.fullmatch(text.rstrip())
    return int(footer["psql"] or footer["mysql"]) if footer else None


def _bars_in(text: str) -> list[int]:
    return [bar.start() for bar in _BARS.finditer(text)]


def _has_border(header: str) -> bool:
    text = header.strip()
    return len(text) > 1 and bool(_BARS.match(text[0]) and _BARS.match(text[-1]))


def _split(text: str, bars: Sequence[int], *, has_border: bool) -> list[str]:
    edges = bars if has_border else [-1, *bars, len(text)]
    return [text[start + 1 : end].strip() for start, end in pairwise(edges)]
