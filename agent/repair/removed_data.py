"""Finds out whether the files of a removed agent have writes that the ring lacks.

A rejoined agent keeps those files in `removed/`. Each shard compares its predecessor's database
with its own, so it notices an import at any agent. A folder counts as having missing writes until
the comparison has shown otherwise. A marker file then spares later starts the comparison.
"""

from __future__ import annotations

import asyncio
import shlex
import sqlite3
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from pathlib import Path

import structlog

from agent.boards.possible import is_possible
from agent.crdt.cell import Key, Row
from agent.crdt.fingerprint import fingerprint
from agent.crdt.space import MARKS_SPACE, RING_SPACE
from agent.errors import StoreError, words_of
from agent.retention.older_copies import removed_databases
from agent.store.async_store import AsyncStore
from agent.store.backup import opened
from agent.store.lock import DATABASE
from agent.store.snapshot import SqliteSnapshot
from agent.store.tables import Tables

logger = structlog.get_logger()

CHECK_S = 5.0
PAGE_ROWS = 1_000
PAGE_REST_S = 0.01
ROWS_MAX = 100_000  # in memory at once; for more, the database is read again
MARKER = "replicated"
_FIRST: Key = (b"", b"", b"")


class RemovedData:
    """Compares each folder in `removed/` with this shard, until it has no missing writes."""

    def __init__(self, async_store: AsyncStore, ring: str, joined: asyncio.Event) -> None:
        self._async_store, self._ring, self._joined = async_store, ring, joined
        self._advice: dict[Path, str] = {}  # by folder that may have missing writes
        self._stopped = threading.Event()

    def alarm(self, who: str) -> str:
        """The message of the alarm `removed_data`; empty if there is none."""
        for folder, advice in self._advice.items():
            return f"{folder} on {who} may have acknowledged writes that the ring lacks; {advice}"
        return ""

    async def run(self) -> None:
        """Watch the folders. They appear only before the agent starts."""
        databases = await asyncio.to_thread(_unverified, self._async_store.store.path)
        await self._joined.wait()
        for folder, database in databases.items():
            command = f"tallyring import --quarantine {shlex.quote(str(database))}"
            self._advice[folder] = f"run '{command}' there, or delete that folder to discard them"
        try:
            async with asyncio.TaskGroup() as tasks:
                for folder, database in databases.items():
                    tasks.create_task(self._watch(folder, database))
        finally:
            self._stopped.set()

    async def _watch(self, folder: Path, database: Path) -> None:
        """End the folder's alarm once the ring has its writes, or it is gone."""
        try:
            await self._wait_for_writes(database)
        except (OSError, sqlite3.Error, StoreError) as error:
            self._advice[folder] = (
                f"it cannot be compared ({words_of(error)}), so recover what you can with"
                f" 'tallyring import --quarantine', then delete {folder}"
            )
            while await asyncio.to_thread(folder.exists):  # noqa: ASYNC110 -- an operator does it
                await asyncio.sleep(CHECK_S)
        del self._advice[folder]

    async def _wait_for_writes(self, database: Path) -> None:
        after, is_logged = _FIRST, False
        while True:
            vv = await self._async_store.read(lambda snapshot: dict(snapshot.state.vv))
            rows = await asyncio.to_thread(self._read_uncovered, database, vv, after)
            for start in range(0, len(rows), PAGE_ROWS):
                lacks_any = partial(_lacks_any, rows=rows[start : start + PAGE_ROWS])
                while await self._async_store.read(lacks_any):
                    if not is_logged:
                        logger.warning("removed_data_kept", hint=self.alarm("this agent"))
                        is_logged = True
                    await asyncio.sleep(CHECK_S)
                    if not await asyncio.to_thread(database.exists):
                        return
            if len(rows) < ROWS_MAX:
                break
            after = rows[-1].key
        with suppress(OSError):  # the next start compares again
            await asyncio.to_thread(database.with_name(MARKER).touch)

    def _read_uncovered(self, database: Path, vv: Mapping[int, int], after: Key) -> list[Row]:
        """The next rows whose writes did not reach this agent by replication."""
        with opened(database, lambda *_: self._rest(0)) as (source, tables):
            if source.ring != self._ring:
                raise StoreError(f"it belongs to ring {source.ring!r}")
            if all(seq <= vv.get(inc, 0) for inc, seq in tables.vv.items()):
                return []
            rows = (row for row in self._rows(tables, after) if row.seq > vv.get(row.inc, 0))
            return list(islice(rows, ROWS_MAX))

    def _rows(self, tables: Tables, after: Key) -> Iterator[Row]:
        """The intact rows, except the agents' records and marks, which no client has written."""
        for space in tables.spaces():
            if space < after[0] or space in (RING_SPACE, MARKS_SPACE):
                continue
            member, slot = after[1:] if space == after[0] else _FIRST[1:]
            while cells := tables.cells_after(space, member, slot, PAGE_ROWS):
                yield from (row for row, mark in cells if fingerprint(row) == mark)
                _, member, slot = cells[-1][0].key
                self._rest(PAGE_REST_S if len(cells) == PAGE_ROWS else 0)

    def _rest(self, seconds: float) -> None:
        if self._stopped.wait(seconds):
            raise StoreError("the agent is stopping")


def _unverified(own_database: Path) -> dict[Path, Path]:
    """The databases to compare, by folder. Any other one stands in for a missing shard's."""
    databases = {}
    for folder, database in removed_databases(own_database.absolute()).items():
        candidates = [database] if database.exists() else sorted(folder.rglob(DATABASE))
        if candidates and not candidates[0].with_name(MARKER).exists():
            databases[folder] = candidates[0]
    return databases


def _lacks_any(snapshot: SqliteSnapshot, rows: Sequence[Row]) -> bool:
    """Whether an import of these rows would change anything."""
    state, values = snapshot.state, snapshot.values_of(row.key for row in rows)
    return any(
        (row.key not in values or row.value > values[row.key])
        and not (state.marks.collects(row.space) or state.erased.forbids(row))
        and is_possible(row)
        for row in rows
    )
