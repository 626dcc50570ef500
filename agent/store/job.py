"""Long work on a thread, which rests between its steps and ends when its task is cancelled."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from concurrent.futures import CancelledError, Future
from typing import Any, Self, TypeVar

from agent.store.pace import Pace

Result = TypeVar("Result")


class Job:
    """The link between a task and its thread. The task holds it as a context manager.

    Once the task has left the context, `rest` and `wait` raise CancelledError in the thread, which
    therefore closes its own files.
    """

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._pace = Pace()
        self._has_ended = False
        self._awaited: Future[Any] = Future()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._has_ended = True
        self._awaited.cancel()

    def rest(self) -> None:
        """Rest after a step of a few milliseconds."""
        self._pace()
        if self._has_ended:
            raise CancelledError

    def wait(self, call: Callable[[], Coroutine[Any, Any, Result]]) -> Result:
        """Run a coroutine function on the event loop, and return its result."""
        if self._has_ended:
            raise CancelledError
        future = asyncio.run_coroutine_threadsafe(call(), self._loop)
        self._awaited = future
        if self._has_ended:
            future.cancel()  # type: ignore[unreachable]  # set by another thread
        result = future.result()
        self._pace = Pace()
        return result


async def run_job(function: Callable[[Job], Result]) -> Result:
    """Run a function on a thread, as a job of the current task."""
    with Job() as job:
        return await asyncio.to_thread(function, job)
