"""Checks whether Redis can still rank the existing scores and ties under a new definition."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Iterator
from functools import partial

import msgspec

from agent.boards.catalog import Board, BoardWindow
from agent.boards.definition import Definition
from agent.boards.rules.combining import Bucket, combined
from agent.durations import duration_text
from agent.errors import Conflict
from agent.limits import SCORE_MAX
from agent.projection.expected import intact_after
from agent.region.shard_client import ShardCall
from agent.service.services import Services
from agent.store.snapshot import SqliteSnapshot

PAGE_CELLS = 20_000  # per call, so that a large board neither holds a reader nor times out


class Scan(msgspec.Struct):
    """A search of one window, after a member, for a score with `limit < |score| <= old_limit`."""

    definition: Definition
    spaces: list[bytes]
    limit: int
    old_limit: int
    after: bytes = b""


class ScanPage(msgspec.Struct):
    """A matching score, or the member to continue after; neither at the end."""

    score: int | None = None
    last: bytes | None = None


SHARD_SPACES = ShardCall("series_spaces", bytes, list[bytes])
SHARD_SCAN = ShardCall("score_limit", Scan, ScanPage)


async def check_scores_fit(services: Services, old: Board, new: Board) -> None:
    """Check the scores of all shards, banned members included, where the limit would fall.

    Raises:
        Conflict: (`board_conflict`) a score that is exact now would be clamped.
        Unavailable: a shard can't be reached.
    """
    for board_window, old_limit in _narrowed(old, new, services.board_now_ms()):
        shards = range(services.shards.count)
        await asyncio.gather(
            *(_check_shard(services, each, board_window, old_limit) for each in shards)
        )


def coarser_tie_warnings(old: Board, new: Board) -> Iterator[str]:
    """Warn of each season whose later end leaves fewer bits for the time of a tie."""
    before = {each.marks: each.series.window(each.series.name) for each in old.counted}
    for each in new.counted:
        was, window = before.get(each.marks), each.series.window(each.series.name)
        if was and window and was != window:
            tick_ms = new.place(window).encoding.tick_ms
            if tick_ms > old.place(was).encoding.tick_ms:
                yield (
                    f"{window.id}: at this length, ties are resolved to {duration_text(tick_ms)},"
                    " which can reorder equal scores. A narrower score range avoids that"
                )


def _narrowed(old: Board, new: Board, now_ms: int) -> Iterator[tuple[BoardWindow, int]]:
    """One window of each existing series whose score limit falls, with the present limit."""
    prefixes = {counted.prefix for counted in old.counted}
    for name in new.window_names():
        board_window, old_limit = new.place(new.resolve(name, now_ms)), SCORE_MAX
        if name in old.window_names():
            old_limit = old.place(old.resolve(name, now_ms)).encoding.score_limit
        if (
            board_window.counted.prefix in prefixes
            and board_window.encoding.score_limit < old_limit
        ):
            yield board_window, old_limit


async def _check_shard(
    services: Services, shard: int, board_window: BoardWindow, old_limit: int
) -> None:
    limit = board_window.encoding.score_limit
    if board_window.is_combined:
        windows = {board_window.window.id: board_window.spaces}
    else:
        prefix = board_window.counted.prefix
        stored = await SHARD_SPACES.run_in(services, shard, prefix)
        windows = {each.removeprefix(prefix).decode(): [each] for each in stored}
    for window, spaces in windows.items():
        page = ScanPage(last=b"")
        while page.last is not None:
            scan = Scan(board_window.definition, spaces, limit, old_limit, page.last)
            page = await SHARD_SCAN.run_in(services, shard, scan)
        if page.score is not None:
            show = board_window.definition.score_format.show
            raise Conflict(
                "board_conflict",
                f"score: window {window!r} has a score of {show(page.score)}, but the new"
                f" definition can only rank scores within +-{show(limit)}",
                hint="widen score.min and score.max, use ties 'shared' or 'member', or reset the"
                " board with the new definition",
            )


@SHARD_SPACES
async def _spaces_here(services: Services, prefix: bytes) -> list[bytes]:
    return await services.async_store.read(lambda snapshot: snapshot.spaces_of(prefix))


@SHARD_SCAN
async def _scan_here(services: Services, scan: Scan) -> ScanPage:
    return await services.async_store.read(partial(_scan, scan=scan))


def _scan(snapshot: SqliteSnapshot, scan: Scan) -> ScanPage:
    cells_max = max(1, PAGE_CELLS // len(scan.spaces))
    pages = [intact_after(snapshot, space, scan.after, cells_max) for space in scan.spaces]
    # Members are complete only as far as every bucket of a sliding window has been read.
    last = min((page[-1][0] for page in pages if page), default=None)
    if last is None:
        return ScanPage()
    members: defaultdict[bytes, list[Bucket]] = defaultdict(list)
    for position, page in enumerate(pages):
        for member, slots in page:
            if member <= last:
                members[member].append(Bucket(position, slots))
    rule = scan.definition.scoring
    for buckets in members.values():
        standing = combined(rule, buckets, slides=len(pages) > 1)
        if standing is not None and scan.limit < abs(standing.score) <= scan.old_limit:
            return ScanPage(score=standing.score)
    return ScanPage(last=last)
