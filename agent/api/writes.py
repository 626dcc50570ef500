"""Adapters for writes: the Idempotency-Key header, and bodies that need their own decoding."""

from __future__ import annotations

import re
from typing import Annotated

import msgspec

from agent.api.call import RankCall
from agent.api.http.bodies import Decoder, media_of
from agent.entry import Amount, BoardEntry, Entry, Name
from agent.errors import EntryError, Malformed
from agent.limits import BATCH_ENTRIES_MAX
from agent.service.validation import path_of, refuse

KEY_HEADER = "Idempotency-Key"
KEY_HEADERS = ((KEY_HEADER, "The `key` of a single entry, bare or in double quotes."),)
# The IETF draft's syntax: a structured field string (RFC 8941), whose parameters are ignored.
_QUOTED_KEY = re.compile(r'"((?:[^"\\]|\\["\\])*)"(?:; *[a-z*].*)?')
_Many = msgspec.Meta(min_length=1, max_length=BATCH_ENTRIES_MAX)


class EntryBatch(msgspec.Struct, forbid_unknown_fields=True):
    """A batch of entries for one board."""

    entries: Annotated[list[Entry], _Many]


class BoardEntryBatch(msgspec.Struct, forbid_unknown_fields=True):
    """A batch of entries for several boards."""

    entries: Annotated[list[BoardEntry], _Many]


_entry: Decoder[Entry] = Decoder(Entry)
_entry_batch: Decoder[EntryBatch] = Decoder(EntryBatch)
_board_entry_batch: Decoder[BoardEntryBatch] = Decoder(BoardEntryBatch)

CounterBatch = Annotated[
    dict[Name, Amount], msgspec.Meta(min_length=1, max_length=BATCH_ENTRIES_MAX)
]
"""Additions to several counters, by name."""

_counter_batch: Decoder[dict[str, int | float]] = Decoder(CounterBatch)
_raw_values: Decoder[dict[str, msgspec.Raw]] = Decoder(dict[str, msgspec.Raw])
_amount: Decoder[int | float] = Decoder(int | float)  # type: ignore[arg-type]


async def keyed(call: RankCall) -> object:
    """Run a single write whose `key` may come from the header."""
    request = await call.bind()
    write = getattr(request, call.route.body) if call.route.body else request
    write.key = _key_of(call, write.key)
    return await call.run(request)


async def with_data(call: RankCall) -> object:
    """Run an action whose rows have `data`, which stays in the encoding of the body."""
    return await call.run(await call.bind(data_format=media_of(call.request)))


async def entry_or_batch(call: RankCall) -> object:
    """Write a body that is either one entry or a batch."""
    data, media = await call.body()
    entries = _decode_entries(data, media)
    if isinstance(entries, Entry):
        entries.key = _key_of(call, entries.key)
    else:
        _reject_key(call)
    return await call.run(await call.bind(entries=entries, data_format=media))


async def board_batch(call: RankCall) -> object:
    """Write a batch for several boards."""
    data, media = await call.body()
    entries = _board_entry_batch.decode(data, media).entries
    _reject_key(call)
    return await call.run(await call.bind(entries=entries, data_format=media))


async def counter_batch(call: RankCall) -> object:
    """Write a batch of counters."""
    data, media = await call.body()
    try:
        amounts = _counter_batch.decode(data, media)
    except Malformed:
        _refuse_amount(data, media)
        raise
    _reject_key(call)
    return await call.run(await call.bind(amounts=amounts))


def _key_of(call: RankCall, given: str | None) -> str | None:
    """Return a write's idempotency key. The header must agree with a `given` one."""
    key = call.request.headers.get(KEY_HEADER)
    if key is None:
        return given
    if given != key and (quoted := _QUOTED_KEY.fullmatch(key)):
        key = re.sub(r"\\(.)", r"\1", quoted[1])
    if given not in (None, key):
        raise Malformed("does not match `key` in the body", field=KEY_HEADER)
    return key


def _reject_key(call: RankCall) -> None:
    if KEY_HEADER in call.request.headers:
        raise Malformed(
            "only valid for a single entry; in a batch, set `key` on each entry", field=KEY_HEADER
        )


def _decode_entries(data: bytes, media: str) -> Entry | list[Entry]:
    """Decode a single entry or a batch.

    Both types are strict, so at most one fits. If neither does, the error comes from the type that
    got past the top-level field names.
    """
    if b"entries" not in data:
        return _entry.decode(data, media)
    try:
        return _entry_batch.parse(data, media).entries
    except (msgspec.DecodeError, RecursionError, UnicodeDecodeError) as error:
        as_batch: Exception = error
    try:
        return _entry.parse(data, media)
    except (msgspec.DecodeError, RecursionError, UnicodeDecodeError) as as_single:
        if path_of(as_single) and not path_of(as_batch):
            refuse(as_single, Entry)
        refuse(as_batch, EntryBatch)


def _refuse_amount(data: bytes, media: str) -> None:
    """Raise Malformed, naming the counter, if a value in the batch is not a number."""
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
