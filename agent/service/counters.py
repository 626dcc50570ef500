"""Actions that update and read counters, which are the members of the board `counters`."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import cast

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.definition import COUNTERS
from agent.boards.rules.counting import BoardEntries
from agent.crdt.total import saturated
from agent.entry import Amount, Entry, KeyText, Time, name_bytes
from agent.errors import Refused
from agent.region.consistency import AsOf
from agent.region.counting import Counted
from agent.service.answers import EntryProblem, Origin, answer_from
from agent.service.corrections import CorrectionRequest, correct
from agent.service.dispatch import Context, FreshRead, RankContext, Request, action, dispatch
from agent.service.score_list import ListScores, NamePage, list_scores
from agent.service.writes import WriteRequest, listed_problems, submit, submit_one


class CounterAnswer(msgspec.Struct):
    """A counter's value, which is 0 if it was never written.

    The response to a single write includes `position`. `duplicate` and `counted_at` are present if
    the idempotency key was already used. The response to a read includes `origin`, and `exists`,
    which is false if the counter was never written or was deleted.
    """

    name: str
    value: int
    as_of: AsOf
    max_lag_ms: int | None
    position: str | UnsetType = UNSET
    duplicate: bool | UnsetType = UNSET
    counted_at: str | UnsetType = UNSET
    origin: Origin | UnsetType = UNSET
    exists: bool | UnsetType = UNSET


class CountersAnswer(msgspec.Struct):
    """The updated counters, in request order.

    With `partial=true`, or if only some shards accept their part, failed increments are listed in
    `refused` and are null in `counters`. Resend one only if its error is `definite`.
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
    board = state.catalog.board(COUNTERS)
    key = (board.space, member)
    total = await services.async_store.read(lambda snapshot: snapshot.total_checked(key))
    value = 0 if total is None else saturated(total.score)
    exists = board.scoring.standing(total) is not None
    return CounterAnswer(name, value, *fresh, origin=services.origin(board), exists=exists)


class CounterValue(msgspec.Struct):
    """A counter in a list."""

    name: str
    value: int


class CounterList(msgspec.Struct):
    """A page sorted bytewise by name. Pass `next` as `cursor` until it is null.

    A page may be short or empty before the last one.
    """

    counters: list[CounterValue]
    next: str | None
    as_of: AsOf
    max_lag_ms: int | None
    origin: Origin | UnsetType = UNSET


@action("read", boards="counters")
async def list_counters(context: Context, request: NamePage) -> CounterList:
    """List counters in name order. Pages neither skip nor repeat one while they are written."""
    listing = ListScores(board=COUNTERS, with_banned=True, **msgspec.structs.asdict(request))
    page = await dispatch(context.services, context.caller, list_scores, listing)
    counters = [CounterValue(row.member, cast("int", row.score)) for row in page.scores]
    return CounterList(counters, page.next, page.as_of, page.max_lag_ms, page.origin)


class CounterSet(msgspec.Struct, forbid_unknown_fields=True):
    """A counter's new value, and optionally a reason for `explain`.

    Concurrent changes are ordered by `at`, then by `key`. Send the same values in every retry, so
    that a retry keeps the increments since the first attempt.
    """

    value: Amount
    at: Time | None = None
    key: KeyText | None = None
    reason: str | None = None


class CounterChange(msgspec.Struct):
    """A counter's value before (`previous`) and after it was set or deleted.

    `changed` is false if this change or a later one was already known.
    """

    name: str
    value: int
    previous: int
    changed: bool
    position: str
    as_of: AsOf
    max_lag_ms: int | None


class _OfCounter(Request):
    name: str

    @property
    def member(self) -> str:
        """The name that selects the shard."""
        return self.name


class SetCounter(_OfCounter):
    """A counter's new value."""

    change: CounterSet


class DeleteCounter(_OfCounter):
    """The counter to delete. The other fields are as in `CounterSet`."""

    at: int | str | None = None
    key: str | None = None
    reason: str | None = None


@action("write", boards="counters", writes=True, placement="member")
async def set_counter(context: Context, request: SetCounter) -> CounterChange:
    """Set a counter. Increments that this agent has not received yet are added to the value."""
    change = request.change
    entry = Entry(request.name, score=change.value, at=change.at, key=change.key)
    return await _change(context, entry, change.reason)


@action("write", boards="counters", writes=True, placement="member")
async def delete_counter(context: Context, request: DeleteCounter) -> CounterChange:
    """Delete a counter. It reads as 0 and is not listed until it is incremented again."""
    entry = Entry(request.name, at=request.at, key=request.key)
    return await _change(context, entry, request.reason)


async def _change(context: Context, entry: Entry, reason: str | None) -> CounterChange:
    request = CorrectionRequest(board=COUNTERS, member=entry.member)
    try:
        result = await correct(context, request, entry, reason or "")
    except Refused as error:
        error.field = {"member": "name", "score": "value"}.get(error.field, error.field)
        raise
    value, previous = result.score["all"] or 0, result.previous["all"] or 0
    return answer_from(CounterChange, result, name=entry.member, value=value, previous=previous)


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
