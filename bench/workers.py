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
from random import random
from threading import Barrier
from typing import Any, NamedTuple

from tallyring import Client, Written

from bench.callers import BLOCKING_CALLERS, NEIGHBORS, Calls, Setup, client_calls, player
from bench.game_process import CALLER_LABELS, HTTP, THREADS, URLLIB3
from bench.load import Clients
from bench.mix import PER_RESULT, TOP
from bench.workload import BOARD

START_S = 60.0  # for all workers to connect
PAGE_AGE_S = 0.5


class Worker(NamedTuple):
    """How a worker makes its calls.

    caller, page_age_s: as in `Setup`.
    has_ranked_write: the write returns the rank and its neighbors, so no read follows it.
    """

    caller: str
    has_ranked_write: bool = False
    page_age_s: float | None = None

    @property
    def label(self) -> str:
        """Its name in figures."""
        ranked = ", ranked write" if self.has_ranked_write else ""
        kept = ", kept page" if self.page_age_s else ""
        return f"{CALLER_LABELS[self.caller]} in blocking workers{ranked}{kept}"


# By system. They take turns in this order, so the agent and the service alternate.
WORKERS = {
    "workers": Worker(THREADS),
    "urllib3-workers": Worker(URLLIB3),
    "ranked-workers": Worker(THREADS, has_ranked_write=True),
    "http-workers": Worker(HTTP),
    "kept-workers": Worker(THREADS, has_ranked_write=True, page_age_s=PAGE_AGE_S),
    "kept-http-workers": Worker(HTTP, page_age_s=PAGE_AGE_S),
}
CLIENT_WORKERS = tuple(name for name, worker in WORKERS.items() if worker.caller == THREADS)
BARE_WORKERS = tuple(name for name in WORKERS if name not in CLIENT_WORKERS)


class Timing(NamedTuple):
    """The time from the start of a write until its response, and until the player's rank."""

    write_s: float
    with_rank_s: float


class Shift(NamedTuple):
    """One round of workers. `start` has one party for each."""

    worker: Worker
    port: int
    players: int
    seconds: float
    start: Barrier


async def play_workers(clients: Clients, shift: Shift) -> list[Timing]:
    """Run the clients' processes at once, and return a timing for each result."""
    timings = await asyncio.gather(*(clients.run(_work, shift) for _ in range(shift.start.parties)))
    return [timing for own in timings for timing in own]


def _work(shift: Shift) -> list[Timing]:
    timings: list[Timing] = []
    with _calls_of(shift) as (calls, rank_after):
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
def _calls_of(shift: Shift) -> Iterator[tuple[Calls[Any], Callable[[Any], object]]]:
    """Yield the game's calls, and the one that gets the player's rank after a write.

    The baseline has no position to wait for, so its rank may lack the write.
    """
    worker, url = shift.worker, f"http://127.0.0.1:{shift.port}"
    setup = Setup(worker.caller, url, BOARD, shift.players, 1, worker.page_age_s)
    if worker.caller != THREADS:
        with BLOCKING_CALLERS[worker.caller](setup) as calls:
            yield calls, lambda _: calls.rank()
        return
    with Client(url) as game:

        def rank_after(write: Written) -> None:
            if write.rank is None:  # a ranked write omits it during overload
                game.rank(BOARD, write.member, around=NEIGHBORS, after=write)

        calls = client_calls(game, setup)
        if worker.has_ranked_write:
            calls = calls._replace(add=lambda: game.add(BOARD, player(setup), 1, around=NEIGHBORS))
        yield calls, rank_after
