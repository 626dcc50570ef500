"""The errors of reading a file, and the options that would resolve them."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Sequence


class InputError(Exception):
    """Input is unusable. The message names the source and, if known, the line and column.

    If options can settle the matter, `answers` has one for each reading, such as
    `--date-order dmy`. None of them is preferred.
    """

    def __init__(self, message: str, answers: Sequence[str] = ()) -> None:
        super().__init__(message)
        self.answers = tuple(answers)


class MissingColumnError(InputError):
    """A required column is missing. `names` are those of the likeliest header, at `place`."""

    def __init__(self, message: str, place: str, names: Sequence[str]) -> None:
        super().__init__(message)
        self.place = place
        self.names = names


class UndecidedError(ValueError):
    """One value cannot be read without an option. `answers` is as in `InputError`."""

    def __init__(self, cause: str, answers: Sequence[str]) -> None:
        super().__init__(cause)
        self.answers = answers


class LayoutError(Exception):
    """The rows of a file cannot be found, or there are several plausible sets of them.

    `line` is 0 for the whole file. `names` are a row's columns, if a required one is missing.
    """

    def __init__(
        self, cause: str, line: int = 0, names: Sequence[str] = (), answers: Sequence[str] = ()
    ) -> None:
        super().__init__(cause)
        self.line = line
        self.names = names
        self.answers = answers


def answers_for(option: str, values: Iterable[str]) -> tuple[str, ...]:
    """The option with each value, quoted for a shell and without control characters."""
    quoted = (shlex.quote(value) if value.isprintable() else repr(value) for value in values)
    return tuple(f"{option} {value}" for value in quoted)
