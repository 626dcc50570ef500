"""Finds the header and the delimiter of a CSV file, and streams its rows."""

from __future__ import annotations

import csv
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import chain, dropwhile, islice, pairwise, product

from cluster.tables.errors import InputError, MissingColumnError, undecided
from cluster.tables.fields import Field
from cluster.tables.headers import COLUMNS_MAX, NUMBER, Candidate, Header, find_header
from cluster.tables.layout import Layout
from cluster.tables.lines import LINE_CHARS_MAX, ROW_CHARS_MAX, Lines
from cluster.tables.quotes import QUOTES, check_quotes
from cluster.tables.widths import RowWidths

_DELIMITERS = ",;\t|"
_SPACES = " "  # one or more; the delimiter only if no other fits
_SEPARATOR = re.compile(f"[{_DELIMITERS}]")
_PADDING = re.compile(r"^ +|(?<! ) +(?=[\r\n]*\Z)")
_RULE = re.compile(r"[-+|:\s\u2500-\u257f]*+")
_DASHES = re.compile("[-─═]{3}")
_FOOTER = re.compile(r"\(\d+ \w+\)")  # of `psql -A`
_GRAND_TOTAL = "Grand total"  # Google Analytics appends this cell to its row of totals
_PROFILE_EXPORT_HEADER = "member,name,data\r\n"  # common by itself, so it also needs the BOM


