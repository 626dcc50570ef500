"""Reports the columns of a file that look like groups but are not imported."""

from __future__ import annotations

import shlex
from collections.abc import Iterator

from agent.boards.definition import Definition
from cluster.tables.errors import InputError
from cluster.tables.records import Records


def unread_groups(records: Records, definition: Definition) -> Iterator[str]:
    """Yield warnings once the file is read. Raises InputError for a grouping that does not exist.

    An export only gets a warning for that, because it may come from a board with other groupings.
    """
    names = [grouping.name for grouping in definition.groups or ()]
    for header, line in records.unread.items():
        prefix, dot, name = header.casefold().partition(".")
        if prefix == "groups" and dot and name not in names:
            cause = f"the board has no grouping {name!r} (it has {', '.join(names) or 'none'})"
            if not records.is_export:
                remedy = "correct it, or pass --no-groups"
                raise InputError(f"{records.name}:{line}: {header}: {cause}; {remedy}")
            yield f"the column {header!r} is left out: {cause}"
    for grouping in definition.groups or ():
        name = grouping.name
        column = records.unread_column(name)
        if column is None and grouping.size is not None:
            column = records.unread_column("tier")
        if column and f"groups.{name}" not in records.selected:
            remedy = f"--group-column {shlex.quote(f'{name}={column}')} imports it as groups"
            if grouping.tiers:
                command = f"tier import BOARD {name} FILE --tier-column {shlex.quote(column)}"
                remedy = f"to set these tiers, run: tallyring {command}"
            yield f"the column {column!r} is left out; {remedy}"
    if names and (column := records.unread_column("groups")):
        yield f"the column {column!r} is left out; groups need one column each, named groups.NAME"
