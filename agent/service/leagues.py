"""Actions that read, set and import members' tiers."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from typing import Annotated, Literal, NamedTuple

import msgspec

from agent.boards.leagues import find_league
from agent.crdt.tier import is_inherited
from agent.entry import Name, check_in_path, name_bytes
from agent.errors import Indefinite, MemberErased, Refused
from agent.leagues.loop import SHARD_DECISIONS, SHARD_MOVES
from agent.leagues.moves import Decision, Moves, MovesQuery
from agent.limits import BATCH_ENTRIES_MAX
from agent.region.consistency import AsOf, least_fresh
from agent.region.importing import COMMIT_ROWS_MAX, ImportReceipt
from agent.region.shard_client import ShardCall
from agent.replica.leagues import SetTiers
from agent.replica.operation import Imported
from agent.service.answers import EntryProblem, entry_problems
from agent.service.dispatch import Context, FreshRead, Request, action
from agent.service.services import Services
from agent.service.stored_tiers import listed_tier


class TierChoice(msgspec.Struct, forbid_unknown_fields=True):
    """One of the league's tiers."""

    tier: str


class MemberTier(msgspec.Struct, forbid_unknown_fields=True, gc=False):
    """A member and one of the league's tiers."""

    member: Name
    tier: str


class TierBatch(msgspec.Struct, forbid_unknown_fields=True):
    """Tiers of several members, applied in order."""

    tiers: Annotated[list[MemberTier], msgspec.Meta(min_length=1, max_length=BATCH_ENTRIES_MAX)]


class TierAnswer(msgspec.Struct):
    """A member's tier.

    source: `result` of a certified window, `administrator`, or `default` for the first tier.
    since: the end of that window, or the start of the one in which it was set; null by default.
    pending: an earlier window is not certified or applied yet, and may still change the tier.
    inherited: the tier comes from a member that was merged into this one, and applies from the
        window that starts at `since`. Its `source` is `result`.
    """

    board: str
    grouping: str
    member: str
    tier: str
    source: Literal["result", "administrator", "default"]
    since: str | None
    pending: bool
    as_of: AsOf
    max_lag_ms: int | None
    inherited: bool = False


class TierReceipt(msgspec.Struct):
    """The outcome of setting a tier. `changed` is false if the member already had it."""

    member: str
    tier: str
    changed: bool
    position: str
    as_of: AsOf
    max_lag_ms: int | None


class TierSummary(msgspec.Struct):
    """The outcome of a batch. Each member is `changed`, `unchanged` or, if erased, `refused`."""

    changed: int
    unchanged: int
    refused: list[EntryProblem]
    position: str
    as_of: AsOf
    max_lag_ms: int | None


class ShowTier(FreshRead):
    """The member whose tier to read."""

    board: str
    grouping: str
    member: str

    def check_before_waiting(self) -> None:
        """Reject an invalid name."""
        name_bytes(self.member)


@action("read", placement="member")
async def show_tier(context: Context, request: ShowTier) -> TierAnswer:
    """Get a member's tier in a league, whether or not it has played in the current window."""
    services, member = context.services, name_bytes(request.member)
    state = services.queue.state
    league = find_league(state.catalog.board(request.board), request.grouping)
    if state.erased.closed(member):
        raise MemberErased
    fresh, series = services.freshness.of(state), league.counted.series
    window = series.upcoming(services.board_now_ms())
    keys = league.tier_key(member), league.seating_key(state.inc)
    values = await services.async_store.read(lambda snapshot: snapshot.values_of(keys))
    cell, seating = map(values.get, keys)
    row = listed_tier(league, member, cell)
    answer = TierAnswer(
        request.board, request.grouping, row.member, row.tier, row.source, row.since, False, *fresh
    )
    answer.inherited = cell is not None and row.source == "result" and is_inherited(cell)
    if window is not None and (cell is None or cell[0] < window.start_ms):
        answer.pending = not league.can_seat(window, seating)
    return answer


