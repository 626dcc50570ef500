"""The like-for-like baseline: a single-region leaderboard service on PostgreSQL and Valkey.

    python -m bench.postgres_service PORT POSTGRES_DSN REDIS_URL

It accepts the agent's requests. One statement deduplicates the results, updates three totals per
player and queues them in a transactional outbox, which a relay copies to sorted sets. A rank with
its neighbors is one script call, and the top page is cached for a second, like the agent's. It does
not replicate or expire keys. `GET /drained` responds once Valkey has every committed result.
"""

from __future__ import annotations

import asyncio
import gc
import sys
import time
from datetime import UTC, datetime
from typing import Any

import asyncpg
import msgspec
import uvloop
from aiohttp import web
from redis.asyncio import Redis

WINDOWS = ("day", "week", "season")
RANKED_WINDOW = "season"
PAGE_CACHED_S = 1.0
POOL_SIZE = 18  # one per client connection, the relay and the drain check
RELAY_ROWS_MAX = 2_500
RELAY_PAUSE_S, RELAY_IDLE_S = 0.05, 0.2
TIE_BITS = 24
# Rows are locked in player order, so concurrent batches cannot deadlock.
RECORD = """
WITH accepted AS (
    INSERT INTO results (player, points, match, ended_ms)
    SELECT * FROM unnest($1::text[], $2::int[], $3::text[], $4::bigint[])
    ON CONFLICT DO NOTHING RETURNING *
), updated AS (
    INSERT INTO totals AS t (player, span, points, reached_ms)
    SELECT player, span, sum(points), max(ended_ms) FROM accepted, (VALUES (1), (2), (3)) s (span)
    GROUP BY player, span ORDER BY player, span
    ON CONFLICT (player, span)
    DO UPDATE SET points = t.points + excluded.points, reached_ms = excluded.reached_ms
    RETURNING *
)
INSERT INTO rank_outbox (player, scores, reached_ms)
SELECT player, array_agg(points ORDER BY span), max(reached_ms) FROM updated GROUP BY player
RETURNING player, scores
"""
DEQUEUE = """
DELETE FROM rank_outbox
WHERE id <= (SELECT max(id) FROM (SELECT id FROM rank_outbox ORDER BY id LIMIT $1) oldest)
RETURNING player, scores, reached_ms
"""
# The arguments are packed, because the client encodes each one in Python.
ADD = """
for i, key in ipairs(KEYS) do redis.call('ZADD', key, 'GT', unpack(cmsgpack.unpack(ARGV[i]))) end
"""
AROUND = """
local rank = redis.call('ZREVRANK', KEYS[1], ARGV[1])
local first = math.max(0, rank - ARGV[2])
local rows = redis.call('ZREVRANGE', KEYS[1], first, rank + ARGV[2], 'WITHSCORES')
return {rank, first, redis.call('ZCARD', KEYS[1]), rows}
"""


class Result(msgspec.Struct, gc=False):
    """One match result."""

    member: str = ""
    add: int = 0
    key: str = ""
    at: int = 0


class Body(Result):
    """A single result, or a batch of them."""

    entries: list[Result] = []


_decode = msgspec.json.Decoder(Body).decode


def _entries(first: int, rows: list[bytes]) -> list[dict[str, Any]]:
    """Decode alternating members and scores, of which the first has the 0-based rank `first`."""
    return [
        {
            "rank": rank,
            "member": member.decode(),
            "score": int(score) >> TIE_BITS,
            "reached_at": datetime.fromtimestamp(-int(score) % 2**TIE_BITS, UTC),
        }
        for rank, (member, score) in enumerate(
            zip(rows[::2], map(float, rows[1::2]), strict=True), first + 1
        )
    ]


