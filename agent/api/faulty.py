"""Repair after a faulty agent: lists impossible values, dismisses them, corrects sums."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

import msgspec

from agent.api.call import Call
from agent.api.http.route import Route
from agent.api.operations import operation_of, run_in
from agent.api.queries import CLOSED_CODES
from agent.boards.possible import Aside
from agent.crdt.adjustment import ADJUSTMENT_SLOT, adjustment_in
from agent.crdt.cell import Key, Value
from agent.crdt.slot import COUNTER_KINDS, Kind, incarnation_of, key_in, slot_of_key
from agent.crdt.space import board_prefix, decode_space
from agent.entry import Name, Score, name_bytes
from agent.errors import Malformed
from agent.replica.moderation import Discount, Dismiss
from agent.replica.state import State
from agent.store.snapshot import SqliteSnapshot

_KINDS = {int(kind): kind.name.lower() for kind in Kind}


class ImpossibleValue(msgspec.Struct):
    """A quarantined value that no correct agent could have written. It affects no score.

    `board`, `member` and `kind` identify the target cell; names such as `~boards` and `~ring` are
    internal. `value` holds the major and minor components. `sent_by` is the peer that sent it and
    `written_by` the agent that owns its incarnation; each is null if unknown.
    """

    board: str
    member: str
    kind: str
    value: tuple[int, int]
    sent_by: str | None
    written_by: str | None


class DismissRequest(msgspec.Struct, forbid_unknown_fields=True):
    """Selects the quarantined values sent or written by `agent`, or all if it is omitted."""

    agent: str | None = None
    dry_run: bool = False


class DismissAnswer(msgspec.Struct):
    """The values that were dismissed, or would be in a dry run."""

    dismissed: list[ImpossibleValue]
    dry_run: bool


class DiscountRequest(msgspec.Struct, forbid_unknown_fields=True):
    """Selects the contribution of `agent` to a member's score.

    A null `agent` selects contributions that belong to no known agent.
    """

    board: str
    member: Name
    agent: str | None = None
    dry_run: bool = False


class DiscountAnswer(msgspec.Struct):
    """The amount per window that was subtracted, or would be in a dry run.

    `corrected` lists any windows that were skipped because the score was set or removed there,
    which may already have subtracted the amount. If such a score is wrong, set it again.
    """

    discounted: dict[str, Score]
    dry_run: bool
    corrected: list[str] | msgspec.UnsetType = msgspec.UNSET


def impossible_values(state: State, asides: Iterable[Aside]) -> list[ImpossibleValue]:
    """Impossible values as answers show them."""
    return [
        ImpossibleValue(
            board="?" if (space := decode_space(aside.row.space)) is None else space.board,
            member=aside.row.member.decode(errors="replace"),
            kind=_KINDS.get(aside.row.slot[0], "?"),
            value=(aside.row.major, aside.row.minor),
            sent_by=aside.peer or None,
            written_by=state.ring.agent_of.get(aside.row.inc),
        )
        for aside in asides
        if not state.erased.forbids(aside.row)  # about to be deleted
    ]


def _dismissed(_: Call, parts: Sequence[DismissAnswer]) -> DismissAnswer:
    return DismissAnswer([value for part in parts for value in part.dismissed], parts[0].dry_run)


@Route(
    "POST", "/v1/ring/dismiss", "admin", (DismissRequest,), body_required=False, merge=_dismissed
)
async def dismiss(call: Call) -> DismissAnswer:
    """Dismiss quarantined values on all agents."""
    queue, request = call.services.queue, await call.decode(DismissRequest, optional=True)
    state = queue.state
    chosen = {
        key: aside
        for key, aside in state.aside.items()
        if request.agent in (None, aside.peer, state.ring.agent_of.get(aside.row.inc))
    }
    if chosen and not request.dry_run:
        await queue.submit(Dismiss(tuple(chosen)))
    return DismissAnswer(impossible_values(state, chosen.values()), dry_run=request.dry_run)


@Route(
    "POST",
    "/v1/ring/discount",
    "admin",
    (DiscountRequest,),
    codes=("unknown_agent", "unknown_board", "member_erased", *CLOSED_CODES),
)
async def discount(call: Call) -> DiscountAnswer:
    """Subtract an agent's contribution from a member's score in every region."""
    services, request = call.services, await call.decode(DiscountRequest)
    state, name = services.queue.state, name_bytes(request.member)
    if (shard := services.shards.of(request.member)) != services.shards.own:
        outcome = await run_in(
            services, shard, await operation_of(call, discount.key, for_client=False)
        )
        return msgspec.msgpack.decode(outcome.body, type=DiscountAnswer)
    board = state.catalog.board(request.board)
    if board.definition is None or not board.definition.scoring.counts_by_agent:
        raise Malformed(
            f"board: {request.board!r} does not keep per-agent sums",
            hint="ban the member or reset the board instead",
        )
    owners, chosen = state.ring.agent_of, request.agent
    if chosen is not None:
        state.ring.agent(chosen)
    corrected = set[str]()

    def read(snapshot: SqliteSnapshot) -> dict[str, tuple[int, list[tuple[Key, Value]]]]:
        by_window = {}
        for space in snapshot.spaces_of(board_prefix(request.board)):
            placed = state.catalog.placed(space)
            if placed is not None:
                slots = dict(snapshot.slots_of(space, name))
                compensations, amount = _voids(slots.items(), lambda inc: owners.get(inc) == chosen)
                adjustment = adjustment_in(slots.get(ADJUSTMENT_SLOT))
                if compensations and adjustment and adjustment.is_correction:
                    corrected.add(placed.window.id)
                    continue
                cells = [((space, name, slot), value) for slot, value in compensations]
                by_window[placed.window.id] = amount, cells
        return by_window

    by_window = await services.readers.read(read)
    cells = tuple(cell for _, cells in by_window.values() for cell in cells)
    if cells and not request.dry_run:
        await services.queue.submit(Discount(cells))
    amount_of, show = board.definition.scoring.amount, board.definition.entry_format.show
    taken = {
        window: show(amount_of(amount)) for window, (amount, cells) in by_window.items() if cells
    }
    return DiscountAnswer(taken, request.dry_run, sorted(corrected) or msgspec.UNSET)


def _voids(
    slots: Iterable[tuple[bytes, Value]], chosen: Callable[[int], bool]
) -> tuple[list[tuple[bytes, Value]], int]:
    """The compensations for what chosen incarnations have counted; what they take off the sum.

    They stand under an empty key, which no entry has. What other compensations take out already, of
    keys that were counted twice, is left out.
    """
    counted: dict[int, list[int]] = {}
    standing: dict[int, Value] = {}
    for slot, value in slots:
        kind = slot[0]
        if kind in COUNTER_KINDS and chosen(incarnation_of(slot)):
            counted.setdefault(incarnation_of(slot), [0, 0])[kind == Kind.DOWN] += value[0]
        elif kind == Kind.COMPENSATION and chosen(key_in(slot)[1]):
            key, inc = key_in(slot)
            if key:
                counts = counted.setdefault(inc, [0, 0])
                counts[0], counts[1] = counts[0] - value[0], counts[1] - value[1]
            else:
                standing[inc] = value
    compensations, amount = [], 0
    for inc, (up, down) in sorted(counted.items()):
        old, new = standing.get(inc, (0, 0, b"")), (max(up, 0), max(down, 0), b"")
        if new > old:
            compensations.append((slot_of_key(Kind.COMPENSATION, b"", inc), new))
            amount += (new[0] - new[1]) - (old[0] - old[1])
    return compensations, amount
