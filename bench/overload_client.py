"""One round of the overload benchmark with the Python client. overload_client.mjs is its twin.

The argument is a `Plan` as JSON. Each line of the output is a `Call` as JSON.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import sys
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import NamedTuple

from tallyring import AsyncClient, TallyringError


@dataclass(frozen=True, slots=True)
class Plan:
    """A closed-loop warm-up, followed by `seconds` of measured calls."""

    url: str
    board: str
    warm_up_board: str
    members: int
    concurrency: int  # of a closed loop
    warm_up_s: float
    seconds: float
    arrivals: int = 0  # evenly spaced calls that do not wait for each other; 0 for a closed loop


class Call(NamedTuple):
    """A call that has ended. Times count from the end of the warm-up."""

    planned_s: float
    began_s: float
    ended_s: float
    error: str  # empty after a success


async def closed_loop(
    call: Callable[[], Awaitable[object]], concurrency: int, seconds: float
) -> None:
    """Keep `concurrency` calls in flight for some seconds, and wait for the last ones."""
    deadline_s = time.monotonic() + seconds

    async def repeat() -> None:
        await call()
        while time.monotonic() < deadline_s:
            await call()

    await asyncio.gather(*(repeat() for _ in range(concurrency)))


async def _run(plan: Plan) -> None:
    numbers = itertools.count()

    def add(board: str) -> Awaitable[object]:
        return game.add(board, f"p{next(numbers) % plan.members}", 1)

    def now_s() -> float:
        return time.monotonic() - origin_s

    async def measure(planned_s: float) -> None:
        began_s, error = now_s(), ""
        try:
            await add(plan.board)
        except TallyringError as failure:
            error = getattr(failure, "code", "") or type(failure).__name__
        sys.stdout.write(json.dumps(Call(planned_s, began_s, now_s(), error)) + "\n")
        sys.stdout.flush()

    async with AsyncClient(plan.url) as game:
        await closed_loop(lambda: add(plan.warm_up_board), plan.concurrency, plan.warm_up_s)
        origin_s = time.monotonic()
        if not plan.arrivals:
            await closed_loop(lambda: measure(now_s()), plan.concurrency, plan.seconds)
            return
        async with asyncio.TaskGroup() as tasks:
            woke_s = 0.0
            for index in range(plan.arrivals):
                planned_s = index * plan.seconds / plan.arrivals
                while woke_s < planned_s:  # start all due calls, then let them run
                    await asyncio.sleep(planned_s - now_s())
                    woke_s = now_s()
                tasks.create_task(measure(planned_s))


if __name__ == "__main__":
    asyncio.run(_run(Plan(**json.loads(sys.argv[1]))))
