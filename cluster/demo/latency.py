"""Measures how long a write takes to be visible in another region's Redis.

A probe writes an entry for a new member in one region. After the acknowledgment, it polls the other
regions' Redis until the member appears. Probes run concurrently, so a slow one does not delay the
next. To limit the polling load, the resolution is 1 ms or 5% of the latency, whichever is larger.
"""

from __future__ import annotations

import asyncio
import itertools
import time
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime

import aiohttp
from redis.asyncio import Redis
from redis.exceptions import RedisError

from agent.shards import shard_of
from cluster.local_ring.agent import LocalAgent
from cluster.local_ring.board_spec import BoardSpec

PROBE_BOARD = BoardSpec("probe", "sum", ties="member")
POLL_S = 0.001
POLL_PART = 0.05  # poll interval as a fraction of the probe's elapsed time
VISIBLE_S = 30.0  # after this a probe counts as lost


@dataclass(slots=True)
class Latencies:
    """The outcomes of probes, one for each write and region that reads it.

    ms: the latencies from acknowledged to visible.
    lost: how many were not visible within VISIBLE_S.
    failed: by cause, how many could not be measured, because their write or a read failed.
    """

    ms: list[float] = field(default_factory=list)
    lost: int = 0
    failed: Counter[str] = field(default_factory=Counter)

    @property
    def attempts(self) -> int:
        """The number of probes with any outcome."""
        return len(self.ms) + self.lost + self.failed.total()

    def quantile(self, part: float) -> float | None:
        """A quantile of the latencies; None without probes."""
        if not self.ms:
            return None
        ordered = sorted(self.ms)
        return ordered[min(len(ordered) - 1, int(part * len(ordered)))]


class Prober:
    """Probes the latency between regions; the board `probe` must be defined."""

    def __init__(self, regions: Collection[LocalAgent]) -> None:
        self._regions = {region.name: region for region in regions}
        self._redis = {region.name: Redis.from_url(region.redis_url) for region in regions}
        self._session: aiohttp.ClientSession | None = None
        self._numbers = itertools.count()

    async def __aenter__(self) -> Prober:
        self._session = aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=VISIBLE_S))
        return self

    async def __aexit__(self, *_: object) -> None:
        for redis in self._redis.values():
            await redis.aclose()
        if self._session is not None:
            await self._session.close()

    async def run(
        self, names: Sequence[str], probes_per_s: float, until: Callable[[], bool]
    ) -> Latencies:
        """Probe between these regions until `until()`; each region writes in turn.

        A probe that fails is counted in the result, and is not retried.
        """
        latencies = Latencies()
        writers = itertools.cycle(names)
        async with asyncio.TaskGroup() as group:
            while not until():
                writer = next(writers)
                readers = [name for name in names if name != writer]
                group.create_task(self._probe(writer, readers, latencies))
                await asyncio.sleep(1 / probes_per_s)
        return latencies

    async def _probe(self, writer: str, readers: Sequence[str], latencies: Latencies) -> None:
        assert self._session is not None, "a Prober is used with `async with`"
        member = f"{writer}-{next(self._numbers)}"
        url = f"{self._regions[writer].url}/v1/boards/{PROBE_BOARD.name}/entries"
        try:
            async with self._session.post(url, json={"member": member, "add": 1}) as response:
                document = await response.json()
        except (aiohttp.ClientError, TimeoutError) as error:
            latencies.failed[type(error).__name__] += len(readers)
            return
        if not response.ok:
            latencies.failed[f"{document['code']}, {response.status}"] += len(readers)
            return
        acknowledged = time.perf_counter()
        async with asyncio.TaskGroup() as group:
            for reader in readers:
                group.create_task(self._wait_until_ranked(reader, member, acknowledged, latencies))

    async def _wait_until_ranked(
        self, reader: str, member: str, acknowledged: float, latencies: Latencies
    ) -> None:
        redis, keys = self._redis[reader], self._regions[reader].keys(f"{PROBE_BOARD.name}:all")
        key = keys[shard_of(member.encode(), len(keys))]
        try:
            async with asyncio.timeout(VISIBLE_S):
                while await redis.zscore(key, member) is None:
                    elapsed_s = time.perf_counter() - acknowledged
                    await asyncio.sleep(max(POLL_S, elapsed_s * POLL_PART))
        except TimeoutError:
            latencies.lost += 1
        except RedisError as error:
            latencies.failed[type(error).__name__] += 1
        else:
            latencies.ms.append((time.perf_counter() - acknowledged) * 1000)


async def reported_lag_ms(session: aiohttp.ClientSession, region: LocalAgent) -> int | None:
    """The `max_lag_ms` that a region reports; None if it is unknown, or the request fails."""
    url = f"{region.url}/v1/boards/{PROBE_BOARD.name}/entries?limit=1"
    with suppress(aiohttp.ClientError, TimeoutError):
        async with session.get(url) as response:
            lag_ms: int | None = (await response.json()).get("max_lag_ms")
            return lag_ms
    return None


async def until_included(
    regions: Collection[LocalAgent], since_ms: int, board: str = PROBE_BOARD.name
) -> int:
    """Wait until every region's Redis has all writes up to `since_ms`.

    Returns the Unix time in ms at which that was observed. This trusts the `as_of` that agents
    report for `board`; it does not check the data.
    """
    async with aiohttp.ClientSession() as session:
        for region in regions:
            while not await _includes(  # noqa: ASYNC110 -- a remote agent has no event
                session, f"{region.url}/v1/boards/{board}/entries?limit=1", since_ms, len(regions)
            ):
                await asyncio.sleep(0.02)
    return time.time_ns() // 1_000_000


async def _includes(session: aiohttp.ClientSession, url: str, since_ms: int, regions: int) -> bool:
    async with session.get(url) as response:
        if response.status != 200:
            return False
        as_of = (await response.json())["as_of"].values()
    return len(as_of) == regions and all(
        at is not None and datetime.fromisoformat(at).timestamp() * 1000 >= since_ms for at in as_of
    )
