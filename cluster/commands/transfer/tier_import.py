"""Reads and validates the file of `tallyring tier import`."""

from __future__ import annotations

import sqlite3
from pathlib import Path
from typing import Any

from agent.entry import check_in_path, name_bytes
from agent.errors import Refused
from cluster.commands.terminal import CommandError, plural, safe, say
from cluster.commands.transfer.spellings import similar_members
from cluster.tables.errors import InputError
from cluster.tables.fields import Field
from cluster.tables.records import Record, rereadable
from cluster.tables.table import Conventions, Table

ERRORS_SHOWN_MAX = 10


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
    errors: list[str] = []
    invalid = skipped = 0
    try:
        spool.execute("CREATE TABLE tiers (member PRIMARY KEY, tier) WITHOUT ROWID")
        with rereadable(Path(source)) as (path, shown):
            table = Table(path, fields, Conventions(**options), shown)
            for record in table.records:
                try:
                    skipped += not _add(spool, table, record, names)
                except InputError as error:
                    invalid += 1
                    errors += [safe(str(error))] * (invalid <= ERRORS_SHOWN_MAX)
        (rows,) = spool.execute("SELECT count(*) FROM tiers").fetchone()
        warnings = similar_members(spool, "tiers")
    except InputError as error:
        raise CommandError(safe(str(error))) from None
    except sqlite3.Error as error:
        hint = "set TMPDIR to a directory with free space"
        raise CommandError(f"cannot spool the source: {error}", hint) from None
    if invalid:
        heading = f"{plural(invalid, 'invalid row')}; nothing was imported"
        raise CommandError("\n  ".join([heading, *errors]))
    if skipped and not rows:
        hint = "select the tiers with --tier-column"
        raise CommandError("no row has a tier; nothing was imported", hint)
    if not rows:
        raise CommandError("the source contains no rows; nothing was imported")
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
