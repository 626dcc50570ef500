"""Which modules `tallyring` commands load: a bound on their processor time that no load moves."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator

import click

# What commands that make one request do without. Each takes long to import: aiohttp alone takes
# more than half of what a command may take in all, 0.3 s.
SLOW = {
    "aiohttp",
    "asyncio",
    "msgspec",
    "redis",
    "rich.console",
    "sqlite_utils",
    "structlog",
    "agent.errors",
    "agent.boards.rules",
    "agent.crdt",
}
# What commands need that read an agent's files.
OF_FILES = {"msgspec", "agent.errors", "agent.crdt"}


def commands_of(group: click.Group, path: str = "tallyring") -> Iterator[tuple[str, click.Command]]:
    """Every command that is no group, with the words that call it."""
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None
        if isinstance(command, click.Group):
            yield from commands_of(command, f"{path} {name}")
        else:
            yield f"{path} {name}", command


def loaded_by(*commands: list[str], refused: bool = False) -> set[str]:
    """The modules that one process has loaded after these commands.

    All of them must succeed, or be `refused`.
    """
    script = (
        "import click, json, sys\n"
        "from cluster.cli import main\n"
        "for command in json.loads(sys.argv[1]):\n"
        "    try:\n"
        "        main(command, standalone_mode=False)\n"
        "    except click.ClickException:\n"
        "        assert sys.argv[2] == 'True', command\n"
        "    else:\n"
        "        assert sys.argv[2] == 'False', command\n"
        "print(*sys.modules, file=sys.stderr)"
    )
    line = [sys.executable, "-c", script, json.dumps(commands), str(refused)]
    done = subprocess.run(line, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return set(done.stderr.split())
