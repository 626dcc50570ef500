"""How an agent or a reader stops: a signal cancels its main task, which cancels its loops."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Callable, Coroutine, Iterable
from typing import Any

import structlog

log = structlog.get_logger("tallyring.stopping")

REPEAT_S = 3.0  # longer than any loop needs to clean up


def cancel_on_signals() -> None:
    """Let SIGTERM and SIGINT cancel the current task."""
    running = asyncio.current_task()
    assert running is not None

    def stop() -> None:
        if not running.cancelling():  # a second signal would cut short how the first one ends it
            running.cancel()

    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop)


async def run_loops(loops: Iterable[Callable[[], Coroutine[Any, Any, object]]]) -> None:
    """Run loops as a TaskGroup does, until the caller is cancelled or one of them fails.

    A cancellation can get lost: if it coincides with an error, `gather` and `TaskGroup` raise only
    the error, which a loop may handle before it continues. This happens when a call fails because
    another shard is stopping too. Cancellations are therefore repeated until the loops have ended.
    """
    owner, event_loop = asyncio.current_task(), asyncio.get_running_loop()
    timer: asyncio.TimerHandle | None = None

    def repeat_later() -> None:
        nonlocal timer
        timer = event_loop.call_later(REPEAT_S, repeat)

    def repeat() -> None:
        # A nested TaskGroup passes on only its first cancellation, so each task gets its own.
        survivors = [task for task in asyncio.all_tasks() - {owner} if task.cancelling()]
        log.info("cancellation_repeated", tasks=len(survivors))
        for task in survivors:
            task.cancel()
        repeat_later()

    async def await_first_cancellation() -> None:
        try:
            await event_loop.create_future()
        finally:
            repeat_later()

    try:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(await_first_cancellation())
            for loop in loops:
                tasks.create_task(loop())
    finally:
        if timer is not None:
            timer.cancel()
