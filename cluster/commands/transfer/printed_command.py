"""Writes the command that a rejected import prints, with a placeholder for each open question."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Sequence
from datetime import datetime

import click
from click.core import ParameterSource

from cluster.commands.common.terminal import typed
from cluster.commands.transfer.problems import STATED_UTC
from cluster.commands.transfer.redis_access import masked


def command_with(questions: Iterable[Sequence[str]]) -> str:
    """The running import's command without credentials, and with a placeholder per question."""
    context = click.get_current_context()
    if context.parent and context.parent.command.name == "import":
        context = context.parent  # `counters import` invokes `board import`
    given = context.params | {"yes": context.meta.get("yes")}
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
