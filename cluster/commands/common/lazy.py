"""Command groups that import a command's module when the command is used."""

from __future__ import annotations

from collections.abc import Mapping
from importlib import import_module
from typing import Any

import click

# Commands that delete, hide or irreversibly move data, in whichever group. A user who has mistyped
# another command may follow a suggestion without reading it, so these are never suggested.
DESTRUCTIVE = frozenset(
    {
        "ban",
        "delete",
        "discount",
        "dismiss",
        "disqualify",
        "erase",
        "leave",
        "merge",
        "purge",
        "remove",
        "remove-likes",
        "remove-score",
        "reset",
        "restore",
        "retire",
        "retract",
        "rewind",
    }
)


class LazyGroup(click.Group):
    """A command group that knows its commands by name, without importing them.

    Importing all of them would load most of the agent, and slow down every command.

    Args:
        lazy: by section of the group's help and by name, where each such command is in
            `cluster.commands`, as `package.module.name`, and its line in the help.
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
        module, _, name = self._lazy[cmd_name][0].rpartition(".")
        command: click.Command = getattr(import_module(f"cluster.commands.{module}"), name)
        return command

    def invoke(self, ctx: click.Context) -> Any:
        """Run a command. If this group or any below it lacks the command, suggest another.

        Click alone would suggest only imported commands, and also destructive ones.
        """
        try:
            return super().invoke(ctx)
        except click.NoSuchCommand as error:
            name, failed = error.command_name, error.ctx
            assert failed is not None
            assert isinstance(failed.command, click.Group)
            if failed is ctx and (line := self._suggestions.get(name)):
                ctx.fail(f"{error.message} Did you mean '{ctx.command_path} {line}'?")
            harmless = set(failed.command.list_commands(failed)) - DESTRUCTIVE
            raise click.NoSuchCommand(name, possibilities=harmless, ctx=failed) from None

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
