"""What the files and the Redis keys of an import have in common."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field

from agent.errors import Refused
from cluster.commands.transfer.spool import Row
from cluster.tables.errors import InputError
from cluster.tables.records import Records


@dataclass
class Source(ABC):
    """Rows to import. `name` identifies the source in messages and contains no password.

    `is_renamed` is whether a prefix changes the members. `file` is None for Redis. `size` is the
    number of rows, or 0 while it is unknown. `warnings` says what was left out, and `skipped`
    counts the rows without a score, once all rows are read. `left_out` counts the rows that
    reshaping removed, by reason.
    """

    name: str
    is_renamed: bool
    file: Records | None = None
    size: int = 0
    warnings: list[str] = field(default_factory=list)
    skipped: int = 0
    left_out: Counter[str] = field(default_factory=Counter)

    @property
    def time_column(self) -> str | None:
        """The header of the source's times, even if no option selects them."""
        return None

    @abstractmethod
    def rows(self) -> Iterator[Row | InputError]:
        """Yield each row or its error. Raises InputError if reading cannot continue."""


def describe(error: Refused) -> str:
    """The error with its hint."""
    return f"{error.detail}; {error.hint}" if error.hint else error.detail
