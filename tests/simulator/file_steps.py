"""Steps that a store takes on its files; its process may die between any two."""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any
from unittest import mock

Files = Mapping[str, bytes]
"""The files of a folder, by their relative paths."""


def files_in(folder: Path) -> dict[str, bytes]:
    """The files that a crash leaves, without SQLite's `-shm` file, which SQLite rebuilds."""
    paths = sorted(path for path in folder.rglob("*") if not path.name.endswith("-shm"))
    return {str(path.relative_to(folder)): path.read_bytes() for path in paths if path.is_file()}


@contextmanager
def before_each_step(act: Callable[[], None], *open_already: sqlite3.Connection) -> Iterator[None]:
    """Call `act` before each write, second half of a write, sync, renaming, removal and statement.

    Background jobs finish before their submitter continues. Otherwise `act` would run on two
    threads at once, and removing a trace callback while it runs would deadlock the interpreter.

    Args:
        open_already: idle connections to watch, besides those that are opened meanwhile.
    """
    watched = [*open_already]

    def before(function: Callable[..., Any]) -> Callable[..., Any]:
        def called(*arguments: Any, **named: Any) -> Any:
            act()
            return function(*arguments, **named)

        return called

    def in_halves(pwrite: Callable[[int, bytes, int], int]) -> Callable[..., int]:
        def called(file: int, data: bytes, at: int) -> int:
            act()
            written = pwrite(file, data[: len(data) // 2], at)
            act()
            return written + pwrite(file, data[written:], at + written)

        return called

    def watch(connection: sqlite3.Connection) -> None:
        connection.set_trace_callback(lambda _statement: act())

    def watching(connect: Callable[..., sqlite3.Connection]) -> Callable[..., sqlite3.Connection]:
        def called(*arguments: Any, **named: Any) -> sqlite3.Connection:
            watched.append(connect(*arguments, **named))
            watch(watched[-1])
            return watched[-1]

        return called

    submit = ThreadPoolExecutor.submit

    def submit_and_wait(*arguments: Any, **named: Any) -> Future[Any]:
        wait([job := submit(*arguments, **named)])
        return job

    with ExitStack() as stack:
        stack.enter_context(mock.patch.object(ThreadPoolExecutor, "submit", submit_and_wait))
        for name in ("write", "fsync", "fdatasync", "ftruncate", "unlink", "replace"):
            stack.enter_context(mock.patch.object(os, name, before(getattr(os, name))))
        stack.enter_context(mock.patch.object(os, "pwrite", in_halves(os.pwrite)))
        stack.enter_context(mock.patch.object(sqlite3, "connect", watching(sqlite3.connect)))
        for connection in open_already:
            watch(connection)
        try:
            yield
        finally:
            for connection in watched:
                with suppress(sqlite3.ProgrammingError):  # it is closed
                    connection.set_trace_callback(None)
