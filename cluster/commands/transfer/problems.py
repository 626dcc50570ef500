"""Reports everything that stops an import in one message, with the options that would settle it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import click

from cluster.commands.common.terminal import CommandError, plural, safe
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
