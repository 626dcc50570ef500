"""Reports everything that stops an import in one message, with the options that would settle it."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Sequence
from datetime import datetime
from typing import Any

import click
from click.core import ParameterSource

from cluster.commands.terminal import CommandError, plural, safe, typed
from cluster.commands.transfer.redis_access import masked
from cluster.tables.errors import InputError

ERRORS_SHOWN_MAX = 20
STATED_UTC = ("--timezone UTC",)  # the answer of a file whose header names that zone


class Problems:
    """Counts problems, and keeps the first ones and one for each open question.

    `questions` has the answers to each question. `codes` are those of the agent's errors.
    `notes` help to answer the questions.
    """

    def __init__(self) -> None:
        self.count = 0
        self.shown: list[str] = []
        self.codes: set[str] = set()
        self.questions: list[Sequence[str]] = []
        self.notes: list[str] = []

    def add(self, problem: InputError) -> None:
        """Include a problem."""
        self.count += 1
        if problem.answers in self.questions:
            return
        if problem.answers:
            self.questions.append(problem.answers)
        if problem.answers or len(self.shown) < ERRORS_SHOWN_MAX:
            self.shown.append(str(problem))


class SourceError(CommandError):
    """The problems of an import's sources. `command` is printed if it is not empty."""

    def __init__(self, outcome: str, problems: Problems, command: str = "") -> None:
        detail = f"{plural(problems.count, 'problem')} in the source; {outcome}"
        lines = [detail, *map(safe, problems.shown)]
        if problems.count > len(problems.shown):
            lines.append(f"and {problems.count - len(problems.shown):,} more")
        lines += map(safe, problems.notes)
        document = {"detail": detail, "count": problems.count, "errors": problems.shown}
        if problems.notes:
            document["notes"] = problems.notes
        hint = ""
        if command:
            hint = "replace each <placeholder> with one of its answers, and run:"
            document |= {"hint": hint, "command": command}
        super().__init__("\n  ".join(lines), hint, document)
        self.outcome = outcome
        self.problems = problems
        self.command = command

    def show(self, _file: Any = None) -> None:
        """The command is not wrapped, so that it can be copied."""
        super().show()
        if self.command:
            click.echo(f"  {safe(self.command)}", err=True)


def command_with(questions: Iterable[Sequence[str]]) -> str:
    """The running import's command without credentials, and with a placeholder per question."""
    context = click.get_current_context()
    if context.parent and context.parent.command.name == "import":
        context = context.parent  # `counters import` invokes `board import`
    given = context.params
    words = ["board", "import", given["board"]] if "board" in given else ["counters", "import"]
    words += map(masked, given["source"])
    for option in context.command.params:
        name = option.name or ""
        is_typed = context.get_parameter_source(name) is ParameterSource.COMMANDLINE
        if is_typed and name not in ("board", "source", "token", "as_json"):
            value = "CA_FILE" if name == "tls" else given[name]
            for each in value if isinstance(value, tuple) else [value]:
                words += _words(option, each)
    for answers in questions:
        words += answers[0].split() if answers == STATED_UTC else [f"<{' | '.join(answers)}>"]
    return shlex.join([typed("tallyring"), *words])


def is_placeholder(word: str) -> bool:
    """Whether an argument was copied unchanged from `command_with`."""
    return word.startswith("<--") and word.endswith(">")


def _words(option: click.Parameter, value: object) -> list[str]:
    if isinstance(value, bool):
        return (option.opts if value else option.secondary_opts)[:1]
    text = f"{value:%H:%M}" if isinstance(value, datetime) else masked(str(value))
    return [option.opts[0], text]
