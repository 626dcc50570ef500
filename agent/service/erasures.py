"""Actions that permanently erase a name in every region, and report the progress."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from secrets import token_bytes

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.bans import ITEM_SCOPE, board_scope
from agent.boards.definition import COUNTERS
from agent.boards.erasures import KEY_BYTES, PURGED, id_of, is_of_item
from agent.crdt import heavy_hitters, sketch
from agent.crdt.cell import Value
from agent.crdt.fingerprint import is_value
from agent.crdt.profile import PROFILE_SLOT
from agent.crdt.slot import Kind, name_of
from agent.crdt.space import (
    BANS_SPACE,
    ERASED_SPACE,
    PROFILES_SPACE,
    board_prefix,
    decode_space,
    holds_items,
    is_own,
)
from agent.entry import name_bytes, rfc3339
from agent.errors import NotFound, Refused
from agent.region.shard_client import ShardCall
from agent.replica.features import KEPT_COUNTERS
from agent.replica.moderation import Erase
from agent.replica.state import State
from agent.service.answers import time_text
from agent.service.dispatch import Context, Merged, Request, action
from agent.service.erased_winners import disqualify_rescored_rows
from agent.service.features import require_in_all_shards
from agent.service.merge_status import MergeStatus, merge_status
from agent.service.services import Services
from agent.store.snapshot import SqliteSnapshot

CELLS_COUNTED_MAX = 10_001  # of a board: a count beyond this says "many", and stays cheap
MERGES = "~merges"
BANS = "~bans"


class ErasureConfirmation(msgspec.Struct):
    """An agent's confirmation that it deleted the data. `confirmed_at` is null while pending."""

    agent: str
    region: str | None
    confirmed_at: str | None


class ErasureAnswer(msgspec.Struct):
    """An erasure receipt.

    `erased_at` is null if the member has not been erased (dry runs only). `complete` is true once
    every agent has confirmed. `purged` is true once the name is in no file of any agent, other
    than backups and the archive of results with its spool. Until then, `purge_due_at` is the time
    by which that is expected, because large databases are rewritten on a schedule. `backed_up` is
    true once this agent has stored the name's hash at `backup.to`, so that a restore repeats the
    erasure. It is null if the agent has no scheduled backups.

    DELETE responses include `changed`, which is false if the member was already erased.
    A dry run adds `cells`, the member's local cell count per board, capped at 10,001.
    An actual erasure adds `scored`: whether this agent had data for the member.
    Both add `like_boards`: the `distinct` boards, if any, where the member's likes still count.
    Both add `merged`, as for a ban. Erase the other ID too: a repeated request no longer says so.

    An erasure does not apply to counters. `kept_counter` is the name of the counter with the same
    ID, if there is one. That name stays in the agents' files, even when `purged` is true.
    """

    member: str
    erased_at: str | None
    complete: bool
    confirmations: list[ErasureConfirmation]
    purged: bool = False
    backed_up: bool | None = None
    changed: bool | UnsetType = UNSET
    dry_run: bool | UnsetType = UNSET
    cells: dict[str, int] | UnsetType = UNSET
    scored: bool | UnsetType = UNSET
    purge_due_at: str | None = None
    like_boards: list[str] | UnsetType = UNSET
    merged: MergeStatus | UnsetType | None = UNSET
    kept_counter: str | UnsetType = UNSET


SHARD_CELLS = ShardCall("cells", bytes, dict[str, int])
SHARD_RECEIPTS = ShardCall("receipt", bytes, ErasureAnswer)


class EraseMember(Request):
    """The name to erase."""

    member: str
    dry_run: bool = False


@action("admin", writes=True, placement="policy")
async def erase_member(context: Context, request: EraseMember) -> ErasureAnswer:
    """Erase a member in every region and permanently block its name. Items and counters stay."""
    services, name = context.services, request.member
    member = name_bytes(name)
    cells = of_player(await cell_counts(services, member))
    kept_counter = name if cells.pop(COUNTERS, 0) else UNSET
    merged = await merge_status(services, name)  # before its cells are deleted
    if request.dry_run:
        answer = await _of_all_shards(services, await receipt_of(services, name))
        answer.changed, answer.dry_run, answer.cells = answer.erased_at is None, True, cells
        answer.like_boards = like_boards(context) or UNSET
        answer.merged, answer.kept_counter = merged, kept_counter
        return answer
    if not services.queue.state.erased.closed(member):
        await require_in_all_shards(services, KEPT_COUNTERS)
    await disqualify_rescored_rows(services, member)
    receipt = await services.queue.submit(Erase(member, token_bytes(KEY_BYTES)))
    answer = await _of_all_shards(services, await receipt_of(services, name))
    answer.changed, answer.dry_run, answer.scored = (
        bool(receipt.changed),
        False,
        bool(cells.keys() - {BANS}),
    )
    answer.like_boards = like_boards(context) or UNSET
    answer.merged, answer.kept_counter = merged, kept_counter
    return answer


