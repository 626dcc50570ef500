"""Warns of IDs that may be one name in two spellings, such as `Ann` and `ann`."""

from __future__ import annotations

import sqlite3
import unicodedata
from collections.abc import Iterator


def similar_members(database: sqlite3.Connection, table: str) -> Iterator[str]:
    """Yield a warning if the table's column `member` has similar values."""
    for _, pair in _similar(database, f"SELECT DISTINCT '' AS kind, member AS id FROM {table}"):  # noqa: S608
        yield f"similar IDs such as {pair} count as different members"


def similar_groups(database: sqlite3.Connection, table: str) -> Iterator[str]:
    """Yield a warning for each grouping with similar values in the JSON column `groups`."""
    values = f"SELECT DISTINCT g.key AS kind, g.value AS id FROM {table}, json_each(groups) AS g"  # noqa: S608
    for grouping, pair in _similar(database, values):
        yield f"similar values of {grouping!r} such as {pair} count as different groups"


def _similar(database: sqlite3.Connection, values: str) -> list[tuple[str, str]]:
    """For each `kind`, two `id`s that differ only in case, Unicode form or final periods."""
    database.create_function("folded", 1, _folded)
    pairs = database.execute(
        "SELECT kind, min(first), last FROM ("  # noqa: S608
        f" SELECT kind, min(id) AS first, max(id) AS last FROM ({values})"
        " GROUP BY kind, folded(id) HAVING count(*) > 1) GROUP BY kind"
    )
    return [(kind, f"{first!a} and {last!a}") for kind, first, last in pairs]


def _folded(text: str) -> str:
    return unicodedata.normalize("NFKC", text).casefold().rstrip(".")
