"""Writes and deletes large files in steps, on a disk that clients' writes depend on.

The journal's sync waits behind one large sync, and behind the deletion of a large file on a file
system that discards freed blocks. Each step is followed by a pause of the same length.
"""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from agent.store.lock import sync_file

STEP_BYTES = 2 * 2**20
RUN_S = 0.005  # in which a process can write about STEP_BYTES


def sync_step(*paths: Path) -> None:
    """Sync the files that exist. Call it after writing about `STEP_BYTES`."""
    with paced_step():
        for path in paths:
            with suppress(FileNotFoundError), path.open("rb") as file:
                sync_file(file.fileno(), data_only=True)


def pace_own_writes(*paths: Path) -> None:
    """Until this process exits, have a fork stop it for a sync whenever it has changed these files.

    This limits the unwritten data of code that cannot be called in steps. Call it before opening
    SQLite, while no thread holds a lock. A failed sync is also reported to this process's next one.
    """
    writer, modified = os.getpid(), list[int]()
    if os.fork():
        return
    try:
        while os.getppid() == writer:
            if modified != (modified := [path.stat().st_mtime_ns for path in paths]):
                os.kill(writer, signal.SIGSTOP)
                try:
                    sync_step(*paths)
                finally:
                    os.kill(writer, signal.SIGCONT)
            time.sleep(RUN_S)
    finally:
        os._exit(0)


def remove_gradually(path: Path) -> None:
    """Delete a temporary file, if it exists. Other readers of it would see it shrink."""
    with suppress(FileNotFoundError):
        shrink_gradually(path)
        path.unlink()


def shrink_gradually(file: Path | int) -> None:
    """Truncate a file, given by its path or descriptor, to at most `STEP_BYTES`."""
    for size in range(os.stat(file).st_size - STEP_BYTES, 0, -STEP_BYTES):  # noqa: PTH116
        with paced_step():
            os.truncate(file, size)


@contextmanager
def paced_step() -> Iterator[None]:
    """Pause afterwards for as long as the step took."""
    began_s = time.monotonic()
    yield
    time.sleep(time.monotonic() - began_s)
