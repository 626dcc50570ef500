"""The options that say where a file's rows and cells are."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, kw_only=True)
class Layout:
    """Decides between two plausible readings of a file's rows, which are otherwise rejected.

    quotes: `csv` or `literal`.
    uneven_rows: extra empty cells and missing last cells are not caused by an unquoted delimiter.
    json_key: the dotted key of the rows in a JSON document; `.` for the document itself.
    header: the comma-separated column names of rows that have no header.
    keys: whether the keys of a JSON object are `members`, or the `fields` of one row.
    spaces: `keep` or `trim` those around a text, or around each line if `header` has one name.
    sheet: the name of a workbook's sheet.
    incomplete: accept a partial list of pages, and a last row that may be truncated.
    """

    quotes: str | None = None
    uneven_rows: bool = False
    json_key: str | None = None
    header: str | None = None
    keys: str | None = None
    spaces: str | None = None
    sheet: str | None = None
    incomplete: bool = False

    @property
    def names(self) -> list[str]:
        """The names in `header`; empty without it."""
        return [] if self.header is None else [name.strip() for name in self.header.split(",")]
