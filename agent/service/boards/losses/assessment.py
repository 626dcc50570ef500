"""Assembles the statement of losses of one change, before the change is stored.

Its cost follows the number of stored windows, whose IDs it compares on a reader's thread. Members
are counted up to a limit in a few windows, and consecutive windows are stated as one range.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from msgspec import UNSET, UnsetType

from agent.boards.catalog import Board
from agent.boards.rules.registry import RULES
from agent.pairs import shell_word
from agent.replica.board_changes import BoardChange, Define, Reset
from agent.service.boards.losses.inventory import Inventory, StoredSeries, WindowIds, by_series
from agent.service.boards.losses.options import option_losses, removed_tiers, tier_losses
from agent.service.boards.losses.statement import DeletedLists, DroppedTier, Loss, Losses, plural
from agent.service.boards.losses.windows import LostWindows, WindowComparison, scored_windows
from agent.service.boards.previews import preview
from agent.service.services import Services
from agent.store.lists.folder import ListFolder
from agent.store.snapshot import SqliteSnapshot

ITEMS_MAX = 100  # only a board with many generations or former seasons has more
COUNTED_RANGES_MAX = 8  # the ranges of windows whose members are counted
COUNTED_WINDOWS_MAX = 3  # in each, the newest windows; the open one may be almost empty
TIER_PAGES_MAX = 5


@dataclass(slots=True)
class Assessment:
    """The statement of a change, and the parts of it that responses also have as fields.

    scored: the windows of all generations that have scores.
    held: the held windows that the change deletes.
    deleted_finals: UNSET unless the change deletes some, or changes a window with `keep_finals`.
    """

    losses: Losses = field(default_factory=lambda: Losses([], [], []))
    scored: WindowIds = field(default_factory=dict)
    held: list[str] = field(default_factory=list)
    deleted_finals: list[DeletedLists] | UnsetType = UNSET
    dropped_tiers: list[DroppedTier] | UnsetType = UNSET
    shortened: list[str] | UnsetType = UNSET


class _Comparison(NamedTuple):
    """The windows with cells, those that are lost, and the files of the lists that are deleted."""

    stored: WindowIds
    lost: list[LostWindows]
    lists: dict[StoredSeries, DeletedLists]
    changes_keep_finals: bool


async def assess(services: Services, change: BoardChange, *, is_preview: bool) -> Assessment:
    """State what a change of the current board would lose. Runs in shard 0.

    Raises:
        Refused: the change would be rejected.
    """
    before = services.queue.state.catalog.find(change.board)
    proposed, _ = preview(services, change)
    after = proposed.find(change.board)
    assert after is not None
    if before is None or (isinstance(change, Define) and _stores_the_same(before, after)):
        return Assessment()
    inventory = Inventory(services)
    comparison = await _compare(services, inventory, before, after)
    assessment = Assessment(scored=scored_windows(comparison.stored))
    if comparison.lists or (comparison.changes_keep_finals and isinstance(change, Define)):
        assessment.deleted_finals = [lists for _, lists in sorted(comparison.lists.items())]
    for each in comparison.lost:
        if (each.kind, each.effect) == ("review", "deleted"):
            assessment.held += each.ids

    # These responses have always had `dropped_tiers`, whose counts must be exact.
    has_dropped_tiers = isinstance(change, Define) or (isinstance(change, Reset) and is_preview)
    options = [*option_losses(before, after, comparison.stored)]
    dropped_tiers = []
    for league, names in removed_tiers(before, after):
        count = await inventory.tiers(league, None if has_dropped_tiers else TIER_PAGES_MAX)
        options += tier_losses(league, names, count)
        dropped_tiers += [
            DroppedTier(league.grouping.name, name, count.members[name] if count.is_exact else None)
            for name in names
        ]
    if has_dropped_tiers and dropped_tiers:
        assessment.dropped_tiers = dropped_tiers
    assessment.shortened = [str(each.name) for each in options if each.kind == "season"] or UNSET

    items = [*await _window_losses(inventory, before, comparison), *options]
    unknown_shards = sorted(inventory.unknown_shards)
    advice = [*_advice(before, items)] if is_preview else []
    items = [*items[:ITEMS_MAX], *_unlisted(len(items) - ITEMS_MAX, unknown_shards)]
    assessment.losses = Losses(items, unknown_shards, advice)
    return assessment


def _stores_the_same(before: Board, after: Board) -> bool:
    """Whether a new definition leaves alone all options that decide which data is kept."""
    old, new = before.definition, after.definition
    if old is None or new is None:
        return False
    options = ("windows", "groups", "key_retention", "review")
    return all(getattr(old, option) == getattr(new, option) for option in options)


async def _compare(
    services: Services, inventory: Inventory, before: Board, after: Board
) -> _Comparison:
    spaces = await inventory.spaces(before.name)
    now_ms = services.board_now_ms()

    def read(snapshot: SqliteSnapshot) -> _Comparison:
        stored = by_series(spaces)
        comparison = WindowComparison(snapshot, before, after, stored, now_ms)
        lost = sorted(comparison.losses(), key=lambda each: -each.series.generation)
        lists = {
            each.series: _deleted_lists(services.async_store.store.lists, each)
            for each in lost
            if (each.kind, each.effect) == ("finals", "deleted")
        }
        return _Comparison(stored, lost, lists, comparison.changes_keep_finals)

    return await services.async_store.read(read)


def _deleted_lists(folder: ListFolder, lost: LostWindows) -> DeletedLists:
    spaces = [*map(lost.series.space_of, lost.ids)]
    return DeletedLists(
        generation=lost.series.generation,
        first=lost.ids[0],
        last=lost.ids[-1],
        lists=sum(len(folder.of(space)) for space in spaces),
        bytes=sum(map(folder.size_bytes, spaces)),
    )


async def _window_losses(inventory: Inventory, board: Board, comparison: _Comparison) -> list[Loss]:
    """Describe the lost windows, with the size of their scores or their deleted lists."""
    counted = [each for each in comparison.lost if each.kind == "scores"][:COUNTED_RANGES_MAX]
    counts = await inventory.members(sorted({space for each in counted for space in _sample(each)}))
    losses = []
    for lost in comparison.lost:
        members = 0
        size = ""
        if lost in counted:
            members, is_exact = max(counts[space] for space in _sample(lost))
            bound = "" if is_exact and len(lost.ids) == 1 else "at least "
            size = bound + plural(members, "member") if members else ""
        elif (lost.kind, lost.effect) == ("finals", "deleted"):
            lists = comparison.lists[lost.series]
            size = f"{plural(lists.lists, 'list')}, {plural(lists.bytes, 'byte')}"
        losses.append(_window_loss(board, lost, size, members))
    return losses


def _sample(lost: LostWindows) -> list[bytes]:
    return [*map(lost.series.space_of, lost.ids[-COUNTED_WINDOWS_MAX:])]


def _window_loss(board: Board, lost: LostWindows, size: str, members: int) -> Loss:
    ids = [lost.sliding] if lost.sliding else lost.ids
    generation = lost.series.generation
    subject = ids[0]
    details = []
    if len(ids) > 1:
        subject = f"{ids[0]} to {ids[-1]}"
        details.append(plural(len(ids), "window"))
    if generation != board.generation:
        details.append(f"generation {generation}")
    if size:
        details.append(size)
    if details:
        subject += f" ({', '.join(details)})"
    return Loss(
        kind=lost.kind,
        effect=lost.effect,
        message=f"{subject}: {lost.consequence}",
        generation=generation,
        name=lost.sliding or lost.series.name,
        first=ids[0],
        last=ids[-1],
        windows=len(ids),
        members_min=members or UNSET,
    )


def _unlisted(omitted: int, unknown_shards: list[int]) -> Iterator[Loss]:
    if omitted > 0:
        yield Loss("unlisted", "unknown", f"this list omits {plural(omitted, 'further item')}")
    if unknown_shards:
        shards = ", ".join(f"shard {shard}" for shard in unknown_shards)
        yield Loss("unlisted", "unknown", f"{shards} did not respond, so more may be lost")


def _advice(board: Board, items: list[Loss]) -> Iterator[str]:
    """The commands that copy what the board serves now, and the change takes away."""
    if board.definition is None:
        return
    current = [
        each for each in items if each.generation == board.generation and each.effect != "shortened"
    ]
    names = {each.name for each in current if each.kind == "scores"}
    export = f"tallyring board export {shell_word(board.name)}"
    if RULES[board.definition.rule].adjustable:
        for spec in board.definition.repeating_windows:
            if spec.name in names:
                command = f"{export} --past --window {spec.name} --output FILE"
                yield f"To keep the scores of each {spec.name}, first run '{command}'."
                names.remove(spec.name)
    if names:
        yield f"To keep a window's scores, first run '{export} --window ID --output FILE'."
    for each in current:
        if each.kind == "tiers":
            command = f"tallyring tier export {board.name} {each.name} --output FILE"
            yield f"To keep the tiers, first run '{command}'."
