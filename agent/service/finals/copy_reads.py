"""Reads this shard's copies of final standings, and waits for their indexes."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, TypeVar

from cachetools import LRUCache

from agent.boards.final_rewards import Rewards
from agent.boards.windows.retention_marks import window_fields
from agent.errors import Unavailable
from agent.ranks.coalesce import Coalescer
from agent.service.services import Services
from agent.store.final_copy import CopyReader
from agent.store.final_index import NotIndexed
from agent.store.finals import Held

Result = TypeVar("Result")
INDEX_WAIT_S = 5.0  # below the timeout of calls between shards
POINT_READS_MAX = 64
REWARDS_CACHED = 4_096


_PointRead = tuple[Services, Callable[[CopyReader], Any]]


async def _read_batch(copy: Held, reads: Sequence[_PointRead]) -> list[Any]:
    return await read_copy(reads[0][0], copy, lambda reader: [read(reader) for _, read in reads])


@dataclass(slots=True)
class _State:
    point_reads: Coalescer[Held, _PointRead, Any] = field(
        default_factory=lambda: Coalescer(_read_batch, POINT_READS_MAX)
    )
    rewards: LRUCache[Held, Rewards | None] = field(
        default_factory=lambda: LRUCache(REWARDS_CACHED)
    )


async def read_copy(services: Services, copy: Held, read: Callable[[CopyReader], Result]) -> Result:
    """Read a complete copy. Raises `busy` while it is fetched again, or if indexing takes long."""
    for is_retry in (False, True):
        try:
            return await services.readers.read(lambda snapshot: read(CopyReader(snapshot, copy)))
        except ValueError as error:
            services.certifier.fetch_again(copy)
            raise _busy(copy, str(error)) from error
        except NotIndexed:
            if not is_retry:
                await services.certifier.indexer.wait_for(copy, INDEX_WAIT_S)
    raise _busy(copy, "the final standings are being indexed")


async def read_point(
    services: Services, copy: Held, read: Callable[[CopyReader], Result]
) -> Result:
    """As `read_copy`, for a few rows. Concurrent reads of one copy share a snapshot."""
    result: Result = await services.process_state(_State).point_reads.ask(copy, (services, read))
    return result


def _busy(copy: Held, reason: str) -> Unavailable:
    window = window_fields(copy.space)["window"]
    hint = "retry in a second, or use another agent"
    return Unavailable("busy", f"{window}: {reason}", hint=hint)


async def rewards_of(services: Services, copy: Held) -> Rewards | None:
    """The bands and groupings that were certified with a complete copy."""
    cache = services.process_state(_State).rewards
    if copy not in cache:
        cache[copy] = await read_copy(services, copy, CopyReader.rewards)
    return cache[copy]
