"""Serves calls from the other shards of the region, and from its readers."""

from __future__ import annotations

import asyncio

import msgspec

from agent.backups.region_wait import wait_for_regions
from agent.boards.catalog import BoardWindow
from agent.boards.rules.base import Standing
from agent.errors import NotFound, Unavailable
from agent.region.merged_ranks import SHARD_SIZE, ShardMembers, ShardSize
from agent.region.policy_copies import SHARD_POLICY, PolicyAsked, PolicyRows
from agent.region.reader_policy import READER_POLICY, PolicyRequest, PolicyUpdate
from agent.region.region import Region
from agent.region.shard_client import CALLS, ShardCall
from agent.region.shard_wire import LAG, VERSION
from agent.region.standings import SHARD_STANDINGS
from agent.scheduling import pace

SHARD_LAG = ShardCall(LAG, None, dict[str, int | None])
_requests = msgspec.msgpack.Decoder(list[msgspec.Raw])


async def dispatch(region: Region, name: str, body: bytes) -> bytes:
    """Run a batch of calls of one kind and encode their results."""
    kind = CALLS.get(name.removeprefix(VERSION)) if name.startswith(VERSION) else None
    if kind is None:
        raise NotFound("unknown_route", f"unknown shard call {name[:80]!r}")
    calls = [kind.answer(region, request) for request in _requests.decode(body)]
    pace.requests.count += len(calls)
    results = [await calls[0]] if len(calls) == 1 else await asyncio.gather(*calls)
    return msgspec.msgpack.encode(results)


@SHARD_POLICY
async def _policy(region: Region, request: PolicyAsked) -> PolicyRows:
    """Return the changes to the policy of shard 0."""
    return await region.policy.answer(request)


@READER_POLICY
async def _reader_policy(region: Region, request: PolicyRequest) -> PolicyUpdate:
    versions, clock = region.policy_versions, region.clock
    if request.waits and request.number == versions.newest(region.state).number:
        await region.policy.changed()
    changes = versions.changes(region.state, request.number)
    changes.tokens_digest = region.tokens_digest()
    return PolicyUpdate(changes, region.now_ms(), None if clock is None else clock.now_ms())


@SHARD_LAG
async def _lag(region: Region, _request: None) -> dict[str, int | None]:
    """By region, how many ms of writes from before the call are still missing; None if unknown."""
    called_ms, wait_s = region.now_ms(), region.config.gossip.replicated_s
    as_of = await wait_for_regions(region.queue, region.now_ms, called_ms, wait_s)
    return {name: None if ms is None else max(0, called_ms - ms) for name, ms in as_of.items()}


@SHARD_SIZE
async def _size(region: Region, request: ShardMembers) -> ShardSize:
    """The size of this shard's sorted set, and what it includes."""
    reading = await region.ranks.local_size(_requested_window(region, request))
    return ShardSize((), reading.total, reading.lsn, reading.as_of)


@SHARD_STANDINGS
async def _standings(region: Region, request: ShardMembers) -> list[Standing | None]:
    """The standings of members of this shard."""
    return await region.standings.here(_requested_window(region, request), request.members)


def _requested_window(region: Region, request: ShardMembers) -> BoardWindow:
    """Resolve the window; raises `rebuilding` if this shard has another definition."""
    board = region.queue.state.catalog.find(request.board)
    if (
        board is None
        or board.definition is None
        or (board.generation, board.version) != (request.generation, request.version)
    ):
        shard = region.shards.own
        raise Unavailable(
            "rebuilding", f"shard {shard} is still syncing the definition of {request.board!r}"
        )
    return board.window_or_range(request.window, region.board_now_ms())
