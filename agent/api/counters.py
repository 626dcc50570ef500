"""Counters: routes that add to the members of board `counters`, and read them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Annotated, cast

import msgspec
from msgspec import UNSET, UnsetType

from agent.api.call import Call
from agent.api.http.bodies import Decoder
from agent.api.http.problem import EntryProblem
from agent.api.http.route import Route
from agent.api.queries import ACK, ACK_CODES, AFTER, KEY_CODES, MAX_LAG, PARTIAL
from agent.api.waiting import wait_stored
from agent.api.writing import KEY_HEADERS, problems_of, submit, submit_one, take_header_key
from agent.boards.definition import COUNTERS
from agent.boards.rules.base import Group
from agent.crdt.total import saturated
from agent.entry import Amount, Entry, KeyText, Name, Time, name_bytes
from agent.errors import EntryError, Malformed, Refused
from agent.limits import BATCH_BYTES_MAX, BATCH_ENTRIES_MAX
from agent.region.consistency import AsOf
from agent.region.writing import Counted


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


CounterBatch = Annotated[
    dict[Name, Amount], msgspec.Meta(min_length=1, max_length=BATCH_ENTRIES_MAX)
]
"""Additions to several counters, by name: all are counted, or none."""

_counter_batch: Decoder[dict[str, int | float]] = Decoder(CounterBatch)
_raw_values: Decoder[dict[str, msgspec.Raw]] = Decoder(dict[str, msgspec.Raw])
_amount: Decoder[int | float] = Decoder(int | float)  # type: ignore[arg-type]


@Route(
    "POST",
    "/v1/counters/{name}",
    "submit",
    (CounterAdd,),
    query=(ACK,),
    codes=("out_of_range", *KEY_CODES, *ACK_CODES),
    headers=KEY_HEADERS,
    boards="counters",
    shard="member",
)
async def add_to_counter(call: Call) -> CounterAnswer:
    """Increment or decrement a counter."""
    body = await call.decode(CounterAdd)
    entry = Entry(call.path("name"), body.by, key=body.key, at=body.at)
    take_header_key(call, entry)
    submitted = await submit_one(call, COUNTERS, entry, member="name", add="by")
    (answer,) = _answers(submitted)
    assert answer is not None, "without `partial`"
    answer.position = submitted.position
    return answer


@Route(
    "GET",
    "/v1/counters/{name}",
    "read",
    query=(AFTER, MAX_LAG),
    codes=("too_stale", "busy"),
    boards="counters",
    shard="member",
)
async def read_counter(call: Call) -> CounterAnswer:
    """Get a counter's value."""
    services, name = call.services, call.path("name")
    member = name_bytes(name, "name")
    await wait_stored(call)
    # The state is older than the snapshot, so the answer includes at least what it claims.
    state = services.queue.state
    fresh = services.freshness.of(state)
    fresh.require(call.query["max_lag_ms"])
    key = (state.catalog.board(COUNTERS).space, member)
    total = await services.readers.read(lambda snapshot: snapshot.total_checked(key))
    return CounterAnswer(name, 0 if total is None else saturated(total.score), *fresh)


@Route(
    "POST",
    "/v1/counters",
    "submit",
    (CounterBatch,),
    query=(ACK, PARTIAL),
    codes=("out_of_range", "member_erased", "not_counted", *ACK_CODES),
    boards="counters",
)
async def add_to_counters(call: Call) -> CountersAnswer:
    """Update several counters.

    The batch is atomic within each shard unless `partial=true`.
    """
    data, media = await call.body(BATCH_BYTES_MAX)
    try:
        body = _counter_batch.decode(data, media)
    except Malformed:
        _refuse_amount(data, media)
        raise
    take_header_key(call, None)
    names = [repr(name[:80]) for name in body]
    entries = [Entry(name, by) for name, by in body.items()]
    try:
        submitted = await submit(call, Group(COUNTERS, entries, range(len(entries))))
    except Refused as error:
        if error.errors:
            error.field = names[error.errors[0].index]
        raise
    refused = [replace(error, field=names[error.index]) for error in submitted.refused]
    problems = problems_of(call, refused)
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


def _refuse_amount(data: bytes, media: str) -> None:
    """Refuse a batch of counters that has a value which is no number, naming the counter."""
    try:
        body = _raw_values.parse(data, media)
    except (msgspec.DecodeError, RecursionError, UnicodeDecodeError):
        return
    for index, (name, value) in enumerate(body.items()):
        try:
            _amount.decode(value, media)
        except Malformed as error:
            field = repr(name[:80])
            errors = (EntryError(index, "malformed", error.detail, field=field),)
            raise Malformed(error.detail, field=field, errors=errors) from None
