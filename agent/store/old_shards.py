"""Finds the files that a split has left behind, and checks that they are no longer needed."""

from __future__ import annotations

import sqlite3
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path

from agent.config import SHARDS, Config
from agent.errors import StoreError
from agent.shards import ShardId
from agent.store.backup import opened
from agent.store.journal import SUFFIX
from agent.store.lock import DATABASE
from agent.store.schema import describe_error, open_reader
from agent.store.snapshot import view_of
from agent.store.split import database_of, is_joining, with_shards
from agent.store.tables import Tables
from agent.store.token import read_token


def obsolete_files(config: Config) -> list[Path]:
    """The databases and snapshots of other shard counts. Agents may be running.

    Final standings, archive spools and the copies that a restore has kept are not among them.

    Raises:
        StoreError: the current shards have not started, or lack writes of such a database.
    """
    for database in (database_of(config, shard) for shard in config.served):
        if not database.exists() or read_token(database.parent) is None:
            raise StoreError(
                f"{database.parent}: no agent has run here with ring.shards = {config.ring.shards};"
                " finish the split and start the agents first"
            )
    files: list[Path] = []
    for count in (count for count in SHARDS if count != config.ring.shards):
        for shard in range(count):
            old = database_of(with_shards(config, count), shard)
            if old.exists():
                _check_replaced(config, old, ShardId(shard, count))  # may create SQLite's own files
            for pattern in ("snapshots/snapshot-*", f"{DATABASE}-*", DATABASE):
                files += sorted(old.parent.glob(pattern))
    return files


def _check_replaced(config: Config, old: Path, shard: ShardId) -> None:
    if is_joining(old):
        return
    if shard.count > config.ring.shards:
        raise StoreError(
            f"{old}: belongs to a split into {shard.count} shards, but ring.shards is"
            f" {config.ring.shards}; set ring.shards = {shard.count} and restart the agents first"
        )
    try:
        with closing(open_reader(old)) as connection:
            vv, state = Tables(connection).vv, view_of(connection).state
        if state.ring.was_removed(state.agent):  # it has moved to another machine
            return
        if any(old.parent.glob(f"{DATABASE}{SUFFIX}*")):
            with opened(old) as (_, tables):  # with the commits in its journal
                vv = tables.vv
        for child in (database_of(config, each) for each in shard.relatives(config.ring.shards)):
            if not child.exists() or _lacks(child, vv):
                raise StoreError(
                    f"{old}: has writes that {child} lacks, so nothing was deleted; move"
                    f" {DATABASE}* from {old.parent} to a safe place and run this command again"
                )
    except sqlite3.Error as error:
        raise StoreError(
            f"{old}: cannot be compared with its shards: {describe_error(error)}"
        ) from error


def _lacks(database: Path, vv: Mapping[int, int]) -> bool:
    with closing(open_reader(database)) as connection:
        known = Tables(connection).vv
    return any(seq > known.get(inc, 0) for inc, seq in vv.items())
