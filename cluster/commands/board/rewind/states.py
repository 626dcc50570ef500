"""The states at the two ends of a rewind: backups, or the live agent. Both stream by name."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from heapq import merge
from itertools import groupby
from math import inf
from operator import itemgetter
from pathlib import Path
from typing import Any, TypeAlias

import msgspec

from agent.boards.catalog import Catalog
from agent.boards.rules.rewind import Cells, Interval, finished_rewinds
from agent.boards.windows.spec import WindowSpec, buckets_of, is_sliding
from agent.crdt.cell import Row
from agent.crdt.space import BOARDS_SPACE
from agent.errors import NotFound
from agent.shards import OF_SHARD, name_of_shard, ring_name
from agent.store.backup import opened
from agent.store.backup_format import Backup
from agent.store.tables import Tables
from cluster.commands.board.rewind.windows import list_windows
from cluster.commands.common.api import Api, segment
from cluster.commands.common.http import with_retries
from cluster.commands.common.terminal import CommandError, Progress

SCAN_CELLS = 2_000

Cell: TypeAlias = tuple[bytes, int, int, bytes]
Member: TypeAlias = tuple[bytes, list[Cell]]
"""A name, and the cells of its score in the order of their slots."""


def by_slot(cells: list[Cell]) -> Cells:
    """A member's cells as the scoring rules take them."""
    return {cell[0]: cell[1:] for cell in cells}


class BackupState:
    """One board in a backup of all shards. `stack` deletes the unpacked copies.

    rewinds: those that had finished when every shard was copied.
    as_ofs: by shard; None where the backup does not say.
    """

    def __init__(self, stack: ExitStack, path: Path, board: str, progress: Progress) -> None:
        shards = _open_shards(stack, path, progress)
        self.ring = ring_name(shards[0][0].ring)
        self.time_ms = min(backup.taken_ms for backup, _ in shards)
        self.as_ofs = [backup.as_of for backup, _ in shards]
        self._tables = [tables for _, tables in shards]
        boards = [
            Catalog().with_rows(each.rows_in(BOARDS_SPACE)).find(board) for each in self._tables
        ]
        self.board = boards[0] if boards[0] and boards[0].definition else None
        self.rewinds = finished_rewinds(
            set.intersection(*(set(each.cells if each else ()) for each in boards))
        )

    def space(self, window: str) -> bytes | None:
        """Where a window was stored; None if the board or window did not exist yet."""
        if self.board is None:
            return None
        try:
            return self.board.place(self.board.resolve(window, self.time_ms, or_bucket=True)).space
        except NotFound:
            return None

    def cell_count(self, window: str) -> int:
        """The size of a window, for progress."""
        space = self.space(window)
        return sum(tables.stored_cells(space) for tables in self._tables) if space else 0

    def members(self, window: str) -> Iterator[Member]:
        """A window's members."""
        space = self.space(window)
        if self.board is None or space is None:
            return
        kinds = self.board.scoring.kinds
        rows = merge(*(_rows(tables, space) for tables in self._tables))
        for name, own in groupby(rows, itemgetter(1)):
            yield name, [row[2:6] for row in own if row.slot[0] in kinds]


def _rows(tables: Tables, space: bytes) -> Iterator[Row]:
    member = slot = b""
    while page := tables.cells_after(space, member, slot, SCAN_CELLS):
        yield from (row for row, _ in page)
        _, member, slot = page[-1][0].key


def _open_shards(stack: ExitStack, path: Path, progress: Progress) -> list[tuple[Backup, Tables]]:
    """Open FILE, or FILE.0, FILE.1 and so on. A missing shard is an error, never empty."""
    hint = "give FILE for the files FILE.0, FILE.1 and so on, with those of every machine"
    is_sharded = not path.exists() and Path(f"{path}.0").exists()
    first = stack.enter_context(opened(Path(f"{path}.0") if is_sharded else path, progress))
    ring = first[0].ring
    count = int(ring.rpartition(".")[2]) if OF_SHARD in ring else 1
    if count > 1 and not is_sharded:
        raise CommandError(f"{path}: contains only one of {count} shards", hint)
    files = [Path(f"{path}.{shard}") for shard in range(count)]
    if missing := [file for file in files[1:] if not file.exists()]:
        raise CommandError(f"{missing[0]} does not exist; the backup has {count} shards", hint)
    shards = [first, *(stack.enter_context(opened(file, progress)) for file in files[1:])]
    for shard, (backup, _) in enumerate(shards):
        if backup.ring != name_of_shard(ring, shard, count):
            raise CommandError(f"{files[shard]}: is not shard {shard} of this backup", hint)
    return shards


class LiveState:
    """One board on the running agent. Each page is as of the moment it is read.

    windows: as the API lists them, with `buckets` in place of the sliding windows.
    buckets: the IDs of the days and hours that only sliding windows have.
    backups_url: the agent's `backup.to`; empty if it has none.
    rewinds: those that have finished.
    lag_ms: the greatest replication lag of the pages so far; infinite if it was unknown.
    """

    def __init__(self, api: Api, board: str) -> None:
        listed = list_windows(api, board)
        if not listed:
            raise CommandError(f"board {board!r} has no window that can be rewound")
        self.windows = [each for each in listed if not is_sliding(each["window"])]
        self._get = partial(api.get, f"/v1/boards/{segment(board)}/cells")
        first = (self.windows or listed)[0]["window"]
        page = self._page(buckets_of(WindowSpec(first))[0].name if is_sliding(first) else first, 0)
        self.buckets: list[str] = page.get("buckets", [])
        self.windows += ({"window": it, "state": "open", "start": None} for it in self.buckets)
        self.ring: str = page["ring"]
        self.region: str = page["region"]
        self.backups_url: str = page["backup_to"]
        self.shards: int = page["shards"]
        self.time_ms: int = page["read_ms"]
        self.rewinds = [
            Interval(each["from_ms"], each["from_ms"], each["to_ms"], each["open_ended"])
            for each in page["rewinds"]
        ]
        self.lag_ms = 0.0

    def space(self, window: str) -> bytes:
        """Where a window is stored."""
        return msgspec.convert(self._page(window, 0)["space"], bytes)

    def has_finals(self, window: str) -> bool:
        """Whether a window gets final standings."""
        return bool(self._page(window, 0)["has_finals"])

    def members(self, window: str) -> Iterator[Member]:
        """A window's members."""
        return merge(*(self._members_of(window, shard) for shard in range(self.shards)))

    def _members_of(self, window: str, shard: int) -> Iterator[Member]:
        cursor = None
        while True:
            page = self._page(window, shard, cursor)
            lag_ms = page["max_lag_ms"]
            self.lag_ms = max(self.lag_ms, inf if lag_ms is None else lag_ms)
            cells = msgspec.convert([each["cells"] for each in page["members"]], list[list[Cell]])
            yield from zip(
                (each["member"].encode() for each in page["members"]), cells, strict=True
            )
            if (cursor := page["next"]) is None:
                return

    def _page(self, window: str, shard: int, cursor: str | None = None) -> dict[str, Any]:
        return with_retries(partial(self._get, window=window, shard=shard, cursor=cursor))