class ShowErasure(Request):
    """The erased name."""

    member: str


@action("admin", placement="policy")
async def show_erasure(context: Context, request: ShowErasure) -> ErasureAnswer:
    """Get the status of an erasure."""
    name, state = request.member, context.services.queue.state
    if not state.erased.closed(name_bytes(name)):
        raise NotFound(
            "not_erased",
            f"member: this agent has no record that {name[:80]!r} was erased",
            hint="DELETE /v1/members/{member} erases a member permanently",
        )
    answer = await _of_all_shards(context.services, await receipt_of(context.services, name))
    with suppress(Refused):  # the receipt is also served while the member's shard is unreachable
        if COUNTERS in await cell_counts(context.services, name_bytes(name)):
            answer.kept_counter = name
    return answer


@SHARD_RECEIPTS
async def _receipt(services: Services, member: bytes) -> ErasureAnswer:
    """The receipt of the agents that serve this shard; without a tombstone none has confirmed."""
    return await receipt_of(services, member.decode())


async def _of_all_shards(services: Services, receipt: ErasureAnswer) -> ErasureAnswer:
    """A receipt with the agents of all shards: each has confirmed once all its shards have.

    Of a shard that can't be reached nothing is known: then it is not complete.
    """
    shards, member = services.shards, name_bytes(receipt.member)
    asked = (SHARD_RECEIPTS.ask(shards, shard, member) for shard in shards.others)
    merged = {each.agent: each for each in receipt.confirmations}
    for part in await asyncio.gather(*asked, return_exceptions=True):
        if isinstance(part, Refused):
            receipt.complete = receipt.purged = False
            continue
        if isinstance(part, BaseException):
            raise part
        receipt.complete = receipt.complete and part.complete
        receipt.purged = receipt.purged and part.purged
        receipt.purge_due_at = _latest(receipt.purge_due_at, part.purge_due_at)
        for each in part.confirmations:
            known = merged.setdefault(each.agent, each)
            times = known.confirmed_at, each.confirmed_at
            known.confirmed_at = max(filter(None, times)) if all(times) else None
    receipt.confirmations = [merged[agent] for agent in sorted(merged)]
    receipt.backed_up = services.backups.has_stored_erasure(member)
    return receipt


def _latest(*times: str | None) -> str | None:
    return max(filter(None, times), default=None)


async def receipt_of(services: Services, name: str) -> ErasureAnswer:
    """The receipt of an erasure in this shard; before it, which agents would have to confirm.

    Once all had confirmed, the name was dropped from the tombstone: agents that came later never
    had anything of it and are not listed. A shard that was down may get the tombstone from shard 0
    without the name, so there each agent has to confirm.
    """
    member_name = name_bytes(name)

    def read(snapshot: SqliteSnapshot) -> tuple[State, list[list[tuple[bytes, Value]]]]:
        ids = sorted(id_of(member_name, key) for key in snapshot.state.erased.keys)
        ids = [*filter(snapshot.state.erased.has, ids)]
        return snapshot.state, [snapshot.slots_of(ERASED_SPACE, id_) for id_ in ids]

    state, tombstones = await services.async_store.read(read)  # several if regions made a key each
    cells = [cell for cell in (tombstones or [[]])[0] if is_value(cell[1])]
    tombstone = next((value for slot, value in cells if slot[0] == Kind.ERASURE), None)
    confirmed = {name_of(slot): value[1] for slot, value in cells if slot[0] == Kind.ACK}
    dropped = tombstone is not None and tombstone[0] > 1
    over = dropped and services.shards.count == 1
    waiting = [] if over else state.ring.names()
    confirmations = []
    for agent in sorted({*confirmed, *waiting}):
        member, at_ms = state.ring.agents.get(agent), confirmed.get(agent)
        confirmations.append(
            ErasureConfirmation(
                agent=agent,
                region=None if member is None else member.region,
                confirmed_at=time_text(at_ms),
            )
        )
    complete = over or (tombstone is not None and all(agent in confirmed for agent in waiting))
    erased_at = None if tombstone is None else rfc3339(tombstone[1])
    unpurged = {
        agent
        for slots in tombstones
        for agent in set(state.ring.names()).difference(
            name_of(slot) for slot, value in slots if slot[0] == Kind.ACK and value[0] == PURGED
        )
    }
    receipt = ErasureAnswer(name, erased_at, complete, confirmations, dropped and not unpurged)
    if tombstone is not None and unpurged:
        complete_ms = max([tombstone[1], *confirmed.values()]) if complete else None
        due_ms = await services.collector.eraser.vacuum.deadline_ms(unpurged, complete_ms)
        receipt.purge_due_at = rfc3339(due_ms)
    return receipt


