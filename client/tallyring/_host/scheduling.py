"""Finds the scheduler of the running call, and keeps state for each scheduler."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Coroutine, Hashable
from contextvars import Context, copy_context
from typing import Any, Generic, TypeVar

from tallyring._host import process
from tallyring._host.on_greenlet import GreenletScheduler
from tallyring._host.on_loop import LoopScheduler
from tallyring._host.on_thread import ThreadScheduler, blocking_scheduler
from tallyring._host.scheduler import Scheduler

T = TypeVar("T")


class _Schedulers:
    """Those of this process."""

    def __init__(self) -> None:
        self._after_fork()
        process.reset_after_fork(self)

    def _after_fork(self) -> None:
        self._of_loops: dict[asyncio.AbstractEventLoop, LoopScheduler] = {}
        self._of_greenlets: dict[int, GreenletScheduler] = {}
        self._of_threads = ThreadScheduler()

    def of_loop(self) -> LoopScheduler:
        loop = asyncio.get_running_loop()
        if loop not in self._of_loops:
            for ended in [each for each in [*self._of_loops] if each.is_closed()]:
                self._of_loops.pop(ended, None)
            self._of_loops[loop] = LoopScheduler(loop)
        return self._of_loops[loop]

    def of_thread(self) -> ThreadScheduler:
        library = process.greenlet_library()
        if library is None:
            return self._of_threads
        thread_id = process.unpatched("_thread", "get_ident")()
        if thread_id not in self._of_greenlets:
            self._of_greenlets[thread_id] = GreenletScheduler(library)
        return self._of_greenlets[thread_id]


_schedulers = _Schedulers()


def current() -> Scheduler:
    """The scheduler of the running call."""
    return blocking_scheduler.get() or _schedulers.of_loop()


def is_blocking() -> bool:
    """Whether a blocking call is running. Its thread may have an event loop, which it blocks."""
    return blocking_scheduler.get() is not None


def run_blocking(call: Coroutine[Any, Any, T]) -> T:
    """Run a call on this thread or greenlet, and return its result."""
    if not is_blocking():
        return _schedulers.of_thread().run(call)
    # A signal's handler has interrupted another call, which cannot continue until this one ends.
    # So this one must not wait for that call's batch, page or place in a queue.
    alone = ThreadScheduler()
    try:
        return alone.run(call)
    finally:
        alone.is_closed = True


def context_for_loop() -> Context:
    """A copy of the caller's context, for a task that it starts on another thread's loop."""
    context = copy_context()
    context.run(blocking_scheduler.set, None)
    return context


class PerScheduler(Generic[T]):
    """One value for each scheduler and key, which `create(scheduler, *key)` builds on first use.

    The values of closed schedulers, and those of the parent after a fork, are dropped.
    """

    def __init__(self, create: Callable[..., T]) -> None:
        self._create = create
        self._values: dict[tuple[Scheduler, tuple[Hashable, ...]], T] = {}

    def get(self, *key: Hashable) -> T:
        """The value for the running call."""
        scheduler = current()
        value = self._values.get((scheduler, key))
        if value is None:
            self._drop_unusable()
            value = self._values.setdefault((scheduler, key), self._create(scheduler, *key))
        return value

    def values(self) -> list[T]:
        """The values of all schedulers that can still run."""
        self._drop_unusable()
        return [*self._values.values()]

    def _drop_unusable(self) -> None:
        pid = os.getpid()
        for scheduler, key in self._values.copy():
            if scheduler.is_closed or scheduler.pid != pid:
                self._values.pop((scheduler, key), None)
