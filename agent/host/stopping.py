"""How an agent or a reader stops: a signal cancels its main task, which cancels its loops."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import structlog

log = structlog.get_logger("tallyring.stopping")

REPEAT_S = 3.0  # longer than any loop needs to clean up
STANDARD_ERROR = 2


def ignore_stray_signals() -> None:
    """Let this process and its children survive the signals of log rotation and reload hooks.

    A process that logs to a terminal still stops when that is closed, unless `nohup` started it.
    """
    needs_terminal = os.isatty(STANDARD_ERROR) and signal.getsignal(signal.SIGHUP) != signal.SIG_IGN
    signal.signal(signal.SIGHUP, _stop_without_terminal if needs_terminal else signal.SIG_IGN)
    for number in (signal.SIGUSR1, signal.SIGUSR2):
        signal.signal(number, signal.SIG_IGN)


def _stop_without_terminal(_number: int, _frame: object) -> None:
    if not os.isatty(STANDARD_ERROR):  # a terminal that was closed no longer counts as one
        signal.raise_signal(signal.SIGTERM)


@asynccontextmanager
async def cancelled_by_signals() -> AsyncIterator[AsyncExitStack]:
    """Let SIGTERM and SIGINT cancel the block. No signal interrupts the clean-ups on its stack."""
    task = asyncio.current_task()
    assert task is not None
    is_stopping = False

    def stop() -> None:
        nonlocal is_stopping
        if not is_stopping:
            is_stopping = True
            task.cancel()

    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop)
    async with AsyncExitStack() as stack:
        try:
            yield stack
        finally:
            is_stopping = True
            # Before Python 3.11.3, a timeout in a task that is being cancelled raises
            # CancelledError instead of TimeoutError, which would skip a clean-up's error handling.
            while task.cancelling():
                task.uncancel()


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
