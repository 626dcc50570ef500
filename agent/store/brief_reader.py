"""Runs lookups that usually take microseconds, but may have to wait for the disk.

A lookup runs on a dedicated thread, and the event loop blocks until it ends, for at most `WAIT_S`.
That is much cheaper than an asynchronous hand-over, in which the thread competes with the loop for
the interpreter lock after every statement and then has to wake it. A lookup that takes longer
continues in the background, and the loop does not block again for `PAUSE_S`. Waits in one turn of
the loop are limited to about `TURN_S` together.

The hand-over is skipped while the data is in the page cache: after `CACHED_MIN` consecutive lookups
that read nothing from the disk, and until the first that does. Only Linux reports that per thread.
"""

from __future__ import annotations

import asyncio
import math
import resource
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import Any, TypeVar, cast

Result = TypeVar("Result")
WAIT_S = 0.005  # less would often expire just because another thread holds the interpreter lock
PAUSE_S = 0.05
TURN_S = 0.004
CACHED_MIN = 200
SLOW_S = 0.02  # a lookup that takes this long counts as a disk read, whatever the system reports
_COUNTS_READS = hasattr(resource, "RUSAGE_THREAD") and Path("/proc/self/io").exists()


class BriefReader:
    """Runs one function at a time. For one event loop."""

    def __init__(self) -> None:
        self._jobs: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._available_s = 0.0
        self._blocked_s = 0.0  # reset in the turn after it reaches TURN_S
        self._cached = 0  # consecutive lookups without a disk read
        self._thread = threading.Thread(target=self._work, name="tallyring-brief", daemon=True)
        self._thread.start()

    @property
    def is_available(self) -> bool:
        """Whether `run` may be called: no slow read is recent, and this turn has time left."""
        return self._blocked_s < TURN_S and time.monotonic() >= self._available_s

    async def run(self, function: Callable[[], Result]) -> Result:
        """Return the function's result or raise its exception."""
        if self._cached >= CACHED_MIN:
            return self._observed(function)
        outcome: SimpleQueue[Any] = SimpleQueue()
        began_s = time.monotonic()
        self._jobs.put(partial(self._attempt, function, outcome))
        try:
            result, error = outcome.get(timeout=WAIT_S)
        except Empty:
            self._available_s = math.inf
            ended: Future[None] = Future()
            self._jobs.put(partial(self._resume, ended))
            await asyncio.wrap_future(ended)
            result, error = outcome.get_nowait()
        else:
            self._blocked_s += time.monotonic() - began_s
            if self._blocked_s >= TURN_S:
                asyncio.get_running_loop().call_soon(self._begin_turn)
        if error is not None:
            raise error
        return cast("Result", result)

    def _observed(self, function: Callable[[], Result]) -> Result:
        """Run a function on the calling thread, and note whether it needed the disk."""
        blocks, began_s = blocks_read(), time.monotonic()
        try:
            return function()
        finally:
            is_cached = blocks is not None and blocks == blocks_read()
            is_quick = time.monotonic() - began_s < SLOW_S
            self._cached = self._cached + 1 if is_cached and is_quick else 0

    def _attempt(self, function: Callable[[], object], outcome: SimpleQueue[Any]) -> None:
        try:
            outcome.put((self._observed(function), None))
        except Exception as error:  # noqa: BLE001 -- raised in the caller
            outcome.put((None, error))

    def _begin_turn(self) -> None:
        self._blocked_s = 0.0

    def _resume(self, ended: Future[None]) -> None:
        self._available_s = time.monotonic() + PAUSE_S
        if ended.set_running_or_notify_cancel():
            ended.set_result(None)

    def _work(self) -> None:
        while (job := self._jobs.get()) is not None:
            job()

    def close(self) -> None:
        """Wait for the running function and stop the thread."""
        self._jobs.put(None)
        self._thread.join()
        self._available_s = math.inf


def blocks_read() -> int | None:
    """Return how many blocks the calling thread has read from disks; None if that is unknown."""
    return resource.getrusage(resource.RUSAGE_THREAD).ru_inblock if _COUNTS_READS else None
