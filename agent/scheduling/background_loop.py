"""Background loops: repeat a turn on a timer or when woken, despite named failures."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import NoReturn

from agent.errors import TallyringError, words_of
from agent.scheduling.failure_log import FailureLog

SETTLE_S = 0.02  # after a wake-up, so that what follows it shares the next turn


async def is_set_within(event: asyncio.Event, seconds: float) -> bool:
    """Wait for an event, at most so long; returns whether it is set."""
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await event.wait()
    return event.is_set()


class BackgroundLoop:
    """Repeats a turn until it is cancelled.

    The next turn begins after the seconds that the last one returned (None: no limit), or sooner
    when `wake` is called. A turn that fails with one of `survives` is repeated after `retry_s`, and
    each new text of its error is logged once. Any other exception ends the loop.

    error: why the last turn failed; empty after one that did not.
    """

    def __init__(
        self,
        name: str,
        turn: Callable[[], Awaitable[float | None]],
        *,
        retry_s: float,
        survives: tuple[type[Exception], ...] = (TallyringError,),
    ) -> None:
        self._name = name
        self._turn = turn
        self._retry_s = retry_s
        self._survives = survives
        self._woken = asyncio.Event()
        self._failures = FailureLog("background_loop_failed")
        self.error = ""

    def wake(self) -> None:
        """Begin the next turn soon."""
        self._woken.set()

    async def run(self, first_s: float = 0.0) -> NoReturn:
        """Repeat the turn for ever, the first time after `first_s`."""
        await asyncio.sleep(first_s)
        while True:
            self._woken.clear()
            try:
                pause_s = await self._turn()
            except self._survives as error:
                self.error = words_of(error)
                self._failures.failed(error, loop=self._name)
                await asyncio.sleep(self._retry_s)
                continue
            self.error = ""
            self._failures.succeeded()
            with suppress(TimeoutError):
                async with asyncio.timeout(None if pause_s is None else max(pause_s, SETTLE_S)):
                    await self._woken.wait()
                    await asyncio.sleep(SETTLE_S)
