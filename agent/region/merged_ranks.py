"""Builds a region's rank reads, with the call that they make to other shards."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

import msgspec

from agent.boards.catalog import BoardWindow
from agent.config import Config
from agent.ranks.estimates import EstimatingRanks
from agent.ranks.rank_store import RankStore
from agent.ranks.reads import Ranks
from agent.ranks.sorted_sets import OwnShard, Watermarks
from agent.ranks.ties import LookUp
from agent.region.shard_client import ShardCall, Shards


class ShardMembers(NamedTuple):
    """Members of a window, which is named by its ID and its board's generation and version."""

    board: str
    generation: int
    version: int
    window: str
    members: list[bytes]


class ShardSize(msgspec.Struct, array_like=True):
    """The size of a shard's sorted set, and what it includes.

    entries: unused, but a shard of 0.10.0 expects it.
    """

    entries: tuple[()]
    total: int
    lsn: int
    as_of: Mapping[str, int | None]


SHARD_SIZE = ShardCall("size", ShardMembers, ShardSize, is_read=True)


def window_reference(board_window: BoardWindow) -> tuple[str, int, int, str]:
    """A window as calls to other shards name it."""
    board = board_window.board
    return board.name, board.generation, board.version, board_window.window.id


def region_ranks(
    shards: Shards,
    config: Config,
    store: RankStore,
    own: OwnShard | None,
    watermarks: Watermarks,
    look_up: LookUp,
) -> Ranks:
    """The rank reads over all shards of a region; see `Ranks` for the arguments."""

    async def ask_owner(board_window: BoardWindow, shard: int) -> tuple[int, int]:
        size = await SHARD_SIZE.ask(
            shards, shard, ShardMembers(*window_reference(board_window), [])
        )
        return size.total, size.lsn

    parts = config, store.reads, own, watermarks, store.replica, look_up
    ranks = Ranks(*parts) if shards.count == 1 else EstimatingRanks(*parts)
    ranks.sets.ask_owner = ask_owner
    return ranks
