"""The components of an agent that actions use."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import AbstractAsyncContextManager, contextmanager, nullcontext
from dataclasses import dataclass, field
from functools import partial
from typing import Any, TypeVar, cast

from prometheus_client import CollectorRegistry

from agent.archive.archiver import Archiver
from agent.backups.schedule import BackupSchedule
from agent.finals.certifier import Certifier
from agent.finals.changes import FinalChanges
from agent.finals.conversion.converter import Converter
from agent.finals.late import LateChanges
from agent.finals.own_part import OwnPart
from agent.finals.previews import Previews
from agent.finals.review_loop import ReviewLoop
from agent.finals.supply import Supply
from agent.gossip.exchange_server import ExchangeServer
from agent.gossip.leaving import Leaving
from agent.leagues.loop import Leagues
from agent.ranks.places import IN_BATCH
from agent.region.counting import count_in
from agent.region.counts import SAMPLES_MAX, Sample
from agent.region.merging import WriteMerger
from agent.region.profiles import ProfileLookup
from agent.region.rank_region import RankRegion
from agent.region.reader_reports import ReaderReports
from agent.region.region import Region
from agent.repair.audit import Auditor
from agent.repair.cell_scrubber import CellScrubber
from agent.repair.redis_scrubber import RedisScrubber
from agent.repair.removed_data import RemovedData
from agent.retention.collector import Collector
from agent.service.tokens import TokenStore
from agent.store.disk_room import DiskRoom

StateT = TypeVar("StateT")
LARGE_ANSWER_ROWS = 100
LARGE_ANSWERS_MAX = 16  # made at once: each holds megabytes until it is written
SMALL_BATCH_READS_MAX = 16  # concurrent reads of a request that still queue as single reads


@dataclass(frozen=True, kw_only=True)
class RankServices(RankRegion):
    """What the actions that read ranks or write entries use. Readers have nothing else.

    registry: collects this process's metrics.
    """

    profiles: ProfileLookup
    registry: CollectorRegistry = field(default_factory=CollectorRegistry)
    large_answers: asyncio.Semaphore = field(
        default_factory=lambda: asyncio.Semaphore(LARGE_ANSWERS_MAX)
    )
    tokens: TokenStore = field(init=False)
    merger: WriteMerger = field(init=False)

    def __post_init__(self) -> None:
        """Create the services that follow from the others."""
        super().__post_init__()
        object.__setattr__(self, "tokens", TokenStore(self.config.auth.tokens_file))
        object.__setattr__(self, "merger", WriteMerger(partial(count_in, self), self.shards.count))

    def room_for(self, rows: int) -> AbstractAsyncContextManager[None]:
        """Wait until an answer of so many rows may be made: of large ones only a few at once."""
        return self.large_answers if rows > LARGE_ANSWER_ROWS else nullcontext()

    @contextmanager
    def batch_of(self, reads: int) -> Iterator[None]:
        """Admit a request's concurrent reads. If they are many, they queue apart from single reads.

        Raises:
            Unavailable: (`busy`) that queue is too long. A batch is rejected before its first read,
                because rejecting some of its reads would waste the others.
        """
        is_large = reads > SMALL_BATCH_READS_MAX
        if is_large:
            self.overload.check_batch(self.ranks.sets.backlog_s(in_batch=True))
        token = IN_BATCH.set(is_large)
        try:
            yield
        finally:
            IN_BATCH.reset(token)


@dataclass(frozen=True, kw_only=True)
class Services(RankServices, Region):
    """The region, plus the components that only an agent's actions and their callers use.

    leaving: removes this agent from the ring.
    readers: the reports of the processes of `agent.readers`.
    """

    exchange_server: ExchangeServer
    leaving: Leaving
    cell_scrubber: CellScrubber
    auditor: Auditor
    collector: Collector
    certifier: Certifier
    final_changes: FinalChanges
    own_part: OwnPart
    late_changes: LateChanges
    supply: Supply
    converter: Converter
    previews: Previews
    reviews: ReviewLoop
    leagues: Leagues
    redis_scrubber: RedisScrubber
    backups: BackupSchedule
    archiver: Archiver
    removed_data: RemovedData
    readers: ReaderReports | None = None
    disk: DiskRoom = field(default_factory=DiskRoom)
    samples: deque[Sample] = field(default_factory=lambda: deque(maxlen=SAMPLES_MAX))
    _states: dict[type, Any] = field(default_factory=dict)

    def check_submit(self, token_sha256: str, boards: Iterable[str]) -> None:
        """Raise Unauthorized or Forbidden unless this agent lets a token submit to the boards."""
        self.tokens.check_submit(token_sha256, boards)

    def tokens_digest(self) -> str:
        """A hash of this agent's tokens, which readers compare with that of their own."""
        return self.tokens.digest()

    def process_state(self, kind: type[StateT]) -> StateT:
        """This agent's one instance of an action's private state, such as a cache."""
        if kind not in self._states:
            self._states[kind] = kind()
        return cast("StateT", self._states[kind])