class PurgeAnswer(msgspec.Struct):
    """The result of a purge request.

    `shards` counts the shards that will rewrite their database. It is 0 if no erasure needs that.
    """

    agent: str
    shards: int


def _merge_purges(_context: Context, _: Request, parts: Sequence[PurgeAnswer]) -> PurgeAnswer:
    return PurgeAnswer(parts[0].agent, sum(part.shards for part in parts))


@action("admin", writes=True, placement=Merged(_merge_purges))
async def start_purge(context: Context, _: Request) -> PurgeAnswer:
    """Purge erased names from this agent's files without waiting for the scheduled rewrite.

    Each shard rewrites its database in the background, once an erasure is `complete`. Other agents
    are not affected, so repeat the request in each region.
    """
    eraser, state = context.services.collector.eraser, context.services.queue.state
    is_needed = bool(eraser.purging() or state.erased.named)
    if is_needed:
        await eraser.vacuum.start_soon()
    return PurgeAnswer(state.agent, int(is_needed))


def of_player(counts: dict[str, int]) -> dict[str, int]:
    """The `cell_counts` without those of an item with the same name."""
    return {scope: count for scope, count in counts.items() if not scope.startswith(ITEM_SCOPE)}


def like_boards(context: Context) -> list[str]:
    """The names of the `distinct` boards that the caller may access."""
    names = (board.name for board in context.services.state.catalog if board.scoring.keeps_actors)
    return [*filter(context.caller.allows, names)]


async def cell_counts(services: Services, member: bytes) -> dict[str, int]:
    """How many cells a member has, by the scopes of their boards, in its shard."""
    return await SHARD_CELLS.run_in(services, services.shards.of(member.decode()), member)


@SHARD_CELLS
async def count_cells(services: Services, member: bytes) -> dict[str, int]:
    """How many cells a member has in this shard."""
    return await services.async_store.read(lambda snapshot: cells_in(snapshot, member))


def cells_in(snapshot: SqliteSnapshot, member: bytes) -> dict[str, int]:
    """Count the cells of a member by board, each up to a limit.

    `~bans`, which no board is called, counts what is kept of its bans, `~profiles` its profile, and
    `~merges` its records of merges. What it did to others as their actor is not counted: that
    can't be found by name.
    """
    counts: dict[str, int] = {}
    for space, stored in sorted(snapshot.locate([member])):
        if is_own(space) and space not in (BANS_SPACE, PROFILES_SPACE):
            continue
        decoded = decode_space(space)
        if decoded is None:
            continue
        board = BANS if space == BANS_SPACE else decoded.board
        left = CELLS_COUNTED_MAX - counts.get(board_scope(board, items=holds_items(space)), 0)
        for row in snapshot.rows_of_member(space, stored, left) if left > 0 else ():
            is_record = space == PROFILES_SPACE and row.slot != PROFILE_SLOT
            scope = MERGES if is_record else board_scope(board, items=is_of_item(row))
            counts[scope] = counts.get(scope, 0) + 1
    if snapshot.state.erased.of_counters.closed(member):  # such a counter is about to be deleted
        counts.pop(COUNTERS, None)
    for trend in (each for each in snapshot.state.catalog if each.scoring.sketched):
        if count := _candidate_cells(snapshot, trend.name, member):
            counts[trend.scope] = counts.get(trend.scope, 0) + count
    return counts


def _candidate_cells(snapshot: SqliteSnapshot, board: str, member: bytes) -> int:
    """Count the candidates that name a member of a trend, which has no cells under its name."""
    number = sketch.place_of(member).set
    slots = [slot for inc in snapshot.state.vv for slot in heavy_hitters.slots_of(inc, number)]
    count = 0
    for space, _ in snapshot.locate([sketch.SKETCH_MEMBER], board_prefix(board)):
        values = snapshot.values_of([(space, sketch.SKETCH_MEMBER, slot) for slot in slots])
        count += sum(value[2] == member for value in values.values())
    return count
