"""The waits of `Client` under gevent or eventlet, which let the thread's other greenlets run."""

from __future__ import annotations

import sys
from collections.abc import Callable, Coroutine
from functools import partial
from importlib import import_module
from socket import socket
from time import monotonic
from typing import Any

from tallyring._host.on_thread import Gate, ThreadScheduler

BRIEF_S = 0.0005  # for how long a wait for another thread blocks all greenlets
POLL_MIN_S, POLL_MAX_S = 0.001, 0.02  # between its later checks


class _NotReady(Exception):
    """A wait for a socket has timed out."""


class GreenletScheduler(ThreadScheduler):
    """The greenlets of one thread. `library` is "gevent" or "eventlet"."""

    def __init__(self, library: str) -> None:
        super().__init__()
        self._library: Any = sys.modules[library]
        self._is_gevent = library == "gevent"
        if self._is_gevent:
            self._semaphores = import_module("gevent.lock")
            self._sockets = import_module("gevent.socket")
        else:
            self._semaphores = import_module("eventlet.semaphore")
            self._sockets = import_module("eventlet.hubs")

    def start(self, work: Coroutine[Any, Any, None], on_end: Callable[[], None]) -> None:
        """Use a new greenlet, because servers often kill that of a request."""
        self._library.spawn(partial(super().start, work, on_end))

    def _gate(self) -> Gate:
        semaphore: Gate = self._semaphores.Semaphore(0)
        return semaphore

    def _wait_for_thread(self, lock: Gate, timeout_s: float) -> bool:
        """Poll, because another thread cannot reliably wake a greenlet."""
        deadline, pause_s = monotonic() + timeout_s, POLL_MIN_S
        is_released = lock.acquire(timeout=BRIEF_S)
        while not is_released and monotonic() < deadline:
            self._library.sleep(pause_s)
            is_released = lock.acquire(timeout=0)
            pause_s = min(2 * pause_s, POLL_MAX_S)
        return is_released

    def _is_ready(self, sock: socket, timeout_s: float, *, is_writing: bool) -> bool:
        if self._is_gevent:
            wait = self._sockets.wait_write if is_writing else self._sockets.wait_read
        else:
            wait = partial(self._sockets.trampoline, read=not is_writing, write=is_writing)
        try:
            wait(sock.fileno(), timeout=timeout_s, timeout_exc=_NotReady())
        except _NotReady:
            return False
        return True
