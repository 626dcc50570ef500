"""Submits entries for the actions that write them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence

from msgspec import UNSET, UnsetType

from agent.boards.rules.counting import BoardEntries
from agent.crdt.body import undecoded
from agent.entry import Entry
from agent.errors import EntryError, Malformed, Refused, TooLarge
from agent.limits import DATA_TOTAL_BYTES_MAX
from agent.region.counting import DATA_DECODERS, Counted, WriteOptions
from agent.region.waiting import outdated_policy
from agent.region.writing import write
from agent.service.answers import EntryProblem, entry_problems
from agent.service.dispatch import RankContext, Request
from agent.service.services import RankServices
from agent.shards import NO_SHARD


class WriteRequest(Request, kw_only=True):
    """A request that writes entries.

    ack: "local", or "replicated" to wait until another region has the entries.
    partial: accept the valid entries of a batch instead of rejecting all of them.
    data_format: the encoding of the entries' undecoded `data`; a key of `DATA_DECODERS`.
    """

    ack: str = "local"
    partial: bool = False
    data_format: str = "application/json"


async def refresh_if_rejected(services: RankServices, check: Callable[[], object]) -> None:
    """Fetch the newest definitions if a check fails, because a reader's copy may be behind."""
    try:
        check()
    except Refused:
        if not await services.refresh_policy():
            raise outdated_policy() from None


async def submit_one(
    context: RankContext, request: WriteRequest, board: str, entry: Entry, **fields: str
) -> Counted:
    """Submit a single entry, as `submit` does.

    Args:
        fields: the names that the entry's fields have in the request, where they differ.
    """
    try:
        return await submit(context, request, BoardEntries(board, (entry,), (0,)))
    except Refused as error:
        if error.errors:  # they name entries of a batch
            (only,) = error.errors
            error.field, error.text = fields.get(only.field, only.field), only.text
            error.errors = ()
        raise


def submit(
    context: RankContext,
    request: WriteRequest,
    *by_board: BoardEntries,
    refused: Sequence[EntryError] = (),
) -> Awaitable[Counted]:
    """Commit entries, atomically within each shard unless the request is `partial`.

    Args:
        refused: with `partial`, entries that were already rejected; they are not in `by_board`.

    Raises:
        Refused: nothing was stored or charged to a rate limit.
        Indefinite: the entries may have been stored.
    """
    ack = request.ack
    if ack not in ("local", "replicated"):
        raise Malformed(f"expected 'local' or 'replicated', got {ack[:20]!r}", field="ack")
    caller = context.caller
    sha256 = caller.sha256 if context.services.shards.own == NO_SHARD else None
    options = WriteOptions(
        request.data_format, request.partial, ack != "local", caller.name, sha256
    )
    return write(context.services, context.services.merger, by_board, options, refused)


def listed_problems(
    request: WriteRequest, refused: Sequence[EntryError]
) -> list[EntryProblem] | UnsetType:
    """Return a result's `refused` field, which is present with `partial` or if it is not empty."""
    return entry_problems(refused) if refused or request.partial else UNSET


def leave_data(entries: Iterable[Entry], data_format: str) -> None:
    """Keep `data` undecoded until the entry is counted; all of it together is limited."""
    decode, size = DATA_DECODERS[data_format], 0
    for entry in entries:
        if entry.data is not None:
            size += len(memoryview(entry.data))
            entry.data = undecoded(entry.data, decode)
    if size > DATA_TOTAL_BYTES_MAX:
        raise TooLarge(
            f"{size} bytes exceed the limit of {DATA_TOTAL_BYTES_MAX} per request",
            field="data",
            hint="send smaller batches",
        )
