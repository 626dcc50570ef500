"""Reads rows from a file or a Redis sorted set, and validates them against a board."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Protocol

import redis

from agent.boards.definition import Definition
from agent.entry import Score, check_in_path, key_bytes, name_bytes
from agent.errors import Malformed, Refused
from cluster.commands.transfer.spool import Row
from cluster.tables.records import Field, InputError, Record
from cluster.tables.table import Conventions, Table

SCAN_COUNT = 2_000
REDIS_TIMEOUT_S = 30.0
_TOTAL_LABELS = ("total", "totals", "grand total", "sum")


class Source(Protocol):
    """Rows to import. `name` identifies the source in messages and contains no password."""

    name: str

    def rows(self) -> Iterator[Row | InputError]:
        """Yield each row or its error. Raises InputError if reading cannot continue."""

    def progress(self) -> tuple[int, int]:
        """Return the amount read and the total, in the same unit."""


class Validator:
    """Checks members and scores as the agent will."""

    def __init__(self, definition: Definition, *, results: bool) -> None:
        self._increments = results and definition.rule in ("sum", "mean")
        least, greatest = definition.score_range()
        self._range = max(least, 0) if definition.grow_only else least, greatest
        self.format = definition.entry_format

    def stored_score(self, member: str, score: Score) -> int:
        """Return the score as the board stores it, or raise Refused."""
        check_in_path(name_bytes(member), "member")
        stored = self.format.parse(score, "score", increment=self._increments)
        if not self._increments and not self._range[0] <= stored <= self._range[1]:
            least, greatest = map(self.format.show, self._range)
            cause = f"{score} is outside the board's range {least}..{greatest}"
            raise Malformed(cause, field="score")
        return stored


class FileSource:
    """A file with the fields `member`, `score` or the board's columns, `at`, `key` and `data`."""

    def __init__(
        self,
        path: Path,
        fields: Mapping[str, Field],
        conventions: Conventions,
        validator: Validator,
        *,
        results: bool,
    ) -> None:
        self.name = str(path)
        self._table = Table(path, fields, conventions)
        self._validator = validator
        self._results = results

    def progress(self) -> tuple[int, int]:
        """Return bytes read and the file size."""
        return self._table.records.bytes_read, self._table.records.path.stat().st_size

    def rows(self) -> Iterator[Row | InputError]:
        """Yield each row or its error."""
        row, total = None, 0
        for record in self._table.records:
            try:
                row = self._row(record)
                total += row.score
                yield row
            except InputError as error:
                yield error
            except Refused as error:
                field, _, cause = _describe(error).partition(": ")
                yield self._table.error(record, field.removeprefix("score."), cause)
        if row and row.member.lower() in _TOTAL_LABELS and total == 2 * row.score != 0:
            yield InputError(
                f"{self.name}:{row.line}: {row.member!r} is the sum of the other rows;"
                " delete the row, or move it up if it is a member"
            )

    def _row(self, record: Record) -> Row:
        table, score_format = self._table, self._validator.format
        member = table.text(record, "member")
        score: Score = {
            column.name: table.number(record, column.name, column.decimals)
            for column in score_format.columns
        } or table.number(record, "score", score_format.decimals)
        stored = self._validator.stored_score(member, score)
        at_ms = table.time_ms(record, "at") if self._results or "at" in record.values else None
        key, data = "", None
        if "key" in table.records.fields:
            key = key_bytes(table.text(record, "key")).decode()
        if "data" in record.values:
            try:
                data = json.dumps(table.document(record, "data"), sort_keys=True, allow_nan=False)
            except ValueError as error:
                raise table.error(record, "data", str(error)) from None
        return Row(record.line, member, stored, at_ms, key, data)


class RedisSource:
    """A sorted set, read with TYPE, ZCARD and ZSCAN."""

    def __init__(self, url: str, key: str, validator: Validator) -> None:
        self.name = f"Redis key {key!r}"
        self._url = url
        self._key = key
        self._validator = validator
        self._scanned = self._members = 0

    def progress(self) -> tuple[int, int]:
        """Return the members read and the size of the set."""
        return self._scanned, self._members

    def rows(self) -> Iterator[Row | InputError]:
        """Yield each member or its error. ZSCAN may return a member more than once."""
        try:
            # RESP2 also works with servers older than Redis 6.
            with redis.Redis.from_url(
                self._url, socket_timeout=REDIS_TIMEOUT_S, protocol=2
            ) as client:
                yield from self._scan(client)
        except redis.exceptions.MovedError as error:
            raise InputError(
                f"{self.name} is on cluster node {error.host}:{error.port}; use that node's URL"
            ) from None
        except redis.RedisError as error:
            raise InputError(f"cannot read {self.name}: {error}") from None
        except (ValueError, TypeError):  # their messages can quote part of the password
            raise InputError(
                "invalid Redis URL; expected redis://[USER:PASSWORD@]HOST[:PORT][/DB],"
                " with special characters percent-encoded"
            ) from None

    def _scan(self, client: redis.Redis) -> Iterator[Row | InputError]:
        kind = client.type(self._key)
        if kind == b"none":
            raise InputError(f"{self.name} does not exist; check the database number in the URL")
        if kind != b"zset":
            raise InputError(f"{self.name} is not a sorted set")
        self._members = client.zcard(self._key)
        for name, score in client.zscan_iter(self._key, count=SCAN_COUNT):
            self._scanned += 1
            try:
                member = name.decode()
                yield Row(0, member, self._validator.stored_score(member, score))
            except UnicodeDecodeError:
                yield InputError(f"{self.name}: member {name!r:.60} is not UTF-8")
            except Refused as error:
                yield InputError(f"{self.name}: member {name.decode()!r:.60}: {_describe(error)}")
        if client.zcard(self._key) != self._members:
            raise InputError(f"{self.name} changed while it was read; stop its writers first")


def _describe(error: Refused) -> str:
    return f"{error.detail}; {error.hint}" if error.hint else error.detail
