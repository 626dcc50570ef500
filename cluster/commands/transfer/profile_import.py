"""Imports profiles from a file or a Redis hash: validates all of them, then sends batches."""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import click
from msgspec import UNSET

from agent.crdt import body
from agent.entry import check_in_path, name_bytes
from agent.errors import Refused
from agent.limits import DATA_BYTES_MAX, DATA_RAW_BYTES_MAX, DATA_TOTAL_BYTES_MAX
from cluster.commands.common.api import Api
from cluster.commands.common.http import with_retries
from cluster.commands.common.terminal import CommandError, progress_bar, safe
from cluster.commands.transfer.problems import Problems
from cluster.commands.transfer.redis_access import (
    SCAN_COUNT,
    is_redis_url,
    redis_client,
    require_type,
)
from cluster.commands.transfer.spellings import similar_members
from cluster.commands.transfer.spool import temporary_database
from cluster.commands.transfer.tier_import import require_rows, validation
from cluster.tables.errors import InputError
from cluster.tables.fields import Field
from cluster.tables.records import NULLS, Record, rereadable
from cluster.tables.table import Conventions, Table

BATCH_ROWS = 2_000
_NO_NAME = ("", "null", *NULLS)


class SourceOptions(NamedTuple):
    """The options of `tallyring profile import` that describe the source.

    `conventions` has the arguments of `Conventions`.
    """

    redis_key: str | None
    redis_json: bool
    no_data: bool
    member_column: str | None
    name_column: str | None
    data_column: str | None
    conventions: dict[str, Any]


@dataclass(slots=True)
class Summary:
    """The outcome of an import. `rows` counts distinct members, without the `unnamed` rows."""

    dry_run: bool
    rows: int = 0
    duplicates: int = 0
    changed: int = 0
    unchanged: int = 0
    superseded: int = 0
    erased: int = 0
    unnamed: int = 0
    warnings: list[str] = field(default_factory=list)


_Row = tuple[str, str, str | None]  # member, name, and data as JSON if the source has it
_Rows = Iterator[_Row | InputError | None]  # None for a row without a name


def run_import(
    api: Api, source: str, options: SourceOptions, at: str | None, *, dry_run: bool
) -> Summary:
    """Run the command."""
    _check_usage(source, options)
    summary = Summary(dry_run)
    read = _file_rows if options.redis_key is None else _hash_rows
    with closing(temporary_database()) as spool, progress_bar() as progress:
        with validation() as problems:
            _spool(spool, read(source, options), summary, problems)
        require_rows(summary.rows, summary.unnamed, "name")
        done = 0
        for batch in () if dry_run else _batches(spool, at):
            _send(api, batch, summary)
            done += len(batch)
            progress("Importing", done, summary.rows)
    return summary


def _check_usage(source: str, options: SourceOptions) -> None:
    is_redis = is_redis_url(source, options.redis_key)
    columns = {"member_column": options.member_column, "data_column": options.data_column}
    for name, value in (columns | options.conventions).items():
        if is_redis and value:
            raise click.UsageError(f"--{name.replace('_', '-')} applies only to files")
    if is_redis and options.name_column and not options.redis_json:
        raise click.UsageError("--name-column applies only to files and --redis-json")
    if options.redis_json and not is_redis:
        raise click.UsageError("--redis-json applies only to Redis")
    if options.data_column and options.no_data:
        raise click.UsageError("--data-column cannot be combined with --no-data")


def _spool(spool: sqlite3.Connection, rows: _Rows, summary: Summary, problems: Problems) -> None:
    """Store the last row of each member."""
    spool.execute("CREATE TABLE profiles (member PRIMARY KEY, name, data)")
    valid = 0
    for row in rows:
        if row is None:
            summary.unnamed += 1
        elif isinstance(row, InputError):
            problems.add(row)
        else:
            valid += 1
            spool.execute("REPLACE INTO profiles VALUES (?, ?, ?)", row)
    (summary.rows,) = spool.execute("SELECT count(*) FROM profiles").fetchone()
    summary.duplicates = valid - summary.rows
    summary.warnings += similar_members(spool, "profiles")


def _checked(member: str, name: str, data: Any) -> _Row:
    """Apply the agent's checks; raises Refused."""
    check_in_path(name_bytes(member), "member")
    name_bytes(name, "name")
    if data is UNSET:
        return member, name, None
    body.pack(data, "data", DATA_BYTES_MAX)
    return member, name, json.dumps(data)


