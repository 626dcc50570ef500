"""Keeps a few lists open between reads, because opening one costs as much as a lookup."""

from __future__ import annotations

import os
import sqlite3
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TypeAlias
from urllib.parse import quote

IDLE_MAX = 16

_Version: TypeAlias = tuple[int, int, int] | None


def _version_of(path: str) -> _Version:
    try:
        status = os.stat(path)  # noqa: PTH116 -- on the path of every lookup
    except OSError:
        return None
    return status.st_ino, status.st_mtime_ns, status.st_size


def connect_to_list(path: str) -> sqlite3.Connection:
    """Open the finished list at an absolute path."""
    uri = f"file:{quote(path)}?immutable=1&mode=ro"
    return sqlite3.connect(uri, uri=True, check_same_thread=False)


class OpenLists:
    """Lends read-only connections to one thread at a time."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._idle: dict[str, tuple[_Version, sqlite3.Connection]] = {}
        self._is_closed = False

    @contextmanager
    def connection(self, path: str) -> Iterator[sqlite3.Connection]:
        """A connection to the file that is at an absolute path now. Raises sqlite3.Error."""
        version = _version_of(path)
        with self._lock:
            opened, db = self._idle.pop(path, (None, None))
        if db is not None and opened != version:
            db.close()
        if db is None or opened != version:
            db = connect_to_list(path)
        try:
            yield db
        except BaseException:
            db.close()
            raise
        with self._lock:
            if self._is_closed or path in self._idle or _version_of(path) != version:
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
