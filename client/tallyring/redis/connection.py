"""Connects to a single server, Sentinel or Cluster, given a URL like an agent's `redis.url`."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import cache
from hashlib import sha1
from typing import Any

from redis.asyncio import ConnectionPool, Redis, RedisCluster
from redis.asyncio.cluster import ClusterNode
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff
from redis.exceptions import NoScriptError, RedisClusterException, RedisError

from tallyring.errors import TallyringError
from tallyring.redis.layout import error
from tallyring.redis.sentinel import RememberingSentinel
from tallyring.redis.url import RedisUrl

COMMANDS_MAX = 16  # in flight
# Its connections accept these options, but the constructor of RedisCluster does not.
_NOT_CLUSTER_ARGUMENTS = ("db", "ssl_ca_path", "ssl_password")
_FAILURES = (RedisError, RedisClusterException, OSError)
_TLS_HINT = "check the certificate of Redis, and ssl_ca_certs, ssl_certfile and ssl_keyfile"
_HINTS = {  # by a part of the error's text
    "MovedError": "for a cluster, use redis+cluster://",
    "BUSY ": "Redis is running a long script; wait, or end it with SCRIPT KILL or FUNCTION KILL",
    "[SSL": _TLS_HINT,
    "certificate": _TLS_HINT,
}


class Connection:
    """Runs scripts with a deadline. It connects on first use."""

    def __init__(self, url: str, timeout_s: float) -> None:
        self._url = parsed = RedisUrl.parse(url)
        self._tls_versions = parsed.tls_versions()
        self._redis, *self._sentinels = _clients(parsed, timeout_s)
        self._timeout_s = timeout_s
        self._slots = asyncio.Semaphore(min(COMMANDS_MAX, parsed.connections_max or COMMANDS_MAX))
        self._is_closed = False

    async def run(self, script: str, keys: Sequence[str], *arguments: str) -> Any:
        """Run a script on keys of one shard, or raise RankStoreDown."""
        if self._is_closed:
            raise TallyringError("this reader is closed")
        try:
            async with asyncio.timeout(self._timeout_s), self._slots:
                redis = self._redis
                try:
                    return await _evaluate(redis, script, keys, arguments)
                except _FAILURES:
                    await self._reload_tls()
                    if self._redis is redis:
                        raise
                return await _evaluate(self._redis, script, keys, arguments)
        except _FAILURES as cause:
            detail = f"cannot read from Redis: {type(cause).__name__} {cause}".strip()
            hint = next((hint for text, hint in _HINTS.items() if text in detail), "")
            raise error("rank_store_down", 503, detail, hint=hint) from cause

    async def _reload_tls(self) -> None:
        """Replace the clients if TLS files have changed, because redis-py reads them only once."""
        versions = self._url.tls_versions()
        if versions and versions != self._tls_versions and not self._is_closed:
            self._tls_versions, replaced = versions, (self._redis, *self._sentinels)
            self._redis, *self._sentinels = _clients(self._url, self._timeout_s)
            for client in replaced:
                await client.aclose()

    async def close(self) -> None:
        """Close all connections."""
        self._is_closed = True
        for client in (self._redis, *self._sentinels):
            await client.aclose()


async def _evaluate(redis: Any, script: str, keys: Sequence[str], arguments: Sequence[str]) -> Any:
    try:
        return await redis.evalsha(_digest(script), len(keys), *keys, *arguments)
    except NoScriptError:
        return await redis.eval(script, len(keys), *keys, *arguments)


@cache
def _digest(script: str) -> str:
    return sha1(script.encode(), usedforsecurity=False).hexdigest()


def _clients(url: RedisUrl, timeout_s: float) -> list[Any]:
    """Create the client for data, followed by those for Sentinels."""
    common: dict[str, Any] = {
        "protocol": 2,
        "decode_responses": True,
        "retry": Retry(NoBackoff(), 1),  # replaces a connection that was closed while idle
        # Shorter than the deadline, so that redis-py can notice a frozen server and try another.
        "socket_timeout": timeout_s / 3,
        "socket_connect_timeout": timeout_s / 3,
    }
    options = common | url.options
    if not url.kind:
        return [Redis.from_pool(ConnectionPool(**options))]
    if options.pop("connection_class", None):
        options["ssl"] = True
    if url.kind == "cluster":
        return [_cluster(url.addresses, options)]
    sentinel_options = common | {name: options[name] for name in options if name.startswith("ssl")}
    sentinel_options |= url.sentinel_login
    sentinel_options["retry"] = Retry(NoBackoff(), 0)
    sentinel = RememberingSentinel(url.addresses, sentinel_kwargs=sentinel_options)  # type: ignore[no-untyped-call]
    sentinel.limit_s = 0.75 * timeout_s  # enough to skip two frozen Sentinels
    return [sentinel.master_for(url.service, **options), *sentinel.sentinels]


def _cluster(addresses: Sequence[tuple[str, int]], options: dict[str, Any]) -> RedisCluster:
    extra = {name: options.pop(name) for name in _NOT_CLUSTER_ARGUMENTS if name in options}
    cluster = RedisCluster(startup_nodes=[ClusterNode(*node) for node in addresses], **options)
    cluster.connection_kwargs.update(extra)  # for the nodes that it discovers
    for node in cluster.nodes_manager.startup_nodes.values():
        node.connection_kwargs.update(extra)
    return cluster