class CsvRows:
    """The line number and cells of each row below `header`. `head` has the file's first lines."""

    def __init__(
        self, lines: Lines, head: list[str], fields: Mapping[str, Field], layout: Layout
    ) -> None:
        csv.field_size_limit(max(csv.field_size_limit(), LINE_CHARS_MAX))
        _reject_printed_table(head)
        self._lines, self._fields, self._layout = lines, fields, layout
        self._quote = None if layout.quotes == "literal" else '"'
        if names := layout.names or self._bare_names(head):
            line, self.delimiter = 1, self._delimiter_for(len(names), head)
            samples = [text for text in head if text.strip()] if len(names) > 1 else [""]
        else:
            line, _, self.delimiter = self._find_header(head)
            samples = [head[line - 1]]
        self._skips_spaces = all(f"{self.delimiter} " in text for text in samples)
        self._skips_spaces |= self.delimiter == _SPACES
        # A list of one column may come from jq, which quotes every line.
        self._expects_quotes = len(layout.names) == 1 or (not names and '"' in samples[0])
        names = names or next(self._parse(head[line - 1 :], line))[2]
        self.header = Header(fields, names, line)
        self.header.is_export |= lines.has_bom and head[0] == _PROFILE_EXPORT_HEADER
        numbers = (names[index] for index, field in self.header.read if field.is_number)
        if not layout.names and any(map(NUMBER.fullmatch, numbers)):
            cause = "the name of the scores is a number, so this line may be a row"
            raise undecided(cause, ["--header NAMES"], line)

    def __iter__(self) -> Iterator[tuple[int, list[str]]]:
        header, layout = self.header, self._layout
        lines: Iterable[str] = islice(self._lines, header.line - 1, None)
        if len(layout.names) == 1 and layout.spaces != "keep":  # `psql -t` indents its lines
            lines = (_PADDING.sub("", text) for text in lines)
        widths = RowWidths(header, self.delimiter, layout)
        trusts_quotes = layout.quotes or (header.is_export and self.delimiter == ",")
        for line, texts, cells in self._parse(lines, header.line):
            if cells[len(header.names) :] == [_GRAND_TOTAL]:
                cells.pop()
            if not "".join(cells).strip() or cells == header.names or self._is_footer(cells):
                continue
            widths.add(line, "".join(texts), cells)
            if '"' in texts[0] and not trusts_quotes:
                check_quotes(line, texts, cells, header, self.delimiter, self._expects_quotes)
            yield line, cells
        widths.check()

    def _is_footer(self, cells: list[str]) -> bool:
        """In a single column, `(2 cats)` may be a name."""
        if len(cells) > 1 or not _FOOTER.fullmatch(cells[0].rstrip()):
            return False
        return len(self.header.names) > 1 or cells[0].endswith((" row)", " rows)"))

    def _parse(self, lines: Iterable[str], line: int) -> Iterator[tuple[int, list[str], list[str]]]:
        """Yield each row's first line number, lines and cells."""
        texts: list[str] = []
        row_chars = 0

        def bounded_lines() -> Iterator[str]:
            nonlocal row_chars
            for text in lines:
                if row_chars + len(text.rstrip("\r\n")) > ROW_CHARS_MAX:
                    raise csv.Error(f"row exceeds {ROW_CHARS_MAX:,} characters")
                row_chars += len(text)  # quoted line breaks let a row span any number of lines
                texts.append(text)
                yield text

        reader = csv.reader(
            bounded_lines(),
            delimiter=self.delimiter,
            quotechar=self._quote,
            skipinitialspace=self._skips_spaces,
            strict=True,
        )
        try:
            for cells in reader:
                if self.delimiter == _SPACES and texts[-1].rstrip("\r\n").endswith(_SPACES):
                    cells.pop()
                yield line, texts, cells
                line, texts, row_chars = line + len(texts), [], 0
        except csv.Error as error:
            answers = () if self._layout.quotes else QUOTES[:1]
            remedy = "".join(f", or pass {each} if they are part of values" for each in answers)
            cause = f"invalid CSV ({error}); check the quotes{remedy}"
            raise InputError(cause, answers, line=line) from None

    def _bare_names(self, head: list[str]) -> list[str]:
        """The column of a file that has one value per line and no header; otherwise empty."""
        field = next(iter(self._fields.values()))
        if not field.may_be_bare or any(map(_SEPARATOR.search, head)):
            return []
        name = field.headers[0]
        try:
            line, _, delimiter = self._find_header(head)
        except MissingColumnError:
            return [name]
        above = (text for text in head[: line - 1] if not text.startswith("#TYPE "))  # PowerShell
        if delimiter == _SPACES or "".join(above).strip():
            answers = f"{field.option} {name}", f"--header {name}"
            raise undecided("may be the header or a name", answers, line)
        return []

    def _delimiter_for(self, width: int, head: list[str]) -> str:
        """The delimiter that divides the most lines into `width` cells."""

        def fitting_rows(delimiter: str) -> tuple[int, int]:
            widths = [len(self._cells(head[index:], delimiter)) for index in range(len(head))]
            return widths.count(width), sum(each > 1 for each in widths)

        delimiter = max("\t;,|", key=fitting_rows)  # `ann;4,5` has a decimal comma
        first = [*dropwhile(str.isspace, head)]
        is_undivided = width > 1 and len(self._cells(first, delimiter)) == 1
        return _SPACES if is_undivided and _may_be_spaced(head) else delimiter

    def _find_header(self, head: list[str]) -> Candidate:
        indexes = range(len(head))
        spaced = ((index, _SPACES) for index in indexes if _may_be_spaced(head[index:]))
        candidates = (
            Candidate(index + 1, self._cells(head[index:], delimiter), delimiter)
            for index, delimiter in chain(product(indexes, _DELIMITERS), spaced)
        )
        return find_header(self._fields, candidates)

    def _cells(self, lines: list[str], delimiter: str) -> list[str]:
        """The cells of the first row, if it is valid."""
        rows = csv.reader(lines, delimiter=delimiter, quotechar=self._quote, skipinitialspace=True)
        with suppress(csv.Error):
            return next(rows)[:COLUMNS_MAX]
        return []


def _reject_printed_table(head: list[str]) -> None:
    """Reject the tables of database shells and Markdown, which have a rule below the header.

    Their cells are padded and never quoted, so a value's own spaces, bars and line breaks cannot
    be told from the layout. A rule below a title has no junctions, and the title is not indented.
    """
    for number, (line, below) in enumerate(pairwise(head), 1):
        if not line.strip() or _RULE.fullmatch(line) or not _RULE.fullmatch(below):
            continue
        has_columns = re.search("[|│]", line) and re.search("[|+┼╪]", below)
        is_one_column = line.startswith(" ") and not _SEPARATOR.search(line)
        if _DASHES.search(below) and (has_columns or is_one_column):
            remedy = "save it as CSV, such as with psql --csv or mysql --batch"
            raise InputError(f"is a table that was printed for display; {remedy}", line=number)


def _may_be_spaced(lines: list[str]) -> bool:
    """Whether the first line, and most of all lines, have no delimiter other than spaces."""
    is_plain = [not _SEPARATOR.search(line) for line in lines if line.strip()]
    return any(is_plain[:1]) and 2 * sum(is_plain) > len(is_plain)
