"""Binds a shard's part of the saved copy (agent/ranks/saved_copy.py) to its database.

A copy is adopted only by the exact database state that sealed it. Its watermark is then a position
in that database's log, even if the start gave the log a new ID, so the projector can resume.
"""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Callable
from contextlib import closing

import msgspec
import structlog
from redis.exceptions import BusyLoadingError, RedisError

from agent.boards.definition import COUNTERS
from agent.crdt.slot import Kind
from agent.crdt.space import ERASED_SPACE
from agent.errors import StoreError, words_of
from agent.projection.expected import read_changes
from agent.projection.follower import READ_ENTRIES_MAX
from agent.projection.projector import Projector
from agent.ranks.client import RankClient
from agent.ranks.keys import TAGS, TENURE, texts, watermark_in
from agent.ranks.saved_copy import RESPONSE_S, Seal, saved_keys
from agent.store.schema import open_reader
from agent.store.snapshot import SqliteSnapshot
from agent.store.sqlite import SqliteStore
from agent.store.token import file_id

logger = structlog.get_logger()

LOAD_S = 300.0  # loading takes about twice as long as saving; after this, the projector reports it
POLL_S = 0.02


class SavedRanks:
    """Create it before the store's `begin`. Any failure only costs a rebuild.

    clock: `agent.clock`, which determines whether keys expire.
    projector: the one whose ranks `seal` covers; None prevents a copy.
    """

    def __init__(self, store: SqliteStore, client: RankClient, clock: str) -> None:
        self._store, self._client, self._clock = store, client, clock
        self._seal_key, self._watermark_key = saved_keys(client.keys.shard)
        self._opened, self._opened_log = self._database(), store.life.log
        self.projector: Projector | None = None

    def _database(self) -> str:
        life, file = self._store.life, file_id(self._store.path)
        return f"{life.log}:{life.boot}:{life.nonce}:{life.lsn}:{life.clean}:{file}:{self._clock}"

    async def adopt(self, on_loading: Callable[[], None] = lambda: None) -> None:
        """Wait for the server to load, then publish or delete this shard's part of a copy."""
        try:
            async with asyncio.timeout(LOAD_S):
                while True:
                    try:
                        return await self._adopt()
                    except BusyLoadingError:
                        on_loading()
                        await asyncio.sleep(POLL_S)
        except (RedisError, OSError, ValueError) as error:
            logger.info("saved_ranks_rejected", reason=words_of(error))

    async def _adopt(self) -> None:
        client, saved, live = self._client, self._watermark_key, self._client.keys.watermark
        seal, _, fields, is_live = await client.pipeline(
            [
                ("GET", self._seal_key),
                ("UNLINK", self._seal_key),
                ("HGETALL", saved),
                ("EXISTS", live),
            ]
        )
        if is_live or (watermark := watermark_in(fields)) is None:
            return
        sealed = seal and msgspec.json.decode(seal, type=Seal).database
        if (sealed, watermark.claim.log) == (self._opened, self._opened_log):
            log = self._store.current_view().state.log
            await client.pipeline([("HSET", saved, "log", log), ("RENAME", saved, live)])
            logger.info("saved_ranks_loaded")
            return
        logger.info("saved_ranks_rejected", reason="the database has changed")
        cursor, pattern = None, f"??:{{{TAGS[client.keys.shard]}}}:*"
        while cursor != b"0":  # the projector writes the identity marker again
            cursor, keys = await client.command(
                "SCAN", cursor or 0, "MATCH", pattern, "COUNT", 1000
            )
            await client.pipeline([("UNLINK", key) for key in keys])

    async def seal(self) -> None:
        """Allow a copy if it can be free of erased names. Call after the store's `end`."""
        try:
            async with asyncio.timeout(RESPONSE_S):
                if (omitted := await self._keys_to_omit()) is not None:
                    seal = msgspec.json.encode(Seal(self._database(), omitted))
                    await self._client.command("SET", self._seal_key, seal)
        except (RedisError, OSError, StoreError, sqlite3.Error) as error:
            logger.info("ranks_not_saved", reason=words_of(error))

    async def _keys_to_omit(self) -> list[str] | None:
        """The keys that may still have an erased name; None if there must be no copy."""
        projector = self.projector
        if projector is None or not self._store.life.clean:
            return None
        windows, watermark = projector.windows, projector.watermark
        if windows is None or watermark is None:
            return None
        if not self._store.current_view().state.erased:
            return []
        copies = windows.copies.values()
        unfinished = [each for each in (*windows.of(""), *copies) if each.filling or each.outdated]
        metas = await self._client.hashes([each.meta for each in copies if not each.filling])
        if (
            projector.has_leftovers
            or any(each.id[0] == COUNTERS for each in unfinished)  # each name has its own key
            or any(texts(meta).get(TENURE) != watermark.tenure for meta in metas)  # not yet purged
            or self._may_erase_after(watermark.lsn)
        ):
            return None
        keys = [key for each in unfinished for key in (each.meta, *each.keys_of(each.key))]
        return keys + [key for w in unfinished if w.filling for key in w.keys_of(w.filling.key)]

    def _may_erase_after(self, lsn: int) -> bool:
        catalog = self._store.current_view().state.catalog
        with closing(open_reader(self._store.path)) as db:
            changes = read_changes(
                SqliteSnapshot(db), after=lsn, limit=READ_ENTRIES_MAX, catalog=catalog
            )
        return not changes.head or any(
            row.space == ERASED_SPACE and row.slot[0] == Kind.ERASURE for row in changes.own
        )
