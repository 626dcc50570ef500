"""Long work on a thread, which rests between its steps and ends when its task is cancelled."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import CancelledError, Future, ThreadPoolExecutor
from typing import Any, Self, TypeVar

from agent.scheduling import pace

Result = TypeVar("Result")

# A job runs in all shards at once, so it takes the longest rests as soon as there are requests.
STEP_S, SERVING_STEP_S = 0.004, 0.0005


class Job:
    """The link between a task and its thread. The task holds it as a context manager.

    Once the task has left the context, `rest` and `wait` raise CancelledError in the thread, which
    therefore closes its own files.

    Args:
        times_max: the length of a rest while requests arrive, as a multiple of its step.
    """

    def __init__(self, times_max: float = pace.REST_TIMES_MAX) -> None:
        self._times_max = times_max
        self._loop = asyncio.get_running_loop()
        self._step_began_s = time.monotonic()
        self._has_ended = False
        self._awaited: Future[Any] = Future()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._has_ended = True
        self._awaited.cancel()

    def begin(self) -> Self:
        """Start the first step now, so that the wait for a thread causes no rest."""
        self._step_began_s = time.monotonic()
        return self

    def rest(self) -> None:
        """Rest if the step has lasted long enough. Call it more than once per millisecond."""
        step_s, is_serving = time.monotonic() - self._step_began_s, pace.is_serving()
        if step_s >= (SERVING_STEP_S if is_serving else STEP_S):
            times = self._times_max if is_serving else pace.REST_TIMES_MIN
            time.sleep(min(pace.REST_S_MAX, times * step_s))
            self._step_began_s = time.monotonic()
        self.check()

    def check(self) -> None:
        """Raise CancelledError if the task has left the context."""
        if self._has_ended:
            raise CancelledError

    def wait(self, call: Callable[[], Coroutine[Any, Any, Result]]) -> Result:
        """Run a coroutine function on the event loop, and return its result."""
        self.check()
        future = asyncio.run_coroutine_threadsafe(call(), self._loop)
        self._awaited = future
        if self._has_ended:  # set by another thread
            future.cancel()
        result = future.result()
        self._step_began_s = time.monotonic()
        return result

    async def run(self, function: Callable[[Job], Result]) -> Result:
        """Run a function on a new thread: jobs would fill the shared pool that their calls need."""
        thread = ThreadPoolExecutor(1, "tallyring-job")
        try:
            return await self._loop.run_in_executor(thread, function, self)
        finally:
            thread.shutdown(wait=False)


async def run_job(
    function: Callable[[Job], Result], times_max: float = pace.REST_TIMES_MAX
) -> Result:
    """Run a function as a job of the current task."""
    with Job(times_max) as job:
        return await job.run(function)
