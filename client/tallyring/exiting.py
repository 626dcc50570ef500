"""Closes the clients that are still open when the process exits."""

from __future__ import annotations

import atexit
import logging
import multiprocessing
import os
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import cache
from typing import Any, TypeVar

T = TypeVar("T")


class ExitSafeExecutor(ThreadPoolExecutor):
    """Still runs calls during interpreter shutdown, when a ThreadPoolExecutor rejects them."""

    def __init__(self, *, ordered: bool = False) -> None:
        super().__init__(1 if ordered else None, "tallyring")
        self._ordered = ordered

    def submit(self, function: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        """Use the pool while the main thread runs, and then a new thread or the caller's."""
        if threading.main_thread().is_alive():
            return super().submit(function, *args, **kwargs)
        future = Future[T]()
        future.set_running_or_notify_cancel()

        def run() -> None:
            try:
                future.set_result(function(*args, **kwargs))
            except Exception as error:  # noqa: BLE001 -- the future's reader gets it
                future.set_exception(error)

        if not self._ordered:
            with suppress(RuntimeError):  # Python 3.12 starts no threads at exit
                threading.Thread(target=run, daemon=True).start()
                return future
        run()
        return future


_closers: dict[Callable[[], None], int] = {}  # with the PID, because a fork inherits them


def register(close: Callable[[], None]) -> None:
    """Call `close` when this process exits, after its non-daemon threads."""
    _closers[close] = os.getpid()
    if multiprocessing.parent_process() is not None and threading.main_thread().is_alive():
        _watch_worker(os.getpid())


def unregister(close: Callable[[], None]) -> None:
    """Undo `register`."""
    _closers.pop(close, None)


@atexit.register  # at import, so that the application's handlers run first and can use a client
def _close_all() -> None:
    for close in [*_closers]:
        try:
            if _closers.get(close) == os.getpid():
                close()
        except Exception:
            logging.getLogger("tallyring").exception("cannot close at exit; entries may be lost")


@cache
def _watch_worker(_pid: int) -> None:
    """A forked multiprocessing worker skips `atexit`, but waits for its threads."""

    def watch() -> None:
        while others := [
            thread
            for thread in threading.enumerate()
            if not thread.daemon and thread.name != "tallyring-exit" and thread.is_alive()
        ]:
            others[0].join()
        _close_all()

    threading.Thread(target=watch, name="tallyring-exit", daemon=False).start()
