"""Describes a file's columns from its first rows."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice

from cluster.commands.transfer.reshaping.layouts import is_time
from cluster.tables.errors import InputError, MissingColumnError
from cluster.tables.fields import NAMES_SHOWN_MAX, Field
from cluster.tables.headers import NUMBER
from cluster.tables.records import Record, Records

SAMPLED_ROWS = 200
VALUES_SHOWN = 3
_ANSWERS = {
    "member": ("--member-column COLUMN", "--member NAME", "--columns members"),
    "score": ("--score-column COLUMN", "--count-rows", "--columns members", "--columns dates"),
    "at": ("--at-column COLUMN", "--columns dates"),
}


def fields_among(names: Sequence[str], fields: Mapping[str, Field]) -> dict[str, Field]:
    """The fields that a header has, and one field `~NAME` for each of its first columns."""
    columns = {f"~{name}": Field((name,), is_hint=True) for name in names[:NAMES_SHOWN_MAX] if name}
    return columns | {name: field for name, field in fields.items() if field.matches(names)}


def first_records(records: Records) -> list[Record]:
    """The first records, up to any error."""
    sample: list[Record] = []
    with suppress(InputError):
        sample.extend(islice(records, SAMPLED_ROWS))
    return sample


def first_values(names: Sequence[str], sample: Sequence[Record]) -> Iterator[str]:
    """Yield what each column starts with. The records have the fields of `fields_among`."""
    for name in filter(None, names[:NAMES_SHOWN_MAX]):
        cells = (record.values.get(f"~{name}", "") for record in sample[:VALUES_SHOWN])
        if values := ", ".join(f"{cell!r:.40}" for cell in cells):
            yield f"column {name!r:.40} starts with {values}"


def may_be_row(names: Sequence[str]) -> bool:
    """Whether a line may be the first row of a file without a header."""
    return any(NUMBER.fullmatch(name) and not is_time(name) for name in names)


def missing_columns(error: MissingColumnError, fields: Mapping[str, Field]) -> Iterator[InputError]:
    """Yield the error, and a question for each missing field."""
    yield error
    for name, field in fields.items():
        if field.required and name in _ANSWERS and not field.matches(error.names):
            answers = _ANSWERS[name]
            yield InputError(f"for {name!r}, pass {' or '.join(answers)}", answers)


def unread_times(records: Records) -> str | None:
    """The header of a column that no field selects, and whose first cells are all times.

    Numbers are the last choice, because an ID of ten digits is also a Unix time.
    """
    reader = records.with_fields(records.fields)
    reader.keeps_others = True
    cells_by_header = defaultdict[str, list[str]](list)
    for record in first_records(reader):
        for header, cell in record.others:
            if cell not in ("", None):
                cells_by_header[header].append(str(cell))
    headers = [header for header, cells in cells_by_header.items() if all(map(is_time, cells))]
    return min(headers, key=lambda header: cells_by_header[header][0].isdecimal(), default=None)
