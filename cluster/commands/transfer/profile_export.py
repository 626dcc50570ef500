"""Writes all profiles as CSV or JSON Lines, in the format that `profile import` reads."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

from agent.limits import PAGE_MEMBERS_MAX
from cluster.commands.api import Api
from cluster.commands.export_file import replacing
from cluster.commands.transfer.retries import with_retries
from cluster.commands.transfer.spool import temporary_database
from cluster.tables.text import csv_line, escape, json_cell


def run_export(api: Api, output: Path) -> int:
    """Replace `output` once all profiles are read; returns their number."""
    is_csv, rows = output.suffix.lower() == ".csv", 0
    encoding = "utf-8-sig" if is_csv else "utf-8"
    with replacing(output) as draft, draft.open("w", encoding=encoding, newline="") as file:
        file.write(csv_line(["member", "name", "data"]) if is_csv else "")
        for row in _profiles(api):
            rows += 1
            file.write(_csv(row) if is_csv else json.dumps(row, ensure_ascii=False) + "\n")
    return rows


def with_profiles(api: Api, rows: Iterable[dict[str, Any]]) -> Iterator[dict[str, Any]]:
    """Add each member's current `profile` to rows that were read without it."""
    with closing(temporary_database()) as database:
        database.execute("CREATE TABLE names (member PRIMARY KEY, name)")
        database.executemany("REPLACE INTO names VALUES (:member, :name)", _profiles(api))
        for row in rows:
            name = database.execute("SELECT name FROM names WHERE member = :member", row).fetchone()
            yield row | {"profile": name and {"name": name[0]}}


def _csv(row: dict[str, Any]) -> str:
    return csv_line([escape(row["member"]), escape(row["name"]), json_cell(row["data"])])


def _profiles(api: Api) -> Iterator[dict[str, Any]]:
    cursor = None
    while True:
        page = with_retries(partial(api.get, "/v1/profiles", limit=PAGE_MEMBERS_MAX, cursor=cursor))
        yield from page["profiles"]
        if (cursor := page["next"]) is None:
            return
