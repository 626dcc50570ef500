"""Queries on one shard of a window. Concurrent queries share a script call."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterable
from dataclasses import dataclass, field
from importlib.resources import files
from typing import Any, NamedTuple, TypeAlias

from tallyring.redis.connection import Connection
from tallyring.redis.layout import (
    Encoding,
    Row,
    Topology,
    error,
    group_keys,
    index_key,
    watermark_key,
    weights_key,
    window_keys,
)

SCRIPT, GROUP_SCRIPT = (
    "".join(files("tallyring.redis").joinpath(name).read_text() for name in (queries, "read.lua"))
    for queries in ("read_window.lua", "read_group.lua")
)
BATCH_ROWS = 256  # Redis serves no other client during a script call

Query: TypeAlias = tuple[object, ...]


class Target(NamedTuple):
    """A window of a board in a region, or one of its groups."""

    topology: Topology
    board: str
    window: str
    group: str | None = None

    def __str__(self) -> str:
        return f"window {self.window!r} of board {self.board!r}"


class Part(NamedTuple):
    """One shard's result; see read.lua. `encoding` is None if the shard has no such window.

    holders: the members of the group, including those that are not ranked.
    """

    encoding: Encoding | None
    total: int
    holders: int
    as_of: str
    rows: list[Row]
    ahead: int
    better: int
    group: str | None = None
    sizes: Iterable[tuple[str, int, str | None]] = ()


@dataclass(slots=True)
class _Batch:
    queries: dict[asyncio.Future[Part], Query] = field(default_factory=dict)
    rows: int = 0


class Shards:
    """Batches the queries made in one iteration of the event loop."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._pending: dict[tuple[Target, int], _Batch] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    def query(self, target: Target, shard: int, query: Query, rows: int) -> asyncio.Future[Part]:
        """Schedule a query that returns up to `rows` rows."""
        loop = asyncio.get_running_loop()
        batch = self._pending.get((target, shard))
        if batch is None or batch.rows >= BATCH_ROWS:
            batch = self._pending[target, shard] = _Batch()
            task = loop.create_task(self._send(target, shard, batch))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        future: asyncio.Future[Part] = loop.create_future()
        batch.queries[future] = query
        batch.rows += rows or 1
        return future

    async def drain(self) -> None:
        """Wait for the calls in flight."""
        await asyncio.gather(*self._tasks)

    async def _send(self, target: Target, shard: int, batch: _Batch) -> None:
        self._pending.pop((target, shard), None)
        _, board, window, group = target
        keys = (watermark_key(shard), index_key(shard, board), *window_keys(shard, board, window))
        try:
            queries, run = json.dumps([*batch.queries.values()]), self._connection.run
            if group is None:
                reply = await run(SCRIPT, (*keys, weights_key(shard, board, window)), queries)
            else:
                index = group_keys(shard, board, window)
                reply = await run(GROUP_SCRIPT, (*keys, *index), queries, group)
            parts = _parts(target, json.loads(reply), len(batch.queries))
        except Exception as failure:  # noqa: BLE001 -- raised in each caller
            for future in batch.queries:
                if not future.done():
                    future.set_exception(failure)
        else:
            for future, part in zip(batch.queries, parts, strict=True):
                if not future.done():
                    future.set_result(part)


def _parts(target: Target, reply: dict[str, Any], count: int) -> list[Part]:
    target.topology.check(reply["watermark"])
    *_, tenure, as_of = reply["watermark"]
    if "meta" not in reply:
        # A closed window exists only in shards that have entries in it. The index says which.
        index = json.loads(reply["index"] or "{}")
        if index.get("tenure") != tenure or target.window in index["stored"]:
            raise error("rebuilding", 503, f"{target} is being rebuilt")
        return [Part(None, 0, 0, as_of, [], 0, 0)] * count
    meta, total, in_group = reply["meta"], reply.get("total", 0), target.group is not None
    if in_group and (reply["lost"] or meta.get("groups") == "-"):
        raise error("rebuilding", 503, f"the groups of {target} are being rebuilt")
    if in_group and "total" not in reply:
        raise error("malformed", 400, f"group: {target} has no grouping for {target.group!r}")
    if not total and not in_group and meta.get("populated") == "1":
        raise error("rebuilding", 503, f"Redis has lost {target}")
    encoding, as_of = Encoding(meta, in_group=in_group), meta.get("as_of", as_of)
    parts, holders = [], reply.get("holders", total)
    for flat, ahead, better, *about_groups in reply["results"]:
        rows = [encoding.row(flat[i], flat[i + 1]) for i in range(0, len(flat), 2)]
        parts.append(Part(encoding, total, holders, as_of, rows, ahead, better, *about_groups))
    return parts
