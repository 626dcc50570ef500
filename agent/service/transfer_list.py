"""The action that lists what merges have moved on a board, so that an export can follow them.

No cell names the other member of a merge (agent/crdt/transfer.py). But the slot of a user's credit
follows from the guest's name and debit, so each shard can list these receipts for its own members,
and the caller matches them.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice

import msgspec

from agent.crdt.transfer import CREDIT, DEBIT, as_bucket, credit_slot, flags_of
from agent.errors import Malformed
from agent.pairs import is_family, label_in, member_of, subboard_name
from agent.projection.expected import intact_after
from agent.projection.name_scan import STEP_CELLS
from agent.projection.policy import policy_of
from agent.service.dispatch import Context, Merged, Request, action
from agent.service.finals.lookup import board_of, generation_of
from agent.service.finals.names import prefix_of
from agent.service.paging import PAGE_CELLS_MAX
from agent.store.snapshot import SqliteSnapshot


class MemberTransfers(msgspec.Struct):
    """A member's receipts in one window. A user has `received` those that its guest has `sent`.

    Only a family's rows have `board`.
    """

    member: str
    banned: bool
    sent: list[str]
    received: list[str]
    board: str | msgspec.UnsetType = msgspec.UNSET


class TransferList(msgspec.Struct):
    """Pass `next` as `cursor` until it is null. A page may be empty, or repeat earlier rows."""

    transfers: list[MemberTransfers]
    next: str | None


class ListTransfers(Request):
    """A page of a board's transfers, by default of its latest generation."""

    board: str
    generation: int | None = None
    cursor: str | None = None


def _merge(
    _context: Context, _request: ListTransfers, parts: Sequence[TransferList]
) -> TransferList:
    following = min((part.next for part in parts if part.next is not None), default=None)
    return TransferList([row for part in parts for row in part.transfers], following)


@action("admin", placement=Merged(_merge))
async def list_transfers(context: Context, request: ListTransfers) -> TransferList:
    """List the receipts of the scores that merges have moved in a board's stored windows.

    Matching them shows which user has a guest's scores. Erased members are omitted.
    """
    subboard, generation = (
        context.services.state.catalog.subboard(request.board),
        request.generation,
    )
    if subboard is not None:
        subboard = subboard.in_generation(subboard.generation if generation is None else generation)
    board = board_of(context.services, subboard.family if subboard else request.board)
    prefix = prefix_of(board.name, generation_of(board, None if subboard else generation))
    first_space, first_member = _parse_cursor(request.cursor or ".")

    def read(snapshot: SqliteSnapshot) -> TransferList:
        policy = policy_of(snapshot.state)
        rows: list[MemberTransfers] = []

        def add(stored: bytes, sent: list[str], received: list[str]) -> None:
            label, name = label_in(stored), member_of(stored).decode(errors="replace")
            row = MemberTransfers(name, policy.excludes(stored, board.scope), sent, received)
            if is_family(request.board):
                row.board = subboard_name(board.name, label)
                if not policy.catalog.supersedes(board.name, stored):
                    rows.append(row)
            elif subboard is None or subboard.label == label:
                rows.append(row)

        def steps() -> Iterator[str]:
            """Add to `rows`, and yield the cursor after each step. Cursors sort as text."""
            for space in snapshot.spaces_of(prefix):
                if space < first_space or snapshot.state.marks.collects(space):
                    continue
                member = first_member if space == first_space else b""
                while members := intact_after(snapshot, space, member, STEP_CELLS):
                    for member, cells in members:
                        sent, received = _receipts(space, member, (s for s, _ in as_bucket(cells)))
                        if (sent or received) and not policy.erases(member, board.scope):
                            add(member, sent, received)
                    yield f"{space.hex()}.{member.hex()}"

        steps_max = PAGE_CELLS_MAX // STEP_CELLS
        cursors = [*islice(steps(), steps_max)]
        return TransferList(rows, cursors[-1] if len(cursors) == steps_max else None)

    return await context.services.async_store.read(read)


def _parse_cursor(cursor: str) -> tuple[bytes, bytes]:
    """The space and the member after which a page begins."""
    try:
        space, member = map(bytes.fromhex, cursor.split("."))
    except ValueError:
        hint = "pass `next` from a page unchanged"
        raise Malformed("is not a valid cursor", field="cursor", hint=hint) from None
    return space, member


def _receipts(space: bytes, member: bytes, slots: Iterable[bytes]) -> tuple[list[str], list[str]]:
    """The credits that a member has sent and received, each as the hash that ends its slot.

    That hash is the same on all boards of a family, so a pair's label is appended.
    """
    sent: list[str] = []
    received: list[str] = []
    for slot in slots:
        flags = flags_of(slot)
        if flags & DEBIT:
            sent.append((credit_slot(space, member_of(member), slot)[-8:] + label_in(member)).hex())
        elif flags & CREDIT:
            received.append((slot[-8:] + label_in(member)).hex())
    return sent, received
