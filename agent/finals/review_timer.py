"""Ends timed reviews: releases a window, or starts one revision and approves that in advance.

Invariant: the released version has every correction before the deadline, and every other act that
changes a prize, except those known only to agents that `certify_after` leaves out.

1. Every shard has heard from every other agent since the deadline.
2. The check has the inputs that the shards reported then, or later ones.
3. The window's marks, read after that, decide between a release and a revision.

Agents that do this concurrently start the same version, and so make one revision.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Protocol, TypeVar

from structlog.typing import FilteringBoundLogger

from agent.boards.finals.protocol import Final
from agent.boards.windows.retention_marks import window_fields
from agent.finals.deadline import deadline_ms, left_out, waits_until_ms
from agent.finals.parts import WindowShare
from agent.finals.reviews import Review, Reviews
from agent.finals.shard_calls import PartQuery, Progress
from agent.replica.final_marks import AddMarks, OverrideFinal, approval_cell
from agent.replica.operation import Operation
from agent.replica.state import State
from agent.scheduling.agenda import Schedule
from agent.store.lists.marks import final_in
from agent.store.reads import Snapshot

Result = TypeVar("Result")

AUTHOR, REASON = "timer", "the review has ended"
LATE_MS = 3_600_000
ATTEMPT_MS = 5_000  # before an agent that starts after the deadline calls a window late


class Host(Protocol):
    """The agent around a `ReviewTimer`. Any awaited call may raise a `TallyringError`."""

    log: FilteringBoundLogger

    def state(self) -> State:
        """The newest durable state."""

    def confirmed_ms(self) -> int | None:
        """The boards' time; None while it is not confirmed."""

    def unreachable(self) -> Collection[str]:
        """The peers that this shard cannot reach."""

    async def parts(self, queries: list[PartQuery]) -> list[Sequence[WindowShare]]:
        """For each query, the part of every other shard."""

    async def read(self, function: Callable[[Snapshot], Result]) -> Result:
        """Run a function over a snapshot."""

    async def submit(self, operation: Operation) -> bool:
        """Commit an operation; returns whether it changed a cell."""


@dataclass(slots=True)
class DueWindow:
    """A held window whose deadline has passed, as of the timer's last attempt.

    seen_ms: when this process first saw that, by the wall clock.
    expected_ms: when it could be released, after the wait for unreachable agents.
    """

    seen_ms: int
    expected_ms: int
    final: Final
    review: Review


class ReviewTimer:
    """Runs in shard 0. `wall_ms` is the clock by which agents report their replication."""

    def __init__(self, host: Host, reviews: Reviews, wall_ms: Callable[[], int]) -> None:
        self._host, self._reviews, self._wall_ms = host, reviews, wall_ms
        self.due: dict[bytes, DueWindow] = {}
        self.deadlines = Schedule[bytes]()  # of the held windows that are not due yet

    def unheard(self, space: bytes, shards: Sequence[Progress]) -> list[str]:
        """The agents that some shard has not heard from since a window's deadline."""
        seen_ms = self.due[space].seen_ms if space in self.due else 0
        return sorted({name for each in shards for name, ms in each.heard.items() if ms < seen_ms})

    def late(self) -> Iterator[tuple[bytes, DueWindow]]:
        """The windows that are still held an hour after they could have been released."""
        now_ms, tried_ms = self._host.confirmed_ms() or 0, self._wall_ms() - ATTEMPT_MS
        for space, due in self.due.items():
            if due.expected_ms + LATE_MS <= now_ms and due.seen_ms <= tried_ms:
                yield space, due

    async def advance(self, space: bytes, shards: Sequence[Progress]) -> None:
        """Check a window, and end its review if that is due. `shards` is empty if unknown."""
        host, since = self._host, self._reviews.dry_runs
        final = await host.read(partial(final_in, space=space))
        if not final.is_held:
            return
        # `shards` is older than this moment, so a new deadline has to wait for the next call.
        due = self.due.get(space)
        self._note_deadline(space, final)
        await self._reviews.refresh(space, final, shards)
        if due is None:
            return
        absent = await self._absent(space, final)
        final = await host.read(partial(final_in, space=space))
        review = await self._reviews.review(space, final, shards, since)
        waits_for = [name for name in self.unheard(space, shards) if name not in absent]
        due.final, due.review = final, review._replace(waits_for=waits_for)
        if shards and final.is_held and not waits_for and (now_ms := host.confirmed_ms()):
            await self._end_review(space, final, review, absent, now_ms)

    def _note_deadline(self, space: bytes, final: Final) -> None:
        now_ms, release_ms = self._host.confirmed_ms(), final.release_ms
        if now_ms is None or release_ms is None or now_ms < release_ms:
            self.deadlines.put(space, release_ms)
            return
        new = DueWindow(self._wall_ms(), release_ms, final, Review(False, "unchecked"))
        due = self.due.setdefault(space, new)
        due.seen_ms = min(due.seen_ms, new.seen_ms)
        if unreachable := self._host.unreachable():
            until_ms = waits_until_ms(final, space, self._host.state(), unreachable)
            due.expected_ms = max(due.expected_ms, until_ms or 0)

    async def _absent(self, space: bytes, final: Final) -> tuple[str, ...]:
        host = self._host
        if deadline_ms(space, host.state()) is None:
            return ()
        (others,) = await host.parts([PartQuery(space)])
        return left_out(final, space, host.state(), host.confirmed_ms(), host.unreachable(), others)

    async def _end_review(
        self, space: bytes, final: Final, review: Review, absent: Collection[str], now_ms: int
    ) -> None:
        host, blocker, current = self._host, review.blocked_by, final.in_force
        assert current is not None
        # An operator's revision is awaited, unless it requires an agent that is left out.
        is_stalled = blocker == "revising" and bool(final.required(absent))
        if blocker is None and not review.needs_revision:
            mark = approval_cell(host.state().shard, space, current.version, now_ms)
            if await host.submit(AddMarks((mark,))):
                host.log.info("final_released", **window_fields(space))
        elif not final.approvals and (
            is_stalled or blocker in (None, "needs_revision", "conflict")
        ):
            version, current_rules = final.next_version, is_stalled and final.current_rules
            terms = (), REASON, AUTHOR, final.known, current_rules
            await host.submit(OverrideFinal(space, version, *terms, ends_review=True))
            host.log.info("final_revised_for_release", **window_fields(space), version=version)
