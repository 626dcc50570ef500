"""What all commands share: options, errors with a hint, progress, tables and text.

An error goes to standard error, with `--json` also as JSON to standard output, and never as a
traceback. The exit code is 0 only if a command did what it says.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import sys
import unicodedata
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import datetime, timedelta
from itertools import accumulate
from pathlib import Path
from textwrap import TextWrapper
from typing import IO, Any

import click

json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON.")
config_option = click.option(
    "--config",
    "config_file",
    required=True,
    type=click.Path(path_type=Path, dir_okay=False),
    help="Agent configuration file (TOML).",
)
dry_run_option = click.option(
    "--dry-run", is_flag=True, help="Preview the change without applying it."
)
yes_option = click.option(
    "--yes",
    is_flag=True,
    expose_value=False,  # `should_confirm` reads it
    callback=lambda context, _option, value: context.meta.update(yes=value),
    help="Do not ask for confirmation in a terminal.",
)
Progress = Callable[[str, int, int], None]  # takes the stage, the work done and the total


class CommandError(click.ClickException):
    """A command did not do what it says.

    Args:
        message: what is wrong.
        hint: what to do next; empty where there is nothing.
        document: what `--json` shows.
    """

    def __init__(
        self, message: str, hint: str = "", document: dict[str, Any] | None = None
    ) -> None:
        super().__init__(message)
        self.hint = hint
        self.document = document or {"detail": message, "hint": hint}
        context = click.get_current_context(silent=True)
        self.as_json = context is not None and bool(context.params.get("as_json"))

    def show(self, _file: IO[Any] | None = None) -> None:
        """Print the error, and the hint below it."""
        if self.as_json:
            click.echo(json.dumps({"error": self.document}))
        say(f"error: {self.message}", err=True)
        if self.hint:
            say(f"hint:  {self.hint}", err=True)


class CheckError(CommandError):
    """A command that checks something (`audit`, `ring status`) could not do so."""

    exit_code = 2

    @classmethod
    def of(cls, error: CommandError) -> CheckError:
        """The same error, with this exit code."""
        return cls(error.message, error.hint, error.document)


def reject_options_except(allowed: tuple[str, ...], form: str) -> None:
    """Raise UsageError for a typed parameter that this form of the command would ignore."""
    context = click.get_current_context()
    for parameter in context.command.params:
        source = context.get_parameter_source(parameter.name or "")
        if source == click.core.ParameterSource.COMMANDLINE and parameter.name not in allowed:
            raise click.UsageError(
                f"{parameter.get_error_hint(context)} cannot be used with {form}."
            )


@contextmanager
def file_errors() -> Iterator[None]:
    """Turn errors of configuration files and databases into a CommandError."""
    from agent.errors import ConfigError, StoreError

    try:
        yield
    except ConfigError as error:
        raise CommandError(f"{error.field}: {error.detail}", error.hint) from None
    except StoreError as error:
        raise CommandError(str(error)) from None


@contextmanager
def progress_bar() -> Iterator[Progress]:
    """A progress bar on standard error, where that is a terminal.

    An empty stage hides the bar until the next one, so that it does not overwrite a question.
    """
    if not sys.stderr.isatty():
        yield lambda _stage, _done, _total: None
        return
    from rich.console import Console
    from rich.progress import BarColumn, TextColumn, TimeRemainingColumn
    from rich.progress import Progress as Bar

    columns = (
        TextColumn("{task.description}"),
        BarColumn(),
        TextColumn("{task.percentage:>3.0f}%"),
        TimeRemainingColumn(),
    )
    with Bar(*columns, console=Console(file=sys.stderr), transient=True) as bar:
        task = bar.add_task("", total=None)

        def report(stage: str, done: int, total: int) -> None:
            bar.update(task, description=stage, completed=done, total=total or None)
            if stage:
                bar.start()
            else:
                bar.stop()

        yield report


def is_interactive(as_json: bool) -> bool:
    """Whether a person reads the output and can reply. Scripts are never asked."""
    return not as_json and all(each and each.isatty() for each in (sys.stdin, sys.stdout))


def should_confirm() -> bool:
    """Whether the running command must `confirm` a change: never with --yes or --dry-run."""
    context = click.get_current_context()
    if context.meta.get("yes") or context.params.get("dry_run"):
        return False
    return is_interactive(context.params["as_json"])


def confirm(change: str) -> None:
    """Describe a change and ask whether to apply it; CommandError unless the reply is yes."""
    say(change)
    if not click.confirm("Continue?"):
        raise CommandError("cancelled; nothing was changed")


NARROWEST, ENDLESS = 20, 100_000  # columns of a terminal, and of none
GAP = 2  # between columns
WRAPPED_MIN = 24  # a last column that is narrower stands below its row
INDENT = 4  # of what stands below a row


def terminal_width() -> int:
    """The columns of the terminal; without one no line is broken."""
    if not sys.stdout.isatty():
        return ENDLESS
    return max(NARROWEST, shutil.get_terminal_size().columns)


def say(text: str, *, err: bool = False) -> None:
    """Print sentences, which are wrapped between words on a terminal."""
    click.echo("\n".join(_wrapped(text, terminal_width())), err=err)


class Table:
    """Rows of text, each on one line of the terminal if they fit.

    Else the last column is wrapped; where there is no room for that either, the last columns stand
    below their row. Nothing is cut, and no other cell is broken.

    Args:
        columns: their names; a column whose name begins with `>` is aligned to the right. There is
            no header if all are empty.
    """

    def __init__(self, *columns: str, title: str | None = None) -> None:
        self.title = title
        self._right = [name.startswith(">") for name in columns]
        self._names = tuple(name.lstrip(">") for name in columns)
        self._rows: list[tuple[str, ...]] = []

    def add_row(self, *cells: str) -> None:
        """Add a row; only the last cell may have line breaks."""
        assert len(cells) == len(self._names)
        self._rows.append(cells)

    @property
    def width(self) -> int:
        """The columns of a terminal on which nothing is wrapped."""
        return sum(self._widths()) + GAP * (len(self._names) - 1)

    def lines(self, width: int) -> Iterator[str]:
        """The lines of the header and the rows, for a terminal of this width."""
        widths = self._widths()
        ends = [end + GAP * number for number, end in enumerate(accumulate(widths))]
        room = width - (ends[-1] - widths[-1])  # for the last column
        beside = len(widths)
        if room < min(widths[-1], WRAPPED_MIN):
            beside = max(1, sum(end <= width for end in ends))
        header = [self._names] if any(self._names) else []
        for row in header + self._rows:
            cells = list(map(_aligned, row, widths, self._right))
            if beside < len(row):
                yield (" " * GAP).join(cells[:beside]).rstrip()
                yield from self._below(row, beside, width) if row is not self._names else ()
                continue
            left = "".join(cell + " " * GAP for cell in cells[:-1])
            first, *more = _wrapped(row[-1], room)
            yield left + first if more else (left + cells[-1]).rstrip()
            yield from (" " * _cells(left) + line for line in more)

    def _below(self, row: tuple[str, ...], beside: int, width: int) -> Iterator[str]:
        """The cells of a row that there was no room for beside the others."""
        for name, cell in zip(self._names[beside:], row[beside:], strict=True):
            if cell:
                lines = _wrapped(f"{name}: {cell}" if name else cell, width - INDENT)
                yield from (" " * INDENT + line for line in lines)

    def _widths(self) -> list[int]:
        rows = [self._names, *self._rows]
        return [
            max(_cells(line) for row in rows for line in row[column].split("\n"))
            for column in range(len(self._names))
        ]


def show_table(shown: Table, *, err: bool = False) -> None:
    """Print a table, with its title as a line of its own."""
    if shown.title is not None:
        say(shown.title, err=err)
    for line in shown.lines(terminal_width()):
        click.echo(line, err=err)


def _aligned(cell: str, width: int, right: bool) -> str:
    space = " " * (width - _cells(cell))
    return space + cell if right else cell + space


def _cells(text: str) -> int:
    """How many columns of a terminal a text takes: some characters take two, some none."""
    if text.isascii():
        return len(text)
    from rich.cells import cell_len

    return cell_len(text)


def _wrapped(text: str, width: int) -> list[str]:
    """The lines of a text; those that are too long are broken between words.

    A word that is longer still, such as a path, stays whole: it can be copied.
    """
    wrapper = TextWrapper(
        width, subsequent_indent="  ", break_long_words=False, break_on_hyphens=False
    )
    return [
        part
        for line in text.split("\n")
        for part in ([line] if _cells(line) <= width else wrapper.wrap(line))
    ]


def plural(number: int, what: str) -> str:
    """A number with its noun: `1 row`, `2,000 rows`."""
    return f"{number:,} {what}" if number == 1 else f"{number:,} {what}s"


# Text that `isprintable` rejects: the joiners of Persian, Indic scripts and emoji, Mongolian's
# vowel separator, emoji that are newer than Python's Unicode tables, and the tags of flags.
_SPELLING = re.compile(r"[\u200c\u200d\u180e\U0001f000-\U0001faff\U000e0020-\U000e007f]")


def safe(text: str) -> str:
    """Escape the control, direction and invisible characters of untrusted text for a terminal."""
    return "".join(c if _is_plain(c) else c.encode("unicode_escape").decode() for c in text)


def _is_plain(character: str) -> bool:
    return (
        character.isprintable()
        or unicodedata.category(character) == "Zs"
        or _SPELLING.match(character) is not None
    )


_UNITS = {"s": "seconds", "m": "minutes", "h": "hours", "d": "days"}


def end_of(text: str, since: Callable[[], datetime]) -> str:
    """An end in time as the API takes it: a duration such as `36h` ends so long after `since`."""
    number, unit = text[:-1], _UNITS.get(text[-1:])
    if unit is not None and number.isdecimal():
        with suppress(OverflowError, ValueError):
            return (since() + timedelta(**{unit: int(number)})).isoformat()
    return text  # a time, or what the agent refuses


def lag_text(ms: int | None) -> str:
    """A lag as text."""
    if ms is None:
        return "unknown"
    return f"{ms} ms" if ms < 5_000 else f"{ms / 1000:.0f} s"


def typed(program: str) -> str:
    """How a program of this installation is called here: by its name, or by its path."""
    path, found = Path(sys.executable).with_name(program), Path(shutil.which(program) or "")
    if path in (found, found.resolve()) or not path.exists():
        return program
    return os.path.relpath(path) if path.is_relative_to(Path.cwd()) else str(path)
