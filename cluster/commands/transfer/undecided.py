"""Reports every option that an import's files need in one message, with one complete command.

One undecided option hides the next: dates cannot be checked until their column is known. So after
a rejection, the import is tried again as a dry run with the suggested options, until it raises no
new question. The suggestions are guesses, so nothing is written with them.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterable, Mapping
from datetime import datetime
from typing import Any

import click
from click.core import ParameterSource

from cluster.commands.terminal import CommandError, plural, safe, typed
from cluster.commands.transfer.redis_access import masked
from cluster.tables.errors import InputError

ERRORS_SHOWN_MAX = 20
Values = Mapping[str, Any]  # of the command's parameters, by name


class SourceError(CommandError):
    """The problems of an import's sources. `undecided` has the first for each suggested option."""

    def __init__(self, outcome: str, problems: Problems) -> None:
        detail = f"{plural(problems.count, 'problem')} in the source; {outcome}"
        lines = [detail, *map(safe, problems.shown)]
        if problems.count > len(problems.shown):
            lines.append(f"and {problems.count - len(problems.shown):,} more")
        document = {"detail": detail, "count": problems.count, "errors": problems.shown}
        super().__init__("\n  ".join(lines), document=document)
        self.outcome = outcome
        self.codes = problems.codes
        self.undecided = [*problems.undecided.values()]


class Problems:
    """Counts problems, and remembers only the first ones. `codes` are those of the agent."""

    def __init__(self) -> None:
        self.count = 0
        self.shown: list[str] = []
        self.codes: set[str] = set()
        self.undecided: dict[tuple[str, ...], InputError] = {}

    def add(self, problem: InputError) -> None:
        """Include a problem."""
        self.count += 1
        if len(self.shown) < ERRORS_SHOWN_MAX:
            self.shown.append(str(problem))
        if problem.suggested:
            self.undecided.setdefault(tuple(problem.suggested), problem)


class UndecidedOptionsError(CommandError):
    """An import needs more options. `command` has the likeliest values."""

    def __init__(self, causes: list[str], others: list[str], command: str, outcome: str) -> None:
        detail = f"{plural(len(causes), 'open question')} about the source; {outcome}"
        lines = [detail, *causes]
        hint = "this command has the likeliest answers; check them before you run it:"
        if others:
            lines += ["Also:", *others]
        errors = [*causes, *others]
        document = {"detail": detail, "count": len(errors), "errors": errors, "hint": hint}
        super().__init__("\n  ".join(map(safe, lines)), hint, document | {"command": command})
        self.command = command

    def show(self, _file: Any = None) -> None:
        """The command is not wrapped, so that it can be copied."""
        super().show()
        click.echo(f"  {safe(self.command)}", err=True)


def with_all_questions(
    error: SourceError, dry_run: Callable[[Values, list[InputError]], object]
) -> CommandError:
    """Extend a rejection with the questions that its own would hide.

    Args:
        dry_run: tries the import with some more options. It adds its doubts to the list.
    """
    assumed: dict[str, Any] = {}
    causes: list[str] = []
    failure: CommandError | click.UsageError | None = error
    doubts: list[InputError] = []
    while True:
        questions = failure.undecided if isinstance(failure, SourceError) else []
        # The answer to one doubt changes the rows on which the next is based.
        answered = _answer(questions, assumed) or _answer(doubts, assumed, limit=1)
        if not answered:
            break
        causes += answered
        failure, doubts = None, []
        try:
            dry_run(assumed, doubts)
        except (CommandError, click.UsageError) as later:
            failure = later
    if not assumed:
        return error
    others = [*map(str, doubts), *_lines_of(failure)]
    return UndecidedOptionsError(causes, others, running_command(assumed), error.outcome)


def _answer(
    questions: Iterable[InputError], assumed: dict[str, Any], limit: int | None = None
) -> list[str]:
    """Add suggestions to `assumed`, if they change no given option. Returns their messages."""
    context = _command_context()
    options = {flag: option for option in context.command.params for flag in option.opts}
    answered: list[str] = []
    for question in questions:
        pairs = [(options.get(flag), value) for flag, value in question.suggested.items()]
        values = {
            option.name: option.type_cast_value(context, (value,) if option.multiple else value)
            for option, value in pairs
            if option and option.name and option.name not in assumed
            if not _is_typed(context, option)
        }
        if values and len(values) == len(pairs) and len(answered) != limit:
            assumed |= values
            answered.append(str(question))
    return answered


def _lines_of(failure: CommandError | click.UsageError | None) -> list[str]:
    if failure is None:
        return []
    if not isinstance(failure, CommandError):
        return [failure.message]
    lines = failure.message.split("\n  ")
    if isinstance(failure, SourceError):
        return lines[1:]
    return [*(lines[1:] or lines), *filter(None, [failure.hint])]


def running_command(changed: Values, first_source: str | None = None) -> str:
    """The command line with some other values, and without credentials."""
    context = _command_context()
    given = {**context.params, **changed}
    words = ["board", "import", given["board"]] if "board" in given else ["counters", "import"]
    words += map(masked, filter(None, (first_source, *given["source"])))
    for option in context.command.params:
        name = option.name or ""
        if name in ("board", "source", "token", "as_json"):
            continue
        if name in changed or _is_typed(context, option):
            value = "CA_FILE" if name == "tls" else given[name]
            for each in value if isinstance(value, tuple) else [value]:
                words += _words(option, each)
    return shlex.join([typed("tallyring"), *words])


def _words(option: click.Parameter, value: object) -> list[str]:
    if isinstance(value, bool):
        return (option.opts if value else option.secondary_opts)[:1]
    text = f"{value:%H:%M}" if isinstance(value, datetime) else masked(str(value))
    return [option.opts[0], text]


def _command_context() -> click.Context:
    """That of the command that the user typed. `counters import` invokes `board import`."""
    context = click.get_current_context()
    is_invoked = context.parent is not None and context.parent.command.name == "import"
    return context.parent if is_invoked and context.parent else context


def _is_typed(context: click.Context, option: click.Parameter) -> bool:
    return context.get_parameter_source(option.name or "") is ParameterSource.COMMANDLINE
