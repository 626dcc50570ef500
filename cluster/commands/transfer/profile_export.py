"""Writes all profiles as CSV or JSON Lines, in the format that `profile import` reads."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

from agent.limits import PAGE_MEMBERS_MAX
from cluster.commands.common.api import Api
from cluster.commands.common.export_file import replacing
from cluster.commands.transfer.listings import write_rows
from cluster.commands.transfer.spool import temporary_database


def run_export(api: Api, output: Path) -> int:
    """Replace `output` once all profiles are read; returns their number."""
    with replacing(output) as draft:
        return write_rows(draft, dict.fromkeys(("member", "name", "data")), _profiles(api))


def with_profiles(api: Api, rows: Iterable[dict[str, Any]]) -> Iterator[dict[str, Any]]:
    """Add each member's current `profile` to rows that were read without it."""
    with closing(temporary_database()) as database:
        database.execute("CREATE TABLE names (member PRIMARY KEY, name)")
        database.executemany("REPLACE INTO names VALUES (:member, :name)", _profiles(api))
        for row in rows:
            name = database.execute("SELECT name FROM names WHERE member = :member", row).fetchone()
            yield row | {"profile": name and {"name": name[0]}}


def _profiles(api: Api) -> Iterator[dict[str, Any]]:
    for page in api.pages("/v1/profiles", limit=PAGE_MEMBERS_MAX):
        yield from page["profiles"]
