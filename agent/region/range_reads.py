"""Has every shard compute a range before it is read.

The wait is outside the read itself, whose latency decides whether the agent sheds load.
"""

from __future__ import annotations

import asyncio
from typing import NamedTuple, cast

from agent.boards.windows.ranges import is_range
from agent.errors import NotFound
from agent.region.merged_ranks import window_reference
from agent.region.rank_region import RankRegion
from agent.region.region import Region
from agent.region.shard_client import ShardCall

WAIT_S = 3.0  # then the read fails with `rebuilding`, while the computation continues


class RangeRequest(NamedTuple):
    """A range to keep. `is_forwarded`: from an agent of the region that does not project."""

    board: str
    window: str
    is_forwarded: bool = False


SHARD_RANGE = ShardCall("range", RangeRequest, bool)


async def prepare_range(region: RankRegion, board: str, text: str | None) -> None:
    """If a read names a range, wait until all shards serve it. The read reports an unknown one.

    Raises:
        Unavailable: (`rebuilding`) it is still being computed; (`busy`) a shard is unreachable.
        Refused: (`rate_limited`) a shard has no room for it.
    """
    if not is_range(text):
        return
    try:
        board_window = region.window(board, text)
    except NotFound:
        return
    key, shards = window_reference(board_window), region.shards
    if key in region.served_ranges:
        return
    request = RangeRequest(board, board_window.window.id)
    calls = (
        _keep(cast("Region", region), request)
        if shard == shards.own
        else SHARD_RANGE.ask(shards, shard, request, waits=True)
        for shard in range(shards.count)
    )
    if all(await asyncio.gather(*calls)):
        region.served_ranges[key] = None


@SHARD_RANGE
async def _keep(region: Region, request: RangeRequest) -> bool:
    """Wait until this shard serves a range; False if no agent projects, which a read reports."""
    holder = region.state.ring.agents.get(region.projector.holder)
    if holder is not None and not request.is_forwarded:
        forwarded = request._replace(is_forwarded=True)
        return await SHARD_RANGE.ask(region.shards, region.shards.own, forwarded, url=holder.url)
    return await region.projector.keep_range((request.board, request.window), WAIT_S)
