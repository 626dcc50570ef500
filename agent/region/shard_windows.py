"""Finds the closed windows that other shards have, and that this shard cannot prove empty."""

from __future__ import annotations

from collections.abc import Collection

from agent.boards.windows.retention_marks import series_window_of
from agent.crdt.slot import Kind
from agent.crdt.space import shape_prefix
from agent.finals.steps import closed_windows
from agent.region.region import Region
from agent.region.shard_client import ShardCall, Shards
from agent.store.commit_queue import CommitQueue
from agent.store.snapshot import SqliteSnapshot

Settled = dict[bytes, str]
"""By series, the newest window for which a shard has the writes of all agents."""

SHARD_WINDOWS: ShardCall[Settled, list[bytes]] = ShardCall("windows", Settled, list[bytes])


@SHARD_WINDOWS
async def _windows_after(region: Region, settled: Settled) -> list[bytes]:
    """The later windows of these series that have cells or a certificate in this shard."""

    def read(snapshot: SqliteSnapshot) -> list[bytes]:
        spaces = set[bytes]()
        for series in settled:
            shape = shape_prefix(series)
            spaces.update(snapshot.spaces_of(shape))
            spaces.update(snapshot.marked([Kind.CERTIFICATE], shape))
        return [
            space
            for space in spaces
            if (place := series_window_of(space)) is not None
            and place.window > settled.get(place.series, place.window)
        ]

    return await region.readers.read(read)


async def windows_elsewhere(
    shards: Shards, queue: CommitQueue, series: Collection[bytes]
) -> set[bytes]:
    """The other shards' windows of these series that are closed here, but not by every agent.

    Raises:
        Unavailable: a shard did not respond.
    """
    state = queue.state
    settled = {each: state.marks.window(Kind.ACK, each, state.agent) for each in series}
    by_shard = await SHARD_WINDOWS.ask_others(shards, settled)
    state = queue.state
    return {
        space
        for space in closed_windows({space for spaces in by_shard for space in spaces}, state)
        if (place := series_window_of(space)) is not None
        and not state.marks.settled(*place, state.ring.names(), state.vv)
    }
