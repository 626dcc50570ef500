"""Repair after a faulty agent: lists impossible values, dismisses them, corrects sums."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec

from agent.boards.possible import Aside
from agent.crdt.slot import Kind
from agent.crdt.space import board_prefix, decode_space
from agent.entry import Name, Score, name_bytes
from agent.pairs import pair_of
from agent.replica.discounts import Discount
from agent.replica.moderation import Dismiss
from agent.replica.operation import Discounted
from agent.replica.state import State
from agent.service.dispatch import Context, Merged, Request, action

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

    `corrected` lists the windows in which a correction has already replaced some or all of the
    amount. That part is not subtracted again.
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


def merge_dismissals(
    _context: Context, _request: Request, parts: Sequence[DismissAnswer]
) -> DismissAnswer:
    """List the dismissed values of all shards."""
    return DismissAnswer([value for part in parts for value in part.dismissed], parts[0].dry_run)


class DismissValues(Request):
    """The quarantined values to dismiss."""

    selection: DismissRequest = msgspec.field(default_factory=DismissRequest)


@action("admin", writes=True, placement=Merged(merge_dismissals))
async def dismiss(context: Context, request: DismissValues) -> DismissAnswer:
    """Dismiss quarantined values on all agents."""
    queue, selection = context.services.queue, request.selection
    state = queue.state
    chosen = {
        key: aside
        for key, aside in state.aside.items()
        if selection.agent in (None, aside.peer, state.ring.agent_of.get(aside.row.inc))
    }
    if chosen and not selection.dry_run:
        await queue.submit(Dismiss(tuple(chosen)))
    return DismissAnswer(impossible_values(state, chosen.values()), dry_run=selection.dry_run)


class DiscountContribution(Request):
    """The contribution to subtract."""

    selection: DiscountRequest

    @property
    def member(self) -> str:
        """The name that selects the shard."""
        return self.selection.member


@action("admin", writes=True, placement="member")
async def discount(context: Context, request: DiscountContribution) -> DiscountAnswer:
    """Subtract an agent's contribution from a member's score in every region."""
    services, selection = context.services, request.selection
    name = name_bytes(selection.member)
    board, subboard = services.queue.state.catalog.select(selection.board)
    if subboard is not None:
        name = pair_of(name, subboard.label)
    prefix = board_prefix(board.name)
    spaces = await services.async_store.read(lambda snapshot: tuple(snapshot.spaces_of(prefix)))
    receipt = await services.queue.submit(
        Discount(board.name, name, selection.agent, spaces, selection.dry_run)
    )
    result = receipt.answer
    assert isinstance(result, Discounted)
    rule = board.scoring
    show = rule.settings.entry_format.show
    amounts = {window: show(rule.amount(amount)) for window, amount in result.amounts.items()}
    return DiscountAnswer(amounts, selection.dry_run, sorted(result.corrected) or msgspec.UNSET)
