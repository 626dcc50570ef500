"""Polls for a condition that another task, thread or process brings about."""

from __future__ import annotations

import asyncio
import inspect
import time
from collections.abc import Callable
from types import FrameType

import psutil

POLL_S, POLL_MAX_S = 0.01, 0.1
REPR_CHARS_MAX = 2_000
_TRUTHY = object()

default_within_s = 100.0  # conftest.py lowers it for quick tests in real time


async def eventually(
    read: Callable[[], object],
    within_s: float | None = None,
    *,
    equals: object = _TRUTHY,
    poll_s: float = POLL_S,
    steady: bool = False,
) -> None:
    """Call `read`, sync or async, until its result is truthy, or matches `equals` if given.

    `within_s` guards against hangs. Do not use it to assert speed.

    A long wait repeats an expensive `read` less often, to leave the CPU to the agents. Set `steady`
    if `read` generates the test's load or must observe a brief state.

    Raises:
        TimeoutError: with the last result and the variables that it was computed from.
    """
    if within_s is None:
        within_s = default_within_s
    last: object = "(the first call did not return)"
    last_frame = None
    began_s = time.monotonic()
    try:
        async with asyncio.timeout(within_s) as deadline:
            while True:
                called_s = time.monotonic()
                result = read()
                frame = getattr(result, "cr_frame", None)
                last = await result if inspect.isawaitable(result) else result
                last_frame = frame
                if last if equals is _TRUTHY else last == equals:
                    return
                read_s, waited_s = time.monotonic() - called_s, called_s - began_s
                backoff_s = 0 if steady else min(10 * read_s, waited_s / 4, POLL_MAX_S)
                await asyncio.sleep(max(poll_s, backoff_s))
    except TimeoutError as error:
        if not deadline.expired():
            raise
        expected = {} if equals is _TRUTHY else {"expected": equals}
        values = {"last value": last, **expected, **_variables(read, last_frame)}
        lines = [f"  {name}: {repr(value)[:REPR_CHARS_MAX]}" for name, value in values.items()]
        raise TimeoutError("\n".join([f"{read} timed out after {within_s:g} s", *lines])) from error


def _variables(read: Callable[[], object], frame: FrameType | None) -> dict[str, object]:
    """Most conditions return only False; their variables show why."""
    if frame is not None:
        return dict(frame.f_locals)
    return dict(inspect.getclosurevars(read).nonlocals) if inspect.isfunction(read) else {}


def has_exited(process):
    """Whether a `psutil.Process` has exited. It can be reaped at any moment."""
    try:
        return not process.is_running() or process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True
