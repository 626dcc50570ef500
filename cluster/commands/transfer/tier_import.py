"""Reads and validates the file of `tallyring tier import`. Profile imports share its errors."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from agent.entry import check_in_path, name_bytes
from agent.errors import Refused
from cluster.commands.common.terminal import CommandError, safe, say
from cluster.commands.transfer.problems import Problems, SourceError
from cluster.commands.transfer.spellings import similar_members
from cluster.tables.errors import InputError
from cluster.tables.fields import Field
from cluster.tables.records import Record, rereadable
from cluster.tables.table import Conventions, Table


@contextmanager
def validation() -> Iterator[Problems]:
    """Collect the problems of a source that is being spooled, and raise them as a SourceError."""
    problems = Problems()
    try:
        yield problems
    except InputError as error:
        problems.add(error)
    except sqlite3.Error as error:
        hint = "set TMPDIR to a directory with free space"
        raise CommandError(f"cannot spool the source: {error}", hint) from None
    if problems.count:
        raise SourceError("nothing was imported", problems)


def require_rows(rows: int, skipped: int, field: str) -> None:
    """Reject a source without rows. The `skipped` ones have no value for `field`."""
    if skipped and not rows:
        hint = f"select the {field}s with --{field}-column"
        raise CommandError(f"no row has a {field}; nothing was imported", hint)
    if not rows:
        raise CommandError("the source contains no rows; nothing was imported")


def spool_tiers(
    spool: sqlite3.Connection, source: str, names: list[str], options: dict[str, Any]
) -> tuple[int, int]:
    """Fill the table `tiers`; return its size and the number of rows without a tier.

    Raises CommandError if any row is invalid.
    """
    fields = {
        name: Field((options.pop(f"{name}_column"),), option=f"--{name}-column")
        for name in ("member", "tier")
    }
    skipped = 0
    with validation() as problems, rereadable(Path(source)) as (path, shown):
        spool.execute("CREATE TABLE tiers (member PRIMARY KEY, tier) WITHOUT ROWID")
        table = Table(path, fields, Conventions(**options), shown)
        for record in table.records:
            try:
                skipped += not _add(spool, table, record, names)
            except InputError as error:
                problems.add(error)
        (rows,) = spool.execute("SELECT count(*) FROM tiers").fetchone()
        warnings = similar_members(spool, "tiers")
    require_rows(rows, skipped, "tier")
    for warning in warnings:
        say(f"warning: {safe(warning)}", err=True)
    return rows, skipped


def _add(spool: sqlite3.Connection, table: Table, record: Record, names: list[str]) -> bool:
    """Store a row if it has a tier."""
    member = table.text(record, "member")
    try:
        check_in_path(name_bytes(member), "member")
    except Refused as error:
        raise table.error(record, "member", error.text) from None
    if record.is_blank("tier") and str(record.values.get("tier", "")).strip() not in names:
        return False
    name = table.choice(record, "tier", names)
    if not spool.execute("INSERT OR IGNORE INTO tiers VALUES (?, ?)", (member, name)).rowcount:
        (earlier,) = spool.execute("SELECT tier FROM tiers WHERE member = ?", (member,)).fetchone()
        if earlier != name:
            cause = f"an earlier row gives {member!r:.60} the tier {earlier!r}; keep only one"
            raise table.error(record, "tier", cause)
    return True
