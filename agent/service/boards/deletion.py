"""The action that deletes a board's generations, and previews of what deletions remove."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

import msgspec
import structlog

from agent.boards.catalog import Board
from agent.boards.windows.series import KEYS
from agent.boards.windows.spec import name_of_id
from agent.crdt.space import board_prefix, decode_space
from agent.crdt.tier import TIERS_WINDOW
from agent.entry import rfc3339
from agent.errors import Conflict, Malformed
from agent.region.shard_client import ShardCall
from agent.replica.board_changes import Delete
from agent.retention.former_seasons import former_seasons
from agent.retention.list_expiry import all_retentions, retentions_of
from agent.service.boards.descriptions import DeletedLists
from agent.service.boards.previews import preview
from agent.service.dispatch import Context, Request, action
from agent.service.finals.lookup import board_of, check_converted, generation_of
from agent.service.services import Services
from agent.store.lists.marks import held_in, kept_spaces
from agent.store.snapshot import SqliteSnapshot

SHARD_SPACES: ShardCall[str, list[bytes]]
SHARD_SPACES = ShardCall("board_spaces", str, list[bytes])


class DeletionAnswer(msgspec.Struct):
    """What a deletion removes, as stored in this region.

    windows: the number of windows with scores. They are freed once every agent has the deletion.
    held: the windows that are held for review, and will never be released.
    changed: false if these generations were deleted already.
    preview: true if nothing was stored.
    """

    board: str
    first_generation: int
    last_generation: int
    windows: int
    finals: list[DeletedLists]
    held: list[str]
    changed: bool
    preview: bool


class DeleteBoard(Request, kw_only=True):
    """One generation, those before one, or by default all of them. `preview` stores nothing."""

    board: str
    generation: int | None = None
    before: int | None = None
    force: bool = False
    preview: bool = False


@action("admin", writes=True, placement="policy")
async def delete_board(context: Context, request: DeleteBoard) -> DeletionAnswer:
    """Permanently delete the scores and standings of a retired board or of earlier generations."""
    services, name = context.services, request.board
    first, last = _generations(board_of(services, name), request)
    deletion = Delete(name, first, last)
    _, changed = preview(services, deletion)  # rejects a generation that is in use
    check_converted(services, b"")

    def read(snapshot: SqliteSnapshot) -> tuple[list[DeletedLists], list[str]]:
        certified = _affected_windows(deletion, kept_spaces(snapshot, board_prefix(name)))
        held = _affected_windows(deletion, held_in(snapshot, board_prefix(name)))
        return _summaries(services, certified), list(held.values())

    windows = await _count_scored_windows(services, deletion)
    finals, held = await services.async_store.read(read)
    if held and not request.force:
        more = f" and {len(held) - 1} more are" if held[1:] else " is"
        raise Conflict(
            "final_conflict",
            f"board: {held[0]}{more} held for review, so no prizes were paid",
            hint="approve and pay first, or use `force` to delete without a release",
        )
    if not request.preview:
        receipt = await services.queue.submit(deletion)  # this cannot be undone
        changed = bool(receipt.changed)
        if changed:
            by = context.caller.name
            structlog.get_logger().info("board_deleted", board=name, first=first, last=last, by=by)
    return DeletionAnswer(name, first, last, windows, finals, held, changed, request.preview)


def _generations(board: Board, request: DeleteBoard) -> tuple[int, int]:
    """The first and the last generation that a request selects."""
    if request.before is None:
        return request.generation or 0, generation_of(board, request.generation)
    if request.generation is not None:
        raise Malformed("before: cannot be combined with `generation`")
    if request.before < 1:
        raise Malformed("before: must be at least 1, because the first generation is 0")
    return 0, generation_of(board, request.before - 1)


def _affected_windows(deletion: Delete, spaces: Iterable[bytes]) -> dict[bytes, str]:
    """The window ID of each of these spaces that is in a generation of the deletion."""
    windows = {}
    for space in spaces:
        decoded = decode_space(space)
        if decoded is not None and deletion.first <= decoded.generation <= deletion.last:
            windows[space] = decoded.window
    return windows


async def _count_scored_windows(services: Services, deletion: Delete) -> int:
    """Count the affected windows that have scores in any shard."""
    spaces = set(await _spaces_here(services, deletion.board))
    for shard_spaces in await SHARD_SPACES.ask_others(services.shards, deletion.board):
        spaces.update(shard_spaces)
    windows = _affected_windows(deletion, spaces).values()
    return sum(name_of_id(window) not in (KEYS.name, TIERS_WINDOW) for window in windows)


@SHARD_SPACES
async def _spaces_here(services: Services, board: str) -> list[bytes]:
    return await services.async_store.read(lambda view: view.spaces_of(board_prefix(board)))


def _summaries(services: Services, spaces: Iterable[bytes]) -> list[DeletedLists]:
    """Summarize the lists of these windows, by generation and window name."""
    folder = services.async_store.store.lists
    by_name = defaultdict[tuple[int, str], dict[bytes, str]](dict)
    for space in spaces:
        decoded = decode_space(space)
        if decoded is not None:
            by_name[decoded.generation, name_of_id(decoded.window)][space] = decoded.window
    return [
        DeletedLists(
            generation=generation,
            first=min(windows.values()),
            last=max(windows.values()),
            lists=sum(len(folder.of(space)) for space in windows),
            bytes=sum(map(folder.size_bytes, windows)),
        )
        for (generation, _), windows in sorted(by_name.items())
    ]


async def expiring_lists(
    services: Services, current: Board, proposed: Board
) -> list[DeletedLists] | msgspec.UnsetType:
    """The lists that are past a proposed `keep_finals`; UNSET if no such window changes."""
    marks, now_ms = services.queue.state.marks, services.board_now_ms()
    unchanged = all_retentions(current, marks)
    changed = [each for each in all_retentions(proposed, marks) if each not in unchanged]

    def read(snapshot: SqliteSnapshot) -> list[DeletedLists]:
        spaces: list[bytes] = []
        for retention in changed:
            counted, series = retention.counted, retention.counted.series
            ended = series.latest_ended(now_ms - retention.keep_ms)
            expired = series.latest_closed(now_ms - (series.keep_ms or 0))
            collected = snapshot.state.marks.collected(counted.marks)
            newest_unrevisable = max(expired.id if expired else "", collected)
            newest_due = min(newest_unrevisable, ended.id if ended else "")
            # `space_of` would hide the windows from before a series was added again.
            windows = retention.deletable(snapshot, newest_due)
            spaces += [counted.prefix + window.id.encode() for window in windows]
        return _summaries(services, spaces)

    return await services.async_store.read(read) if changed else msgspec.UNSET


def unlimited_warnings(services: Services, before: Board, after: Board) -> list[str]:
    """Warn if a change leaves lists behind, to which `keep_finals` no longer applies."""
    marks, remaining = services.queue.state.marks, {each.marks for each in after.counted}
    deleted_seasons = {
        counted.series.name
        for counted, _ in all_retentions(before, marks)
        if not counted.series.repeats and marks.deleted(counted.marks)
    }
    names = [
        counted.series.name
        for counted, _ in retentions_of(before)
        if counted.marks not in remaining and counted.series.name not in deleted_seasons
    ]
    remedy = "they are deleted only while the definition has that window"
    if after.retired or after.generation != before.generation:
        command = f"tallyring board delete {before.name} --generation {before.generation}"
        remedy = f"delete them with '{command}'"
    text = f"keep_finals no longer applies to the existing final standings of {', '.join(names)}"
    return [f"{text}; {remedy}"] if names else []


def other_dates_warnings(services: Services, before: Board, after: Board) -> list[str]:
    """Warn if a season is added again with `keep_finals`, but not with the dates that it had."""
    marks, unchanged = services.queue.state.marks, retentions_of(before)
    warnings = []
    for retention in retentions_of(after):
        former = former_seasons(retention.counted, marks)
        if retention in unchanged or any(each.has_same_dates for each in former):
            continue
        warnings += [
            f"{closed.window} ended at {rfc3339(closed.end_ms)} before it was removed; keep_finals"
            " deletes its final standings only if the season is added with the same dates"
            for counted, closed in former
            if not marks.deleted(counted.marks)
        ]
    return warnings
