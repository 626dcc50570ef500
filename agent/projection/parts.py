"""What the parts of one projector share: the log, the writer to Redis, settings and counts."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar

from agent.config import ProjectionSection
from agent.projection.conditional_writer import ConditionalWriter
from agent.projection.memory import Memory
from agent.projection.status import Counts
from agent.projection.window import Clock, WindowId
from agent.replica.state import State
from agent.store.async_store import AsyncStore

Result = TypeVar("Result")


@dataclass(frozen=True, slots=True)
class Parts:
    """What the parts of one projector share.

    async_store, state: of this agent's file, and its durable state now.
    now_ms: the system's clock; clock: that of the boards.
    details: the setting `redis.details`.
    memory: the windows that Redis has evicted or had no room for.
    touch_s: how often the watermark moves while nothing changes.
    on_progress: called when the ranks include more.
    on_swapped: called with each filled window and the number of its members.
    """

    writer: ConditionalWriter
    async_store: AsyncStore
    state: Callable[[], State]
    now_ms: Callable[[], int]
    clock: Clock
    section: ProjectionSection
    details: bool
    counts: Counts
    memory: Memory
    touch_s: float
    on_progress: Callable[[], None]
    on_swapped: Callable[[WindowId, int], None]

    async def read(self, function: Callable[..., Result], **arguments: Any) -> Result:
        """Run a function over a snapshot of the file, and renew the lease meanwhile."""
        read = partial(function, **arguments)
        return await self.writer.keep(partial(self.async_store.read, read))
