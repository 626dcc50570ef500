"""The columns that an importer reads, and how they are matched to a file's headers."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

NAMES_SHOWN_MAX = 20


class Field(NamedTuple):
    """A column to read: its accepted headers by preference, and the option that renames it.

    In a CSV file, the spellings in `nulls` are empty cells. In JSON, `""` is a value if
    the field `keeps_empty`. A field that `is_hint` only informs checks: its column never causes
    an error, and remains `unread`. If the only field `may_be_bare`, a plain list has its values.
    """

    headers: tuple[str, ...]
    required: bool = True
    option: str = ""
    nulls: tuple[str, ...] = ()
    keeps_empty: bool = False
    is_number: bool = False
    is_hint: bool = False
    may_be_bare: bool = False

    def matches(self, header: Sequence[str]) -> list[int]:
        """The indexes of the cells that have the field's most preferred name."""
        for name in map(normalized, self.headers):
            if indexes := [index for index, cell in enumerate(header) if normalized(cell) == name]:
                return indexes
        return []


def missing_fields(fields: Mapping[str, Field], names: Sequence[str]) -> list[Field]:
    """The required fields that have no column among `names`."""
    return [field for field in fields.values() if field.required and not field.matches(names)]


def not_among(fields: Mapping[str, Field], names: Sequence[str]) -> str:
    """The end of the error for a file that has only the columns `names`."""
    missing = missing_fields(fields, names)
    wanted = " or ".join(repr(field.headers[0]) for field in missing)
    listed = ", ".join(repr(name[:40]) for name in names[:NAMES_SHOWN_MAX]) or "empty lines"
    options = [field.option for field in missing if field.option]
    pronoun = "one" if len(options) == 1 else "them"
    remedy = f"; select {pronoun} with {' and '.join(options)}" if options else ""
    return f"{wanted} among {listed}{remedy}"


def normalized(header: str) -> str:
    """The form in which headers are compared."""
    header = header.lstrip("\ufeff").strip().casefold()
    if header.startswith("groups."):  # a-b and a_b are different groupings
        return header
    return re.sub(r"[\s_-]+", "_", header)
