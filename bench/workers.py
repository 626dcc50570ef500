"""Plays the game from blocking workers, as under gunicorn, Rails or PHP.

Each worker is a process with one call in flight, so the latency of its calls limits its rate. It
finishes a match with a write and the player's rank, and then makes the result's other reads.
"""

from __future__ import annotations

import asyncio
import gc
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from multiprocessing import get_context
from random import random
from threading import Barrier
from typing import Any, NamedTuple

from tallyring import Client

from bench.callers import NEIGHBORS, Calls, Setup, bare_urllib3, client_calls
from bench.load import Clients
from bench.mix import PER_RESULT, TOP
from bench.workload import BOARD

WORKERS, BARE_WORKERS = "workers", "urllib3-workers"
START_S = 60.0  # for all workers to connect


class Timing(NamedTuple):
    """The time from the start of a write until its response, and until the player's rank."""

    write_s: float
    with_rank_s: float


class _Shift(NamedTuple):
    setup: Setup
    seconds: float
    start: Barrier


async def play_workers(
    clients: Clients, count: int, caller: str, port: int, players: int, seconds: float
) -> list[Timing]:
    """Run `count` of the clients' processes at once, and return a timing for each result."""
    setup = Setup(caller, f"http://127.0.0.1:{port}", BOARD, players, 1, None)
    with get_context("spawn").Manager() as manager:
        shift = _Shift(setup, seconds, manager.Barrier(count))
        timings = await asyncio.gather(*(clients.run(_work, shift) for _ in range(count)))
    return [timing for own in timings for timing in own]


def _work(shift: _Shift) -> list[Timing]:
    timings: list[Timing] = []
    with _calls_of(shift.setup) as (calls, rank_after):
        rank_after(calls.add())  # connect before the measurement
        calls.top()
        gc.freeze()  # as the servers do
        shift.start.wait(START_S)
        end_s = time.monotonic() + shift.seconds
        while (began_s := time.monotonic()) < end_s or not timings:
            write = calls.add()
            written_s = time.monotonic()
            rank_after(write)
            timings.append(Timing(written_s - began_s, time.monotonic() - began_s))
            calls.top()
            if random() < PER_RESULT[TOP] - 1:
                calls.top()
                calls.rank()
    return timings


@contextmanager
def _calls_of(setup: Setup) -> Iterator[tuple[Calls[Any], Callable[[Any], object]]]:
    """Yield the game's calls, and the rank read that follows a write.

    The baseline has no position to wait for, so its rank may lack the write.
    """
    if setup.caller == BARE_WORKERS:
        with bare_urllib3(setup) as calls:
            yield calls, lambda _: calls.rank()
        return
    with Client(setup.url) as game:
        yield (
            client_calls(game, setup),
            lambda write: game.rank(BOARD, write.member, around=NEIGHBORS, after=write),
        )