def _file_rows(source: str, options: SourceOptions) -> _Rows:
    fields = {
        "member": Field((options.member_column or "member",), option="--member-column"),
        "name": Field((options.name_column or "name",), option="--name-column"),
    }
    if not options.no_data:
        header, is_named = options.data_column or "data", bool(options.data_column)
        fields["data"] = Field((header,), is_named, nulls=NULLS, keeps_empty=True)
    with rereadable(Path(source)) as (path, name):
        table = Table(path, fields, Conventions(**options.conventions), name)
        for record in table.records:
            try:
                yield _file_row(table, record)
            except InputError as error:
                yield error
            except Refused as error:
                yield table.error(record, error.field, error.text)


def _file_row(table: Table, record: Record) -> _Row | None:
    """JSON has a null of its own, and an export has no rows with one, so NULL is a name there."""
    member, cell = table.text(record, "member"), record.values.get("name")
    if cell is None:
        return None
    text = str(cell).strip()
    if table.records.has_cells and text in _NO_NAME and not (text and table.records.is_export):
        return None
    data = table.document(record, "data") if "data" in record.fields else UNSET
    return _checked(member, table.text(record, "name"), data)


def _hash_rows(url: str, options: SourceOptions) -> _Rows:
    key = options.redis_key or ""
    source = f"Redis key {key!r}"
    with redis_client(url, source) as client:
        require_type(client, key, (b"hash",), "hash")
        for member, value in client.hscan_iter(key, count=SCAN_COUNT):
            where = f"{source}: field {member.decode(errors='replace')!r:.60}"
            try:
                name, data = _hash_value(value.decode(), options)
                yield _checked(member.decode(), name, data) if name else None
            except UnicodeDecodeError:
                yield InputError(f"{where}: is not UTF-8")
            except (ValueError, RecursionError):
                header = options.name_column or "name"
                yield InputError(f"{where}: expected a JSON object whose {header!r} is text")
            except Refused as error:
                yield InputError(f"{where}: {error.detail}")


def _hash_value(text: str, options: SourceOptions) -> tuple[str | None, Any]:
    """The name and the data. In JSON, that is the other fields; a sole `data` is unwrapped."""
    if text.strip() in _NO_NAME:
        return None, UNSET
    if not options.redis_json:
        return text, UNSET
    fields = json.loads(text)
    name = fields.pop(options.name_column or "name", None) if isinstance(fields, dict) else fields
    if not isinstance(fields, dict) or not isinstance(name, str | None):
        raise ValueError  # noqa: TRY004 -- handled like invalid JSON
    if name is None or name.strip() in _NO_NAME:
        return None, UNSET
    if options.no_data or not fields:
        return name, UNSET
    return name, fields["data"] if fields.keys() == {"data"} else fields


def _batches(spool: sqlite3.Connection, at: str | None) -> Iterator[list[dict[str, Any]]]:
    """Either all rows of a batch have `data`, or none."""
    for condition in ("data IS NULL", "data IS NOT NULL"):
        batch: list[dict[str, Any]] = []
        size = 0
        query = f"SELECT * FROM profiles WHERE {condition} ORDER BY member"  # noqa: S608
        for member, name, data in spool.execute(query):
            batch.append({"member": member, "name": name, "at": at})
            if data is not None:
                batch[-1]["data"] = json.loads(data)
                size += len(data)
            if len(batch) == BATCH_ROWS or size > DATA_TOTAL_BYTES_MAX - DATA_RAW_BYTES_MAX:
                yield batch
                batch, size = [], 0
        if batch:
            yield batch


def _send(api: Api, batch: list[dict[str, Any]], summary: Summary) -> None:
    response = with_retries(partial(_post, api, batch))
    summary.changed += response["changed"]
    summary.unchanged += response["unchanged"]
    summary.superseded += response["superseded"]
    summary.erased += len(response["refused"])


def _post(api: Api, batch: list[dict[str, Any]]) -> dict[str, Any]:
    """Send a batch, in which only erased members may be rejected."""
    query = {"partial": "true", "keep_data": None if "data" in batch[0] else "true"}
    response = api.send("POST", "/v1/profiles", {"profiles": batch}, query)
    for problem in response["refused"]:
        if problem["code"] != "member_erased":
            member = safe(batch[problem["index"]]["member"])
            message = f"{member}: {safe(problem['detail'])} ({problem['code']})"
            raise CommandError(message, "fix the cause and run the import again", problem)
    return response
