"""Builds the components of a reader."""

from __future__ import annotations

import asyncio
import time
from contextlib import AsyncExitStack
from dataclasses import dataclass

from redis.exceptions import RedisError

from agent.config import Config
from agent.errors import TallyringError
from agent.gossip.ring_secret import Secrets
from agent.node import physical_ms
from agent.ranks.client import RankClient, hint_for
from agent.ranks.keys import Watermark, watermark_in
from agent.ranks.rank_store import RankStore
from agent.reader.agent_search import AgentSearch
from agent.region.merged_ranks import region_ranks
from agent.region.profiles import ProfileLookup
from agent.region.reader_policy import PolicyFollower, PolicyVersion
from agent.region.shard_client import Shards
from agent.region.standings import Standings
from agent.scheduling.background_loop import BackgroundLoop
from agent.service.services import RankServices

POLL_S = 0.5


class WatermarkPoller:
    """Follows shard 0's watermark in the primary, which shows whether a replica keeps up.

    unreached: why no poll has succeeded yet, without addresses or credentials. It is None from the
        first success on, even if Redis was empty or fails later.
    """

    follows = False

    def __init__(self, client: RankClient) -> None:
        self._client = client
        self.watermark: Watermark | None = None
        self.unreached: str | None = "connecting"
        self.moved = asyncio.Event()
        self.loop = BackgroundLoop(
            "watermark", self._turn, retry_s=POLL_S, survives=(RedisError, OSError, TallyringError)
        )

    def recheck(self) -> None:
        """Poll again soon."""
        self.loop.wake()

    async def _turn(self) -> float:
        before = self.watermark
        try:
            (fields,) = await self._client.hashes([self._client.keys.watermark])
        except (RedisError, OSError) as error:
            if self.unreached is not None:
                self.unreached = f"{type(error).__name__}: {hint_for(error)}"
            raise
        self.unreached = None
        now = self.watermark = watermark_in(fields)
        if now is not None and (before is None or before.lsn != now.lsn):
            self.moved.set()
            self.moved = asyncio.Event()
        return POLL_S


@dataclass(frozen=True, kw_only=True)
class ReaderServices(RankServices):
    """Rank services whose definitions are a copy of shard 0's."""

    follower: PolicyFollower
    poller: WatermarkPoller

    @property
    def state(self) -> PolicyVersion:
        """The newest copy; it is empty until shard 0 has responded."""
        return self.follower.version

    def tokens_differ(self) -> bool | None:
        """Whether this reader's tokens differ from shard 0's; None if those are unknown."""
        digest = self.follower.tokens_digest
        return None if digest is None else digest != self.tokens.digest()

    def board_now_ms(self) -> int:
        """The boards' time in ms since 1970."""
        return self.follower.board_now_ms()

    async def refresh_policy(self, newest: int | None = None, /) -> bool:
        """Fetch shard 0's newest definitions; returns whether it responded."""
        return newest == self.state.number or await self.follower.refresh()


def reader_services(stack: AsyncExitStack, config: Config) -> ReaderServices:
    """Build a reader's components, which close with `stack`. Nothing is connected yet."""
    secrets, redis = Secrets(config.ring.secret_file, time.monotonic), config.redis
    store = RankStore(redis.url, redis.timeout_s, None, replica=redis.read == "replica")
    stack.push_async_callback(store.close)
    shards = Shards(config, secrets.current, is_reader=True)
    stack.push_async_callback(shards.close)
    follower = PolicyFollower(shards, physical_ms, AgentSearch(config, shards).run)
    poller = WatermarkPoller(store.reads)
    standings = Standings(None, shards)
    ranks = region_ranks(shards, config, store, None, poller, standings.of)
    return ReaderServices(
        config=config,
        secrets=secrets,
        shards=shards,
        ranks=ranks,
        standings=standings,
        profiles=ProfileLookup(store.reads, None, shards, ranks.sets.owners),
        now_ms=follower.now_ms,
        follower=follower,
        poller=poller,
    )
