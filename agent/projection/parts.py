"""The dependencies that a projector's components share."""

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
    """The store, Redis writer, settings and counters of one projector.

    async_store, state: this agent's database, and its current durable state.
    now_ms: the system clock.
    clock: the board clock, by which windows begin and end.
    details: the setting `redis.details`.
    memory: tracks the windows that Redis evicted or had no memory for.
    touch_s: the interval at which the watermark is renewed while nothing changes.
    on_progress: called when the ranks include more writes.
    on_swapped: called with each filled window and its number of members.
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
        """Run a function on a database snapshot, renewing the lease meanwhile."""
        read = partial(function, **arguments)
        return await self.writer.with_lease(partial(self.async_store.read, read))
