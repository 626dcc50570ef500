"""Command groups that import a command's module when the command is used."""

from __future__ import annotations

from collections.abc import Mapping
from importlib import import_module
from typing import Any

import click


class LazyGroup(click.Group):
    """A command group that knows its commands by name, without importing them.

    All of them together load the simulator, the chaos tests and most of the agent: over a second.

    Args:
        lazy: by section of the group's help and by name, where each such command is in this
            package, as `module.name`, and its line in the help.
        suggestions: the command line to suggest for each plausible name that is not a command.
    """

    def __init__(
        self,
        *arguments: Any,
        lazy: Mapping[str, Mapping[str, tuple[str, str]]],
        suggestions: Mapping[str, str] | None = None,
        **settings: Any,
    ) -> None:
        super().__init__(*arguments, **settings)
        self._suggestions = suggestions or {}
        self._sections = lazy
        self._lazy = {name: its for section in lazy.values() for name, its in section.items()}

    def list_commands(self, ctx: click.Context) -> list[str]:
        """The names of all commands, sorted."""
        return sorted([*super().list_commands(ctx), *self._lazy])

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import and return a command; None for an unknown name."""
        if cmd_name not in self._lazy:
            return super().get_command(ctx, cmd_name)
        module, _, name = self._lazy[cmd_name][0].partition(".")
        command: click.Command = getattr(import_module(f"{__package__}.{module}"), name)
        return command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find a command, or suggest one. Click alone would suggest only imported commands."""
        try:
            return super().resolve_command(ctx, args)
        except click.NoSuchCommand as error:
            name = error.command_name
            if line := self._suggestions.get(name):
                ctx.fail(f"{error.message} Did you mean '{ctx.command_path} {line}'?")
            raise click.NoSuchCommand(
                name, possibilities=self.list_commands(ctx), ctx=ctx
            ) from None

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the commands into the help text, without importing any."""
        width = max(map(len, self.list_commands(ctx)))
        lines = {
            name: its.get_short_help_str(formatter.width) for name, its in self.commands.items()
        }
        sections = {"Commands": lines} if lines else {}
        for section, commands in self._sections.items():
            sections.setdefault(section, {}).update(
                {name: its[1] for name, its in commands.items()}
            )
        for section, lines in sections.items():
            with formatter.section(section):
                formatter.write_dl([(name.ljust(width), line) for name, line in lines.items()])
