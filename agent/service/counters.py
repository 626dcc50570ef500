"""Actions that update and read counters, which are the members of the board `counters`."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import cast

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.definition import COUNTERS
from agent.boards.rules.base import BoardEntries
from agent.crdt.total import saturated
from agent.entry import Amount, Entry, KeyText, Time, name_bytes
from agent.errors import Refused
from agent.region.consistency import AsOf
from agent.region.counting import Counted
from agent.service.answers import EntryProblem
from agent.service.dispatch import Context, FreshRead, RankContext, action
from agent.service.writes import WriteRequest, listed_problems, submit, submit_one


class CounterAnswer(msgspec.Struct):
    """A counter's value, which is 0 if it was never written.

    The response to a single write includes `position`. `duplicate` and `counted_at` are present if
    the idempotency key was already used.
    """

    name: str
    value: int
    as_of: AsOf
    max_lag_ms: int | None
    position: str | UnsetType = UNSET
    duplicate: bool | UnsetType = UNSET
    counted_at: str | UnsetType = UNSET


class CountersAnswer(msgspec.Struct):
    """The updated counters, in request order.

    With `partial=true`, rejected increments are listed in `refused` and are null in `counters`.
    """

    position: str
    counters: Sequence[CounterAnswer | None]
    refused: list[EntryProblem] | UnsetType = UNSET


class CounterAdd(msgspec.Struct, forbid_unknown_fields=True):
    """A counter increment. `by` may be negative.

    `key` is an idempotency key that deduplicates retries across regions. It requires `at`, the
    event time as RFC 3339 or Unix milliseconds, unless it is a UUIDv7 or ULID, which contain a
    timestamp.
    """

    by: Amount
    key: KeyText | None = None
    at: Time | None = None


class AddToCounter(WriteRequest):
    """An increment of one counter."""

    name: str
    increment: CounterAdd


@action("submit", boards="counters", writes=True, placement="entries")
async def add_to_counter(context: RankContext, request: AddToCounter) -> CounterAnswer:
    """Increment or decrement a counter."""
    increment = request.increment
    entry = Entry(request.name, increment.by, key=increment.key, at=increment.at)
    submitted = await submit_one(context, request, COUNTERS, entry, member="name", add="by")
    (answer,) = _answers(submitted)
    assert answer is not None, "without `partial`"
    answer.position = submitted.position
    return answer


class ReadCounter(FreshRead):
    """The counter to read."""

    name: str

    @property
    def member(self) -> str:
        """The name that selects the shard."""
        return self.name

    def check_before_waiting(self) -> None:
        """Reject an invalid name."""
        name_bytes(self.name, "name")


@action("read", boards="counters", placement="member")
async def read_counter(context: Context, request: ReadCounter) -> CounterAnswer:
    """Get a counter's value."""
    services, name = context.services, request.name
    member = name_bytes(name, "name")
    # The state is older than the snapshot, so the answer includes at least what it claims.
    state = services.queue.state
    fresh = services.freshness.of(state)
    key = (state.catalog.board(COUNTERS).space, member)
    total = await services.async_store.read(lambda snapshot: snapshot.total_checked(key))
    return CounterAnswer(name, 0 if total is None else saturated(total.score), *fresh)


class AddToCounters(WriteRequest):
    """Increments by counter name."""

    amounts: dict[str, int | float]


@action("submit", boards="counters", writes=True)
async def add_to_counters(context: RankContext, request: AddToCounters) -> CountersAnswer:
    """Update several counters.

    The batch is atomic within each shard unless `partial=true`.
    """
    names = [repr(name[:80]) for name in request.amounts]
    entries = [Entry(name, by) for name, by in request.amounts.items()]
    try:
        submitted = await submit(
            context, request, BoardEntries(COUNTERS, entries, range(len(entries)))
        )
    except Refused as error:
        if error.errors:
            error.field = names[error.errors[0].index]
        raise
    refused = [replace(error, field=names[error.index]) for error in submitted.refused]
    problems = listed_problems(request, refused)
    return CountersAnswer(submitted.position, _answers(submitted), problems)


def _answers(submitted: Counted) -> list[CounterAnswer | None]:
    return [
        None
        if answer is None
        else CounterAnswer(
            answer.member,
            cast("int", answer.score["all"]),
            *submitted.fresh,
            duplicate=answer.duplicate,
            counted_at=answer.counted_at,
        )
        for answer in submitted.answers
    ]
