"""Sorts a window's members into a temporary file, from which they are read in pages."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from itertools import islice
from typing import TypeVar

import msgspec

from agent.boards.catalog import BoardWindow
from agent.boards.finals.rows import Ranked
from agent.finals.progress import counter
from agent.finals.standings import PAGE_CELLS, Ordered, Summed
from agent.replica.state import State
from agent.store.lists.list_file import Paced
from agent.store.reads import Snapshot
from agent.store.scratch import temporary_file

Result = TypeVar("Result")

PAGES_PER_CALL = 8

_decode_page = msgspec.msgpack.Decoder(list[Ranked]).decode


def sort_members(
    board_window: BoardWindow,
    state: State,
    page_rows: int,
    report: Callable[[int], None],
    add: Callable[[list[bytes]], None],
    snapshot: Snapshot,
    rest: Paced,
) -> Summed:
    """A scan that reports how many rows it has read, and then adds the pages."""
    step = counter(rest, report, PAGE_CELLS)
    with closing(Ordered(snapshot, board_window, state, step)) as ordered:
        pages = map(msgspec.msgpack.encode, iter(partial(ordered.page, page_rows), []))
        while some := [*islice(pages, PAGES_PER_CALL)]:
            add(some)
            rest()
        return ordered.summed


class SortedPages:
    """The pages of a sort: first added, then read once. Methods raise OSError."""

    def __init__(self) -> None:
        self._file, self._sizes = temporary_file(), list[int]()
        self.next_page = 0

    async def add(self, pages: list[bytes]) -> None:
        """Append some pages."""
        self._sizes += map(len, pages)
        await self._run(partial(self._file.write, b"".join(pages)))

    async def next(self) -> list[Ranked]:
        """The next page; empty at the end."""
        number, self.next_page = self.next_page, self.next_page + 1
        return await self._run(partial(self._read, number)) if number < len(self._sizes) else []

    async def _run(self, function: Callable[[], Result]) -> Result:
        """A single page stays in memory, and is not worth a thread."""
        return await asyncio.to_thread(function) if len(self._sizes) > 1 else function()

    def _read(self, number: int) -> list[Ranked]:
        if number == 0:
            self._file.seek(0)
        return _decode_page(self._file.read(self._sizes[number]))

    def close(self) -> None:
        """Delete the file."""
        with suppress(OSError):  # a full disk can fail the buffered data, which nobody needs
            self._file.close()
