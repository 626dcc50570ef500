"""Connects to a single server, Sentinel or Cluster, given a URL like an agent's `redis.url`."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Mapping, Sequence
from functools import cache
from hashlib import sha1
from time import monotonic
from typing import Any

from redis.asyncio import ConnectionPool, Redis, RedisCluster
from redis.asyncio.cluster import ClusterNode
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff
from redis.exceptions import NoScriptError, RedisClusterException, RedisError, ResponseError

from tallyring._host.timer import Timer
from tallyring.errors import Refused, TallyringError
from tallyring.redis.layout import error
from tallyring.redis.sentinel import RememberingSentinel
from tallyring.redis.url import RedisUrl

COMMANDS_MAX = 16  # in flight
WAIT_S = 30.0  # for a place among them, while Redis keeps replying to other commands
ATTEMPTS_MAX = 3  # of a command that fails while the caller's event loop stalls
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
    """Runs read-only scripts, a few at a time and each with a deadline. Connects on first use."""

    def __init__(self, url: str, timeout_s: float) -> None:
        self._url = parsed = RedisUrl.parse(url)
        self._tls_versions = parsed.tls_versions()
        self._names: dict[str, str] = {}
        self._redis, *self._sentinels = _clients(parsed, timeout_s, self._names)
        self._timeout_s = timeout_s
        self._slots = asyncio.Semaphore(min(COMMANDS_MAX, parsed.connections_max or COMMANDS_MAX))
        self._is_closed = False
        self._replies = 0
        self._outage: Exception | None = None  # the last failure that waiting commands share

    async def run(self, script: str, keys: Sequence[str], *arguments: str) -> Any:
        """Run a script on keys of one shard. The deadline starts after the wait for a place.

        Raises:
            RankStoreDown: Redis has failed this command, or an earlier one while this one waited.
            Refused: (`busy`) it has waited for longer than both WAIT_S and the deadline.
        """
        queued_s, earlier_outage = monotonic(), self._outage
        async with self._slots:
            if self._is_closed:
                raise TallyringError("this reader is closed")
            if self._outage is not None and self._outage is not earlier_outage:
                raise _store_down(self._outage) from self._outage
            waited_s = monotonic() - queued_s
            if waited_s > max(WAIT_S, self._timeout_s):
                detail = f"this reader is overloaded: a read has waited for {waited_s:.0f} seconds"
                raise error("busy", 503, detail, hint="reduce the number of concurrent reads")
            replies_before = self._replies
            try:
                reply = await self._run_despite_stalls(script, keys, arguments)
            except _FAILURES as cause:
                # If another command has had a reply meanwhile, only this connection has failed.
                if self._replies == replies_before and not isinstance(cause, ResponseError):
                    self._outage = cause
                raise _store_down(cause) from cause
            self._replies += 1
            return reply

    async def _run_despite_stalls(
        self, script: str, keys: Sequence[str], arguments: Sequence[str]
    ) -> Any:
        """Repeat an attempt that failed during a stall, which can expire its timers by itself."""
        stall_s = self._timeout_s / 4  # less than the socket's timeout
        for _ in range(ATTEMPTS_MAX - 1):
            with Timer(step_s=stall_s / 4) as timer:
                try:
                    return await self._attempt(script, keys, arguments)
                except _FAILURES:
                    if timer.longest_step_s <= stall_s or self._is_closed:
                        raise
        return await self._attempt(script, keys, arguments)

    async def _attempt(self, script: str, keys: Sequence[str], arguments: Sequence[str]) -> Any:
        async with asyncio.timeout(self._timeout_s):
            redis = self._redis
            try:
                return await _evaluate(redis, script, keys, arguments)
            except _FAILURES as cause:
                await self._reload_tls(cause)
                if self._redis is redis:
                    raise
            return await _evaluate(self._redis, script, keys, arguments)

    async def _reload_tls(self, cause: BaseException) -> None:
        """Replace the clients if TLS files or names have changed; redis-py reads them only once."""
        names = await self._url.certified_names() if _is_unverified(cause) else self._names
        versions = self._url.tls_versions() or self._tls_versions
        if (versions, names) != (self._tls_versions, self._names) and not self._is_closed:
            self._tls_versions, self._names = versions, names
            replaced = self._redis, *self._sentinels
            self._redis, *self._sentinels = _clients(self._url, self._timeout_s, names)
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


def _is_unverified(cause: BaseException | None) -> bool:
    """Whether an error stems from a server's certificate."""
    while cause is not None and not isinstance(cause, ssl.SSLCertVerificationError):
        cause = cause.__cause__ or cause.__context__
    return cause is not None


def _store_down(cause: Exception) -> Refused:
    detail = f"cannot read from Redis: {type(cause).__name__} {cause}".strip()
    hint = next((hint for text, hint in _HINTS.items() if text in detail), "")
    return error("rank_store_down", 503, detail, hint=hint)


@cache
def _digest(script: str) -> str:
    return sha1(script.encode(), usedforsecurity=False).hexdigest()


def _clients(url: RedisUrl, timeout_s: float, names: Mapping[str, str]) -> list[Any]:
    """Create the client for data, followed by those for Sentinels.

    names: see `RedisUrl.certified_names`.
    """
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
        options["address_remap"] = lambda node: (names.get(node[0], node[0]), node[1])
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
