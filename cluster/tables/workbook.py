"""Reads the stored values of an `.xlsx` workbook, not the text that a spreadsheet displays."""

from __future__ import annotations

import re
import warnings
import zlib
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing
from datetime import date, datetime, time, timedelta
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple
from zipfile import BadZipFile, ZipFile

from cluster.tables.errors import InputError, answers_for, undecided
from cluster.tables.fields import Field
from cluster.tables.headers import HEADER_LINES_MAX, Candidate, Header, find_header
from cluster.tables.layout import Layout

_DIGITS_MAX = 15  # a spreadsheet rounds longer numbers
_CORRUPT = (BadZipFile, zlib.error, LookupError, SyntaxError, TypeError, ValueError)
_ESCAPE = re.compile("_x[0-9A-F]{4}_")  # of a control character, which openpyxl does not decode
_Rows = Iterator[tuple[int, list[Any]]]  # each with its number


class Unusable(NamedTuple):
    """A cell without an exact value. It is an error only in a column that is imported."""

    cause: str


def is_workbook(path: Path) -> bool:
    """Whether a file starts like a ZIP archive, whatever its name."""
    with path.open("rb") as file:
        return file.read(4) == b"PK\x03\x04"


def read_sheet(
    path: Path, fields: Mapping[str, Field], layout: Layout, stack: ExitStack
) -> tuple[Header, _Rows]:
    """Return the header, and the rows below it with one cell for each of its columns."""
    rows = _filled_rows(path, layout.sheet, stack)
    line, names = 1, layout.names
    if not names:
        head = (Candidate(n, [*map(str, row)]) for n, row in islice(rows, HEADER_LINES_MAX))
        line, names, _ = find_header(fields, head)
    padded = ((n, row + [""] * (len(names) - len(row))) for n, row in rows)
    return Header(fields, names, line), (each for each in padded if [*map(str, each[1])] != names)


def require_values(line: int, header: Header, cells: list[Any], *, in_all_columns: bool) -> None:
    """Reject a row with a value outside the named columns, or an unusable cell that is read."""
    if any(cell != "" for cell in cells[header.named :]):
        raise InputError("a value is in a column without a name", line=line)
    for index in range(header.named) if in_all_columns else dict(header.read):
        if isinstance(cell := cells[index], Unusable):
            raise InputError(f"{header.names[index]}: {cell.cause}", line=line)


def _filled_rows(path: Path, sheet: str | None, stack: ExitStack) -> _Rows:
    """Dates and durations become text. `sheet` may be None if only one sheet has cells."""
    warnings.filterwarnings("ignore", module="openpyxl")  # about styles that it would not save
    try:
        book = _open(path, stack, data_only=False)
        title = _select_sheet(book, sheet)
        no_results = (None, 0) if _awaits_calculation(path) else (None,)
        _reject_lost_text(path)
        # openpyxl returns either formulas or their results. Most sheets need no second pass.
        results: Iterator[tuple[int, Any]] | None = None
        for number, row in _rows(book[title]):
            cells = row
            if any(cell.data_type == "f" for cell in row):
                results = results or _rows(_open(path, stack, data_only=True)[title])
                cells = next(each for index, each in results if index == number)
            values = [_value(*pair, no_results) for pair in zip(row, cells, strict=True)]
            if any(value != "" for value in values):
                yield number, values
    except _CORRUPT as error:
        cause = f"is not a valid .xlsx workbook ({error!s:.100}); save it as .xlsx or CSV"
        raise InputError(cause) from None


def _open(path: Path, stack: ExitStack, *, data_only: bool) -> Any:
    import openpyxl  # noqa: PLC0415 -- slow to import, and most files are not workbooks

    file = stack.enter_context(path.open("rb"))  # given a path, openpyxl checks its suffix
    book = openpyxl.load_workbook(file, read_only=True, data_only=data_only, keep_links=False)
    return stack.enter_context(closing(book))


def _rows(sheet: Any) -> Iterator[tuple[int, Any]]:
    sheet.reset_dimensions()  # some programs declare fewer rows than they write
    return enumerate(sheet.iter_rows(), 1)


def _select_sheet(book: Any, chosen: str | None) -> str:
    titles: list[str] = [
        sheet.title
        for sheet in book.worksheets
        if any(cell.value is not None for _, row in _rows(sheet) for cell in row)
    ]
    if not titles:
        raise InputError("the workbook is empty")
    if chosen in titles or (chosen is None and len(titles) == 1):
        return chosen or titles[0]
    cause = "has several sheets" if chosen is None else f"has no rows in a sheet {chosen!r}"
    raise undecided(cause, answers_for("--sheet", titles))


def _awaits_calculation(path: Path) -> bool:
    """Libraries such as XlsxWriter store 0 for a formula, and leave the rest to a spreadsheet.

    openpyxl's `fullCalcOnLoad` is no help, because it is also true if the file lacks the flag.
    """
    with ZipFile(path) as archive, archive.open("xl/workbook.xml") as part:
        return re.search(rb'fullCalcOnLoad="(1|true)"', part.read(2**20)) is not None


def _reject_lost_text(path: Path) -> None:
    """The library deletes `x005F_` from every text, although it is an escape only in some."""
    with ZipFile(path) as archive:
        parts = (name for name in archive.namelist() if "sharedstrings" in name.lower())
        if any(b"x005F_" in archive.read(name) for name in parts):
            raise InputError("has a text such as 'x005F_' that cannot be read; save it as CSV")


def _value(source: Any, cell: Any, no_results: tuple[int | None, ...]) -> Any:
    """The value of `cell`, which is the stored result if `source` is a formula."""
    value = cell.value
    if cell.data_type == "e":
        return Unusable(f"has the error {value}")
    if value in no_results and source.data_type == "f" and cell.data_type != "str":
        return Unusable("has a formula without a stored value; save the file in a spreadsheet")
    if isinstance(value, int | float) and abs(value) >= 10**_DIGITS_MAX:
        return Unusable("has a long number that the spreadsheet may have rounded; enter it as text")
    if isinstance(value, str) and _ESCAPE.search(value):
        return Unusable(f"{value!r:.60} may contain a control character; save the sheet as CSV")
    if isinstance(value, float) and value.is_integer():
        return int(value)
    if isinstance(value, date | time | timedelta):
        return _time_text(value, cell.number_format)
    return "" if value is None else value


def _time_text(value: date | time | timedelta, number_format: str) -> str:
    """A midnight is a date, unless the cell's format has hours."""
    if isinstance(value, timedelta):
        minutes, ms = divmod(abs(value) // timedelta(milliseconds=1), 60_000)
        sign = "-" if value < timedelta() else ""
        return f"{sign}{minutes // 60}:{minutes % 60:02}:{ms / 1_000:06.3f}"
    if isinstance(value, datetime) and value.time() == time() and "h" not in number_format.lower():
        return value.date().isoformat()
    return value.isoformat()
