"""A Python game server, which makes the game's calls through a caller. game_server.mjs is its twin.

Each line of the input is a `Play` or a `Repeat` as JSON, and is answered by a line with a `Report`.
Every command reopens the caller, because the servers may have been suspended since the last one.
"""

from __future__ import annotations

import asyncio
import gc
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import accumulate
from random import choices, expovariate

import msgspec

from bench.callers import ASYNC_CALLERS, BLOCKING_CALLERS, Setup


class Play(msgspec.Struct, tag="play"):
    """Make calls at Poisson arrival times. The mappings are by the name of a field of `Calls`.

    limits_s, slow_max: the round ends early once more calls than that have exceeded their limit.
    timeout_s: a slower call counts as failed. The first failure ends the round too.
    """

    setup: Setup
    seconds: float
    calls_per_s: dict[str, float]
    limits_s: dict[str, float]
    slow_max: dict[str, float]
    timeout_s: float


class Repeat(msgspec.Struct, tag="repeat"):
    """Make one kind of call, one at a time. A failure ends the process."""

    setup: Setup
    seconds: float
    call: str


class Timing(msgspec.Struct, array_like=True, gc=False):
    """A call's planned arrival within its round, and the time from then; None if it failed."""

    call: str
    planned_s: float
    latency_s: float | None


class Report(msgspec.Struct):
    """The calls of a command, and this process's CPU time for them. Only `Play` has timings."""

    calls: int
    cpu_s: float
    timings: list[Timing] = []
    first_error: str = ""


class _Round:
    """Plans the arrivals of a `Play`, and records their outcomes from any thread."""

    def __init__(self, play: Play) -> None:
        self._play = play
        self._timings: list[Timing] = []
        self._slow = Counter[str]()  # a lost update only delays the end of a round that has missed
        self._first_error = ""
        self._began_s, self._began_cpu_s = time.monotonic(), time.process_time()

    def elapsed_s(self) -> float:
        return time.monotonic() - self._began_s

    def arrivals(self) -> Iterator[tuple[str, float]]:
        """Yield each call's name and planned time, until the round is over or lost."""
        play = self._play
        names, weights = [*play.calls_per_s], [*accumulate(play.calls_per_s.values())]
        planned_s = 0.0
        while planned_s < play.seconds and not self._first_error:
            (name,) = choices(names, cum_weights=weights)
            if self._slow[name] > play.slow_max[name]:
                return
            yield name, planned_s
            planned_s += expovariate(weights[-1])

    def record(self, name: str, planned_s: float, error: Exception | None) -> None:
        latency_s = self.elapsed_s() - planned_s
        if error is None and latency_s > self._play.timeout_s:
            error = TimeoutError(f"took {latency_s:.1f} s")
        self._timings.append(Timing(name, planned_s, None if error else latency_s))
        if latency_s > self._play.limits_s[name]:
            self._slow[name] += 1
        if error and not self._first_error:
            self._first_error = f"{name}: {error!r}"

    def report(self) -> Report:
        cpu_s = time.process_time() - self._began_cpu_s
        return Report(len(self._timings), cpu_s, self._timings, self._first_error)


async def _run_async(command: Play | Repeat) -> Report:
    async with ASYNC_CALLERS[command.setup.caller](command.setup) as calls:
        for call in calls:  # connect before the measurement
            await call()
        if isinstance(command, Play):
            return await _play_on_tasks(command, calls._asdict())
        call, count = getattr(calls, command.call), 0
        deadline_s, began_cpu_s = time.monotonic() + command.seconds, time.process_time()
        while not count or time.monotonic() < deadline_s:
            await call()
            count += 1
        return Report(count, time.process_time() - began_cpu_s)


def _run_blocking(command: Play | Repeat) -> Report:
    with BLOCKING_CALLERS[command.setup.caller](command.setup) as calls:
        for call in calls:  # connect before the measurement
            call()
        if isinstance(command, Play):
            return _play_on_threads(command, calls._asdict())
        call, count = getattr(calls, command.call), 0
        deadline_s, began_cpu_s = time.monotonic() + command.seconds, time.process_time()
        while not count or time.monotonic() < deadline_s:
            call()
            count += 1
        return Report(count, time.process_time() - began_cpu_s)


async def _play_on_tasks(play: Play, calls: dict[str, Callable[[], Awaitable[object]]]) -> Report:
    round_ = _Round(play)

    async def measure(name: str, planned_s: float) -> None:
        try:
            await calls[name]()
        except Exception as error:  # noqa: BLE001 -- each caller has its own errors
            round_.record(name, planned_s, error)
        else:
            round_.record(name, planned_s, None)

    async with asyncio.TaskGroup() as tasks:
        woke_s = 0.0
        for name, planned_s in round_.arrivals():
            if planned_s > woke_s:  # start all due calls, then let them run
                await asyncio.sleep(planned_s - round_.elapsed_s())
                woke_s = round_.elapsed_s()
            tasks.create_task(measure(name, planned_s))
    return round_.report()


def _play_on_threads(play: Play, calls: dict[str, Callable[[], object]]) -> Report:
    round_ = _Round(play)

    def measure(name: str, planned_s: float) -> None:
        try:
            calls[name]()
        except Exception as error:  # noqa: BLE001 -- each caller has its own errors
            round_.record(name, planned_s, error)
        else:
            round_.record(name, planned_s, None)

    with ThreadPoolExecutor(play.setup.concurrency) as threads:
        for name, planned_s in round_.arrivals():
            if (early_s := planned_s - round_.elapsed_s()) > 0:
                time.sleep(early_s)
            threads.submit(measure, name, planned_s)
    return round_.report()


def main() -> None:
    """Run commands until the input ends."""
    gc.freeze()  # as the servers do
    for line in sys.stdin:
        command = msgspec.json.decode(line, type=Play | Repeat)
        if command.setup.caller in ASYNC_CALLERS:
            report = asyncio.run(_run_async(command))
        else:
            report = _run_blocking(command)
        print(msgspec.json.encode(report).decode(), flush=True)


if __name__ == "__main__":
    main()
