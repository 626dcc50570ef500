"""The like-for-like baseline: a single-region leaderboard service on PostgreSQL and Valkey.

    python -m bench.postgres_service PORT POSTGRES_DSN REDIS_URL

It accepts the agent's requests. One statement deduplicates the results, updates three totals per
player and queues them in a transactional outbox, which a relay copies to sorted sets. It does not
replicate or expire keys. `GET /drained` responds once Valkey has every committed result.
"""

from __future__ import annotations

import asyncio
import sys
from dataclasses import dataclass

import asyncpg
import msgspec
import uvloop
from aiohttp import web
from redis.asyncio import Redis

WINDOWS = ("day", "week", "season")
POOL_SIZE = 18  # one per client connection, the relay and the drain check
RELAY_ROWS_MAX = 2_500
RELAY_PAUSE_S = 0.05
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


@dataclass(frozen=True, slots=True)
class Service:
    """The HTTP handlers and the outbox relay."""

    pool: asyncpg.Pool
    redis: Redis

    async def record(self, request: web.Request) -> web.Response:
        """Commit the results and respond with the new scores."""
        body = _decode(await request.read())
        results = [(each.member, each.add, each.key, each.at) for each in body.entries or [body]]
        entries = [
            {"member": player, "score": dict(zip(WINDOWS, scores, strict=True))}
            for player, scores in await self.pool.fetch(RECORD, *zip(*results, strict=True))
        ]
        return web.json_response(body=msgspec.json.encode({"entries": entries}))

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
                for index, window in enumerate(WINDOWS if rows else ()):
                    arguments: list[int | str] = []
                    for player, scores, reached_ms in rows:
                        earliness = -reached_ms // 1000 % 2**TIE_BITS
                        arguments += ((scores[index] << TIE_BITS) + earliness, player)
                    await self.redis.eval(  # packed: the client encodes each argument in Python
                        "return redis.call('ZADD', KEYS[1], 'GT', unpack(cjson.decode(ARGV[1])))",
                        1,
                        window,
                        msgspec.json.encode([*map(str, arguments)]),
                    )
            if len(rows) < RELAY_ROWS_MAX:
                await asyncio.sleep(RELAY_PAUSE_S)


async def _keep_session(_connection: asyncpg.Connection) -> None:
    """Skip the round trip with which the pool resets a connection."""


async def serve(port: str, dsn: str, redis_url: str) -> None:
    """Run the service until the process is killed."""
    pool = await asyncpg.create_pool(
        dsn, min_size=POOL_SIZE, max_size=POOL_SIZE, reset=_keep_session
    )
    service, app = Service(pool, Redis.from_url(redis_url)), web.Application()
    app.add_routes(
        [
            web.post("/v1/boards/{board}/entries", service.record),
            web.get("/drained", service.drained),
        ]
    )
    runner = web.AppRunner(app, access_log=None)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", int(port)).start()
    await service.relay()


if __name__ == "__main__":
    uvloop.run(serve(*sys.argv[1:]))
