"""The components through which one agent process serves its whole region."""

from __future__ import annotations

import asyncio
import time
from abc import abstractmethod
from collections.abc import Iterable
from dataclasses import dataclass, field

from agent.gossip.peers import Peers
from agent.projection.projector import Projector
from agent.region.consistency import Position
from agent.region.policy_copies import PolicyCopies
from agent.region.rank_region import RankRegion
from agent.region.rate_limit import Rates
from agent.region.reader_policy import PolicyVersions
from agent.replica.state import State
from agent.shards import ShardId
from agent.store.async_store import AsyncStore
from agent.store.commit_queue import CommitQueue
from agent.store.manual_clock import ManualClock


@dataclass(frozen=True, kw_only=True)
class Region(RankRegion):
    """This shard's components, and its access to the other shards.

    clock: the manual clock; None if entries use system time.
    counts, policy: their `committed` must be called after each commit.
    importing: held throughout a request that imports, so that the next plan includes its commits.
    """

    queue: CommitQueue
    async_store: AsyncStore
    projector: Projector
    peers: Peers
    clock: ManualClock | None = None
    rates: Rates = field(default_factory=lambda: Rates(time.monotonic))
    policy: PolicyCopies = field(init=False)
    policy_versions: PolicyVersions = field(default_factory=PolicyVersions)
    importing: asyncio.Lock = field(default_factory=asyncio.Lock)
    _shard_id: ShardId = field(init=False)

    def __post_init__(self) -> None:
        """Create the derived components."""
        super().__post_init__()
        object.__setattr__(self, "policy", PolicyCopies(self.shards, self.queue, self.async_store))
        object.__setattr__(self, "_shard_id", ShardId(self.shards.own, self.shards.count))

    @property
    def state(self) -> State:
        """This shard's newest state."""
        return self.queue.state

    def board_now_ms(self) -> int:
        """The boards' time in ms since 1970: for entries without `at`, and for ends of windows."""
        return self.now_ms() if self.clock is None else self.clock.now_ms()

    async def refresh_policy(self, _newest: int | None = None, /) -> bool:
        """Return at once, because shard 0 acknowledges a definition once the shards have it."""
        return True

    @abstractmethod
    def check_submit(self, token_sha256: str, boards: Iterable[str]) -> None:
        """Raise Unauthorized or Forbidden unless this agent lets a token submit to the boards."""

    @abstractmethod
    def tokens_digest(self) -> str:
        """A hash of this agent's tokens, which readers compare with that of their own."""

    def position(self, state: State) -> str:
        """The position of a state of this agent: a read `after` it includes all of the state."""
        return Position(state.inc, state.seq, state.lsn).text(self._shard_id)
