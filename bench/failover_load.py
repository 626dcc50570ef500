"""The game servers of the failover benchmark, and the oracle for their results."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Awaitable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import cycle
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

from tallyring import AsyncClient, Written

from bench.mix import AFTER, RANK, WRITE
from bench.overload_client import closed_loop
from bench.requests import member
from bench.workload import BOARD, first_score

TOP = "top-10 page"
RATES = {WRITE: 116, RANK: 42, TOP: 42}  # per second; an AFTER read also follows each write
BASE = 4
CONCURRENCY = 32  # of the closed loop that measures a game server's capacity


class Request(NamedTuple):
    """A planned request.

    amount: a player's nth result adds BASE**n. Each digit of the score's increase therefore shows
        how often one result was counted, and a lost result cannot hide a doubled one.
    """

    planned_s: float
    kind: str
    player: int
    amount: int = 0


class Outcome(NamedTuple):
    """What the game saw. The client reports the `region` only for writes."""

    request: Request
    sent_s: float
    ended_s: float
    region: str = ""
    error: str = ""
    includes_after: bool = True

    @property
    def wait_s(self) -> float:
        """The time from the planned arrival to the response or error."""
        return self.ended_s - self.request.planned_s


class Capacity(NamedTuple):
    """The most that a game server can send, with the reads that accompany its results."""

    results_per_s: float
    cores: float  # the game server's CPU use at that rate


def plan(
    random: Random, players: range, rate: float, seconds: float, played: Counter[int]
) -> Iterator[Request]:
    """Yield Poisson arrivals with `rate` results per second, which it counts in `played`."""
    at_s = 0.0
    while (at_s := at_s + random.expovariate(rate * sum(RATES.values()) / RATES[WRITE])) < seconds:
        kind, player = random.choices([*RATES], [*RATES.values()])[0], random.choice(players)
        yield Request(at_s, kind, player, BASE ** played[player] if kind == WRITE else 0)
        played[player] += kind == WRITE


def audit(
    writes: Iterable[Outcome], copies: Sequence[Mapping[str, int]]
) -> tuple[set[Request], set[Request]]:
    """Return the results that any copy of the scores lacks, and those that any counts repeatedly.

    A write that raised an error may count once or not at all.
    """
    lost, doubled = set(), set()
    for write in writes:
        request = write.request
        for scores in copies:
            increase = scores.get(member(request.player), 0) - first_score(request.player)
            times = max(increase, 0) // request.amount % BASE
            if times == 0 and not write.error:
                lost.add(request)
            elif times > 1:
                doubled.add(request)
    return lost, doubled


@dataclass(frozen=True, slots=True)
class GameServer:
    """One client with default settings. All times count from `began_s`, on the monotonic clock.

    It sends one request at a time until its nearest region has acknowledged a write, and then
    creates `ready_file`.
    """

    regions: Mapping[str, str]  # by URL, nearest first
    token: str
    ca_file: Path
    requests: Sequence[Request]
    began_s: float
    ready_file: Path

    def play(self) -> list[Outcome]:
        """Send the requests. It blocks, so call it through `Clients.run`."""
        return asyncio.run(self._play())

    def measure_capacity(self, warm_up_s: float, seconds: float) -> Capacity:
        """Like `play`, but ignore the planned times, and repeat the requests in a closed loop."""
        return asyncio.run(self._measure_capacity(warm_up_s, seconds))

    def _now_s(self) -> float:
        return time.monotonic() - self.began_s

    def _client(self) -> AsyncClient:
        return AsyncClient(self.regions, token=self.token, ca_file=self.ca_file)

    async def _send(self, game: AsyncClient, request: Request, outcomes: list[Outcome]) -> None:
        async def record(request: Request, call: Awaitable[Any]) -> Any:
            sent_s, response, failure = self._now_s(), None, ""
            try:
                response = await call
            except Exception as error:  # noqa: BLE001 -- whatever reaches the game is a failure
                failure = f"{request.kind}: {getattr(error, 'code', '') or type(error).__name__}"
            region = self.regions[response.region] if isinstance(response, Written) else ""
            includes = getattr(response, "includes_after", True)
            outcomes.append(Outcome(request, sent_s, self._now_s(), region, failure, includes))
            return response

        name = member(request.player)
        if request.kind == TOP:
            await record(request, game.top(BOARD))
        elif request.kind == RANK:
            await record(request, game.rank(BOARD, name, around=2))
        elif written := await record(request, game.add(BOARD, name, request.amount)):
            read = Request(self._now_s(), AFTER, request.player)
            await record(read, game.rank(BOARD, name, after=written))

    async def _play(self) -> list[Outcome]:
        outcomes: list[Outcome] = []
        home, is_ready = next(iter(self.regions.values())), False
        async with self._client() as game, asyncio.TaskGroup() as tasks:
            for request in self.requests:
                if (early_s := request.planned_s - self._now_s()) > 0:
                    await asyncio.sleep(early_s)
                sending = tasks.create_task(self._send(game, request, outcomes))
                if not is_ready:
                    await sending
                    if is_ready := any(each.region == home for each in outcomes):
                        self.ready_file.touch()
        return outcomes

    async def _measure_capacity(self, warm_up_s: float, seconds: float) -> Capacity:
        requests = cycle(self.requests)
        outcomes: list[Outcome] = []

        def send_next() -> Awaitable[None]:
            return self._send(game, next(requests), outcomes)

        async with self._client() as game:
            await closed_loop(send_next, CONCURRENCY, warm_up_s)
            outcomes.clear()
            began_s, began_cpu_s = time.monotonic(), time.process_time()
            await closed_loop(send_next, CONCURRENCY, seconds)
            elapsed_s, cpu_s = time.monotonic() - began_s, time.process_time() - began_cpu_s
        results = sum(each.request.kind == WRITE and not each.error for each in outcomes)
        return Capacity(results / elapsed_s, cpu_s / elapsed_s)
