"""Probes Redis replicas, so that reads skip those that do not respond.

Discovery is not enough: a primary lists a frozen replica for a minute. Nor are failed reads,
because an agent must raise the alarm even if its readers serve every read.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field, replace

import structlog
from redis.exceptions import RedisError, ResponseError

from agent.errors import words_of
from agent.ranks.client import RankClient
from agent.ranks.connection import Address, Connection
from agent.ranks.countdown import time_limit
from agent.ranks.keys import TAGS

PROBE_S, TIMEOUT_S = 0.5, 1.0
DISCOVERY_S = 5.0
FAILURES_MIN = 3  # consecutive probes; after fewer, a replica is skipped but not reported
UNLISTED_S = 600.0  # then a replica that discovery omits counts as removed, even if it times out

logger = structlog.get_logger()


@dataclass(slots=True)
class Probe:
    """The state of one replica. `listed_s` is when discovery last reported it."""

    connection: Connection = field(default_factory=Connection)
    listed_s: float = 0.0
    failures: int = 0
    error: str = ""


class ReplicaHealth:
    """Follows the replicas from which `client` reads these shards."""

    def __init__(self, client: RankClient, shards: Iterable[int]) -> None:
        self._client, self._tags = client, [TAGS[shard] for shard in shards]
        self._listed_s = -math.inf
        self.probes: dict[Address, Probe] = {}

    def failing(self) -> dict[Address, str]:
        """The replicas to report, each with its last error."""
        return {at: each.error for at, each in self.probes.items() if each.failures >= FAILURES_MIN}

    async def run(self) -> None:
        """Probe until cancelled. Returns at once for a Unix socket, which has no discovery."""
        try:
            while (finder := self._client.finder) is not None:
                if time.monotonic() - self._listed_s >= DISCOVERY_S:
                    # The `ranks` alarm reports a primary that is down, or is not a Redis at all.
                    with suppress(Exception):
                        listed, self._listed_s = await finder.replicas(self._tags), time.monotonic()
                        for address in listed:
                            self.probes.setdefault(address, Probe()).listed_s = self._listed_s
                await asyncio.gather(*(self._check(*each) for each in self.probes.items()))
                self._client.skip({at for at, each in self.probes.items() if each.failures})
                await asyncio.sleep(PROBE_S)
        finally:
            for probe in self.probes.values():
                probe.connection.close()

    async def _check(self, address: Address, probe: Probe) -> None:
        name, timed_out = "{}:{}".format(*address), False
        try:
            await self._ping(address, probe)
        except (RedisError, OSError) as error:
            probe.connection.close()
            timed_out = isinstance(error, TimeoutError)
            probe.failures += 1
            probe.error = "no response" if timed_out else words_of(error)
            if probe.failures == FAILURES_MIN:
                logger.warning("redis_replica_failing", replica=name, error=probe.error)
        else:
            if probe.failures >= FAILURES_MIN:
                logger.info("redis_replica_recovered", replica=name)
            probe.failures = 0
        if self._listed_s - probe.listed_s > (UNLISTED_S if timed_out else 0):
            self.probes.pop(address).connection.close()

    async def _ping(self, address: Address, probe: Probe) -> None:
        if not probe.connection.is_ready:
            probe.connection = Connection()
            async with time_limit(2 * TIMEOUT_S):  # TLS and the login take several round trips
                await probe.connection.open(replace(self._client.endpoint, address=address))
        with suppress(ResponseError):  # an ACL may lack PING
            async with time_limit(TIMEOUT_S):
                await probe.connection.call("PING")
