"""The errors of reading a file, and the options that would resolve them."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Sequence


class InputError(Exception):
    """Input is unusable. The message names the source and, if known, the line and column.

    If options can settle the matter, `answers` has one for each reading, such as
    `--date-order dmy`. None of them is preferred. The reader of a format sets only `line`, and
    `Records` adds the `source`.
    """

    def __init__(self, message: str, answers: Sequence[str] = (), *, line: int = 0) -> None:
        super().__init__(message)
        self.answers = tuple(answers)
        self.line = line
        self.source = ""

    def __str__(self) -> str:
        place = f"{self.source}:{self.line}" if self.line else self.source
        return f"{place}: {self.args[0]}" if place else super().__str__()


class MissingColumnError(InputError):
    """A required column is missing. `names` are those of the likeliest header."""

    def __init__(self, message: str, names: Sequence[str], *, line: int = 0) -> None:
        super().__init__(message, line=line)
        self.names = names


class UndecidedError(ValueError):
    """One value cannot be read without an option. `answers` is as in `InputError`."""

    def __init__(self, cause: str, answers: Sequence[str]) -> None:
        super().__init__(cause)
        self.answers = answers


def undecided(cause: str, answers: Sequence[str], line: int = 0) -> InputError:
    """The error for a file with several readings, which ends with the option for each."""
    return InputError(f"{cause}; pass {' or '.join(answers)}", answers, line=line)


def answers_for(option: str, values: Iterable[str]) -> tuple[str, ...]:
    """The option with each value, quoted for a shell and without control characters."""
    quoted = (shlex.quote(value) if value.isprintable() else repr(value) for value in values)
    return tuple(f"{option} {value}" for value in quoted)
