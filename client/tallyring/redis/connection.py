"""Connects to a single server, Sentinel or Cluster, given a URL like an agent's `redis.url`."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import cache
from hashlib import sha1
from typing import Any
from urllib.parse import urlsplit

from redis.asyncio import Redis, RedisCluster, Sentinel
from redis.asyncio.cluster import ClusterNode
from redis.asyncio.connection import parse_url
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff
from redis.exceptions import NoScriptError, RedisClusterException, RedisError

from tallyring.errors import TallyringError
from tallyring.redis.layout import error

COMMANDS_MAX = 16  # in flight
_PORTS = {"sentinel": 26_379, "cluster": 6_379}


class Connection:
    """Runs scripts with a deadline. It connects on first use."""

    def __init__(self, url: str, timeout_s: float) -> None:
        self._redis, *self._sentinels = _clients(url, timeout_s)
        self._timeout_s = timeout_s
        self._slots = asyncio.Semaphore(COMMANDS_MAX)
        self._is_closed = False

    async def run(self, script: str, keys: Sequence[str], *arguments: str) -> Any:
        """Run a script on keys of one shard, or raise RankStoreDown."""
        if self._is_closed:
            raise TallyringError("this reader is closed")
        try:
            async with asyncio.timeout(self._timeout_s), self._slots:
                try:
                    return await self._redis.evalsha(_digest(script), len(keys), *keys, *arguments)
                except NoScriptError:
                    return await self._redis.eval(script, len(keys), *keys, *arguments)
        except (RedisError, RedisClusterException, OSError) as cause:
            detail = f"cannot read from Redis: {type(cause).__name__} {cause}".strip()
            hint = "for a cluster, use redis+cluster://" if "MovedError" in detail else ""
            raise error("rank_store_down", 503, detail, hint=hint) from cause

    async def close(self) -> None:
        """Close all connections."""
        self._is_closed = True
        for client in (self._redis, *self._sentinels):
            await client.aclose()


@cache
def _digest(script: str) -> str:
    return sha1(script.encode(), usedforsecurity=False).hexdigest()


def _clients(url: str, timeout_s: float) -> list[Any]:
    """Create the client for data, followed by those for Sentinels."""
    common: dict[str, Any] = {
        "protocol": 2,
        "decode_responses": True,
        "retry": Retry(NoBackoff(), 1),  # replaces a connection that was closed while idle
        # Shorter than the deadline, so that redis-py can notice a frozen server and try another.
        "socket_timeout": timeout_s / 3,
        "socket_connect_timeout": timeout_s / 3,
    }
    prefix, _, rest = url.partition("://")
    scheme, _, kind = prefix.partition("+")
    if not kind:
        return [Redis.from_url(url, **common)]
    if kind not in _PORTS:
        raise ValueError("url: expected redis://, redis+sentinel:// or redis+cluster://")
    rest, _, query = rest.partition("?")
    authority, _, path = rest.partition("/")
    credentials, _, hosts = authority.rpartition("@")
    addresses = [_address(host, _PORTS[kind]) for host in hosts.split(",")]
    service, _, database = path.partition("/")
    options = common | dict(parse_url(f"{scheme}://{credentials}@/{database}?{query}"))
    if options.pop("connection_class", None):
        options["ssl"] = True
    if kind == "cluster":
        return [RedisCluster(startup_nodes=[ClusterNode(*node) for node in addresses], **options)]
    if not service:
        raise ValueError("url: needs the Sentinel service name as its path, for example /main")
    sentinel_options = common | {name: options[name] for name in options if name.startswith("ssl")}
    sentinel_options["password"] = options.pop("sentinel_password", None)
    sentinel_options["retry"] = Retry(NoBackoff(), 0)
    sentinel = Sentinel(addresses, sentinel_kwargs=sentinel_options)  # type: ignore[no-untyped-call]
    return [sentinel.master_for(service, **options), *sentinel.sentinels]


def _address(text: str, default_port: int) -> tuple[str, int]:
    address = urlsplit(f"//{text}")
    if not address.hostname:
        raise ValueError("url: a server address is empty")
    return address.hostname, address.port or default_port
