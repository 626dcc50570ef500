"""HTTP side of writes: the idempotency key header, `ack` and `partial`."""

from __future__ import annotations

import re
from collections.abc import Sequence

from msgspec import UNSET, UnsetType

from agent.api.call import Call
from agent.api.http.bodies import JSON, media_of
from agent.api.http.problem import EntryProblem, entry_problems
from agent.boards.rules.base import Group
from agent.entry import Entry
from agent.errors import (
    EntryError,
    Malformed,
    Refused,
)
from agent.region.writing import Counted, WriteOptions, write

KEY_HEADER = "Idempotency-Key"
KEY_HEADERS = ((KEY_HEADER, "The `key` of a single entry, bare or in double quotes."),)
# The IETF draft's syntax: a structured field string (RFC 8941), whose parameters are ignored.
_QUOTED_KEY = re.compile(r'"((?:[^"\\]|\\["\\])*)"(?:; *[a-z*].*)?')


def take_header_key(call: Call, entry: Entry | None) -> None:
    """Give a single entry the key of the request's header; a batch (None) refuses one."""
    key = call.request.headers.get(KEY_HEADER)
    if key is None:
        return
    if entry is None:
        raise Malformed(
            "only valid for a single entry; in a batch, set `key` on each entry", field=KEY_HEADER
        )
    if entry.key != key and (quoted := _QUOTED_KEY.fullmatch(key)):
        key = re.sub(r"\\(.)", r"\1", quoted[1])
    if entry.key not in (None, key):
        raise Malformed("does not match `key` in the body", field=KEY_HEADER)
    entry.key = key


async def submit_one(call: Call, board: str, entry: Entry, **fields: str) -> Counted:
    """Submit a single entry, as `submit`.

    Args:
        fields: the names that the entry's fields have in the request, where they differ.
    """
    try:
        return await submit(call, Group(board, (entry,), (0,)))
    except Refused as error:
        if error.errors:  # they name entries of a batch
            (only,) = error.errors
            error.field, error.text = fields.get(only.field, only.field), only.text
            error.errors = ()
        raise


async def submit(call: Call, *groups: Group, refused: Sequence[EntryError] = ()) -> Counted:
    """Have entries counted: all or none, or with `partial` those that are valid.

    With `ack=replicated` in the query, wait until another region has them. On a ring with shards
    all or none of those in one shard are counted; `Counted.refused` names what was not.

    Args:
        refused: with `partial`, entries that were refused before; they are in no group.

    Raises:
        Refused: nothing was stored, and nothing was taken from any member's rate.
        Indefinite: they may have been stored.
    """
    ack, partial = call.query.get("ack", "local"), bool(call.query.get("partial"))
    if ack not in ("local", "replicated"):
        raise Malformed(f"expected 'local' or 'replicated', got {ack[:20]!r}", field="ack")
    options = WriteOptions(media_of(call.request) if call.read else JSON, partial, ack != "local")
    return await write(call.services, groups, options, refused)


def problems_of(call: Call, refused: Sequence[EntryError]) -> list[EntryProblem] | UnsetType:
    """The refused entries as the answer lists them: with `partial`, or where there are any."""
    return entry_problems(refused) if refused or call.query.get("partial") else UNSET
