"""The interface of an import's sources."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Protocol

from agent.errors import Refused
from cluster.commands.transfer.spool import Row
from cluster.tables.errors import InputError
from cluster.tables.records import Records


class Source(Protocol):
    """Rows to import. `name` identifies the source in messages and contains no password.

    `warnings` says what was left out, and `skipped` counts the rows without a score, once all rows
    are read. `left_out` counts the rows that reshaping removed, by reason.
    `file` is None for Redis. `is_renamed` is whether a prefix changes the members.
    """

    name: str
    warnings: list[str]
    skipped: int
    left_out: Counter[str]
    file: Records | None
    is_renamed: bool

    @property
    def time_column(self) -> str | None:
        """The header of the source's times, even if they are not read."""

    def rows(self) -> Iterator[Row | InputError]:
        """Yield each row or its error. Raises InputError if reading cannot continue."""

    def progress(self) -> tuple[int, int]:
        """Return the amount read and the total, in the same unit."""


def describe(error: Refused) -> str:
    """The error with its hint."""
    return f"{error.detail}; {error.hint}" if error.hint else error.detail