class SetTier(Request):
    """A member's new tier."""

    board: str
    grouping: str
    member: str
    choice: TierChoice


@action("admin", writes=True, placement="member")
async def set_tier(context: Context, request: SetTier) -> TierReceipt:
    """Set a member's tier. If it has a seat in the current window, it moves with its score."""
    changes = [(0, _member(request.member, "member"), request.choice.tier)]
    part = _Part(request.board, request.grouping, changes)
    summary, position, fresh = await _set_here(context.services, part)
    if summary.refused:
        raise MemberErased
    return TierReceipt(request.member, request.choice.tier, summary.imported > 0, position, *fresh)


class ImportTiers(Request):
    """Tiers of several members."""

    board: str
    grouping: str
    batch: TierBatch


@action("admin", writes=True)
async def import_tiers(context: Context, request: ImportTiers) -> TierSummary:
    """Set the tiers of up to 10,000 members.

    An unknown tier or an invalid name rejects the batch. A request that fails with an unknown
    outcome may be partly applied, and can be repeated.
    """
    services, shards = context.services, context.services.shards
    league = find_league(services.queue.state.catalog.board(request.board), request.grouping)
    parts = defaultdict[int, _Part](lambda: _Part(request.board, request.grouping, []))
    for index, row in enumerate(request.batch.tiers):
        member = _member(row.member, f"tiers[{index}].member")
        league.grouping.check_tier(row.tier, f"tiers[{index}].tier")
        parts[shards.of(row.member)].changes.append((index, member, row.tier))
    calls = (SHARD_TIERS.run_in(services, shard, part) for shard, part in sorted(parts.items()))
    outcomes = await asyncio.gather(*calls, return_exceptions=True)
    receipts = [outcome for outcome in outcomes if isinstance(outcome, ImportReceipt)]
    for outcome in outcomes:
        if isinstance(outcome, Refused) and len(outcomes) > 1:
            raise _partly_applied(outcome)
        if isinstance(outcome, BaseException):
            raise outcome
    summary = Imported()
    for receipt in receipts:
        summary.add(receipt.summary)
    return TierSummary(
        summary.imported,
        summary.unchanged,
        entry_problems(sorted(summary.refused, key=lambda error: error.index)),
        ",".join(receipt.position for receipt in receipts),
        *least_fresh([receipt.fresh for receipt in receipts]),
    )


def _member(name: str, field: str) -> bytes:
    member = name_bytes(name, field)
    check_in_path(member, field)
    return member


def _partly_applied(error: Refused) -> Indefinite:
    return Indefinite(f"some tiers may have been set: {error.detail}", hint="repeat the request")


class _Part(NamedTuple):
    board: str
    grouping: str
    changes: list[tuple[int, bytes, str]]


SHARD_TIERS = ShardCall("set_tiers", _Part, ImportReceipt, writes=True)


@SHARD_TIERS
async def _set_here(services: Services, part: _Part) -> ImportReceipt:
    summary, state = Imported(), services.queue.state
    for start in range(0, len(part.changes), COMMIT_ROWS_MAX):
        changes = part.changes[start : start + COMMIT_ROWS_MAX]
        try:
            receipt = await services.queue.submit(SetTiers(part.board, part.grouping, changes))
        except Refused as error:
            if start:
                raise _partly_applied(error) from error
            raise
        assert isinstance(receipt.answer, Imported)
        summary.add(receipt.answer)
        state = receipt.state
    return ImportReceipt(summary, services.position(state), services.freshness.of(state))


@SHARD_DECISIONS
async def _decisions(services: Services, request: tuple[bytes, bytes]) -> list[Decision]:
    return await services.leagues.decisions(*request)


@SHARD_MOVES
async def _moves(services: Services, query: MovesQuery) -> Moves:
    return await services.leagues.moves(query)
