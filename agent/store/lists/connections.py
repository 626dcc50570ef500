"""Keeps a few lists open between reads, because opening one costs as much as a lookup."""

from __future__ import annotations

import os
import sqlite3
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import IO, TypeAlias
from urllib.parse import quote

from agent.store.list_changes import is_at, open_unchanging

IDLE_MAX = 16

_Version: TypeAlias = tuple[int, int, int, bytes]


def _version_of(file: IO[bytes]) -> _Version:
    status, change_counter = os.fstat(file.fileno()), os.pread(file.fileno(), 4, 24)
    return status.st_ino, status.st_mtime_ns, status.st_size, change_counter


class OpenLists:
    """Lends read-only connections to one thread at a time."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._idle: dict[str, tuple[_Version, sqlite3.Connection]] = {}
        self._is_closed = False

    @contextmanager
    def connection(self, path: str) -> Iterator[sqlite3.Connection]:
        """A connection to the list at an absolute path. Raises OSError or sqlite3.Error."""
        while True:
            with open_unchanging(path, buffering=0) as file, self._lent(path, file) as db:
                if is_at(file, path):  # or the connection may be to a file that is not locked
                    yield db
                    return

    @contextmanager
    def _lent(self, path: str, file: IO[bytes]) -> Iterator[sqlite3.Connection]:
        version = _version_of(file)
        with self._lock:
            opened, db = self._idle.pop(path, (None, None))
        if db is not None and opened != version:
            db.close()
        if db is None or opened != version:
            uri = f"file:{quote(path)}?immutable=1&mode=ro"
            db = sqlite3.connect(uri, uri=True, check_same_thread=False)
        try:
            yield db
        except BaseException:
            db.close()
            raise
        with self._lock:
            if self._is_closed or path in self._idle or not is_at(file, path):
                db.close()
                return
            self._idle[path] = version, db
            if len(self._idle) > IDLE_MAX:
                self._idle.pop(next(iter(self._idle)))[1].close()

    def release(self, *, permanently: bool = False) -> None:
        """Close the idle connections, which would keep a replaced file on disk."""
        with self._lock:
            self._is_closed |= permanently
            while self._idle:
                self._idle.popitem()[1][1].close()