class Service:
    """The HTTP handlers and the outbox relay."""

    def __init__(self, pool: asyncpg.Pool, redis: Redis) -> None:
        self.pool, self.redis = pool, redis
        self._add, self._around = redis.register_script(ADD), redis.register_script(AROUND)
        self._page, self._page_expires_s = b"", 0.0

    async def record(self, request: web.Request) -> web.Response:
        """Commit the results and respond with the new scores."""
        body = _decode(await request.read())
        results = [(each.member, each.add, each.key, each.at) for each in body.entries or [body]]
        entries = [
            {"member": player, "score": dict(zip(WINDOWS, scores, strict=True))}
            for player, scores in await self.pool.fetch(RECORD, *zip(*results, strict=True))
        ]
        return web.json_response(body=msgspec.json.encode({"entries": entries}))

    async def top(self, request: web.Request) -> web.Response:
        """Respond with the top page. While one request refreshes it, others get the old one."""
        if time.monotonic() > self._page_expires_s or not self._page:
            self._page_expires_s = time.monotonic() + PAGE_CACHED_S
            last = int(request.query["limit"]) - 1
            rows = await self.redis.execute_command(  # type: ignore[no-untyped-call]
                "ZREVRANGE", RANKED_WINDOW, 0, last, "WITHSCORES"
            )
            self._page = msgspec.json.encode({"entries": _entries(0, rows)})
        return web.json_response(body=self._page)

    async def rank(self, request: web.Request) -> web.Response:
        """Respond with a member's rank and neighbors."""
        arguments = request.match_info["member"], request.query["neighbors"]
        rank, first, total, rows = await self._around([RANKED_WINDOW], arguments)
        document = {"rank": rank + 1, "total": total, "neighbors": _entries(first, rows)}
        return web.json_response(body=msgspec.json.encode(document))

    async def checkpoint(self, _request: web.Request) -> web.Response:
        """Respond after a checkpoint."""
        await self.pool.execute("CHECKPOINT")
        return web.json_response({})

    async def drained(self, _request: web.Request) -> web.Response:
        """Respond when the outbox is empty."""
        while await self.pool.fetchval("SELECT max(id) FROM rank_outbox"):  # noqa: ASYNC110
            await asyncio.sleep(RELAY_PAUSE_S)
        return web.json_response({})

    async def relay(self) -> None:
        """Copy the outbox to Valkey forever. Scores only grow, so GT makes the order irrelevant."""
        while True:
            async with self.pool.acquire() as connection, connection.transaction():
                rows = await connection.fetch(DEQUEUE, RELAY_ROWS_MAX)
                if rows:
                    await self._add(WINDOWS, [_packed(rows, i) for i in range(len(WINDOWS))])
            if len(rows) < RELAY_ROWS_MAX:
                await asyncio.sleep(RELAY_PAUSE_S if rows else RELAY_IDLE_S)


def _packed(rows: list[asyncpg.Record], window: int) -> bytes:
    """Return the ZADD arguments of one window for rows of the outbox."""
    arguments: list[str] = []
    for player, scores, reached_ms in rows:
        earliness = -reached_ms // 1000 % 2**TIE_BITS
        arguments += (str((scores[window] << TIE_BITS) + earliness), player)
    return msgspec.msgpack.encode(arguments)


async def _keep_session(_connection: asyncpg.Connection) -> None:
    """Skip the round trip with which the pool resets a connection."""


async def serve(port: str, dsn: str, redis_url: str) -> None:
    """Run the service until the process is killed."""
    pool = await asyncpg.create_pool(
        dsn, min_size=POOL_SIZE, max_size=POOL_SIZE, reset=_keep_session
    )
    service, app = (
        Service(pool, Redis.from_url(redis_url, protocol=2, socket_timeout=None)),
        web.Application(),
    )
    app.add_routes(
        [
            web.post("/v1/boards/{board}/entries", service.record),
            web.get("/v1/boards/{board}/entries", service.top),
            web.get("/v1/boards/{board}/entries/{member}", service.rank),
            web.get("/drained", service.drained),
            web.post("/checkpoint", service.checkpoint),
        ]
    )
    runner = web.AppRunner(app, access_log=None)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", int(port)).start()
    gc.freeze()  # as the agent does
    await service.relay()


if __name__ == "__main__":
    uvloop.run(serve(*sys.argv[1:]))
