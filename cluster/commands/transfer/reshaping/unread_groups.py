"""Reports the columns of a file that look like groups but are not imported."""

from __future__ import annotations

import shlex
from collections.abc import Iterator

from agent.boards.definition import Definition
from cluster.tables.errors import InputError
from cluster.tables.records import Records


def unread_groups(records: Records, definition: Definition) -> Iterator[InputError]:
    """Yield the problems once the file is read. An export may have another board's groupings."""
    names = [grouping.name for grouping in definition.groups or ()]
    answers = "--group-column NAME=HEADER", "--no-groups"
    for header, line in records.unread.items():
        prefix, dot, name = header.casefold().partition(".")
        if prefix == "groups" and dot and name not in names and not records.is_export:
            cause = f"the board has no grouping {name!r} (it has {', '.join(names) or 'none'})"
            remedy = "correct it, or pass --no-groups"
            yield InputError(f"{records.name}:{line}: {header}: {cause}; {remedy}", answers)
    for grouping in definition.groups or ():
        name = grouping.name
        column = records.unread_column(name) or records.unread_column("groups")
        if column is None and grouping.size is not None:
            column = records.unread_column("tier")
        if column and f"groups.{name}" not in records.selected:
            option = f"--group-column {shlex.quote(f'{name}={column}')}"
            remedy = f"pass {option} to import it, or --no-groups"
            if grouping.tiers:
                command = f"tier import BOARD {name} FILE --tier-column {shlex.quote(column)}"
                remedy = f"set these tiers with 'tallyring {command}', and pass --no-groups"
            cause = f"the column {column!r} may have the groups of {name!r}"
            yield InputError(f"{records.name}: {cause}; {remedy}", [option, "--no-groups"])
