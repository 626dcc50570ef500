"""Redis client: limits connections and the time of each command, and never retries.

Connections are replaced after an error, and after `CONNECTION_S`: behind one address another server
may have become the primary, while the old one still serves old connections.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from redis.asyncio.connection import parse_url
from redis.exceptions import ClusterCrossSlotError, NoScriptError, RedisError, ResponseError
from redis.exceptions import ConnectionError as RedisConnectionError

from agent.errors import words_of
from agent.ranks.connection import Address, Command, Connection, Endpoint
from agent.ranks.countdown import time_limit
from agent.ranks.keys import TAGS, Keys
from agent.ranks.places import WAIT_S, Places
from agent.ranks.primary import Finder, Servers

READ_CONNECTIONS_MAX = 16  # each serves thousands of reads per second
WRITE_CONNECTIONS_MAX = 2  # the projector sends one command at a time
PIPELINE_MAX = 500  # commands in one round trip
AFTER_TIMEOUT_S = 1.0  # the time limit of a command that follows a timeout
BLOCKED_RETRY_S = 60.0  # until a rejected optional command is tried again
CONNECTION_S = 5.0  # then a new one is made, which takes about a millisecond
# Everything that an agent sends, directly or from its scripts; valid from Redis 6.2 on.
# Operators have granted exactly this, so no existing feature may need more.
ACL_RULES = (
    "~lb:* ~ct:* ~tr:* -@all +eval +evalsha +get +mget +set +hgetall +hmget +hset +exists +unlink"
    " +rename +scan +pexpire +persist +pttl +zadd +zrem +zcard +zcount +zscore +zmscore +zrange"
    " +zrevrange +zrank +zrevrank +zrandmember +zscan +select +readonly +cluster|slots +ping +role"
    " +time +info +client|setname +hdel +hscan +zlexcount"
)


@dataclass(slots=True)
class Renewal:
    """Replaces old connections to one Redis, for all clients of a process.

    since_s: connections made before this time are replaced.
    """

    since_s: float = -math.inf

    def demand(self) -> None:
        """Replace every open connection before its next command."""
        self.since_s = time.monotonic()


def _pairs(flat: Sequence[Any]) -> list[tuple[Any, Any]]:
    return list(zip(flat[::2], flat[1::2], strict=True))


def _info(text: bytes) -> dict[str, str]:
    lines = (line.partition(":") for line in text.decode(errors="replace").splitlines())
    return {name: value for name, colon, value in lines if colon}


# The replies of all other commands stay bytes, integers, None and lists of them.
_DECODERS: dict[object, Callable[[Any], Any]] = {
    "HGETALL": lambda flat: dict(_pairs(flat)),
    "INFO": _info,
    "ZSCAN": lambda page: (int(page[0]), [(name, float(score)) for name, score in _pairs(page[1])]),
    "ZSCORE": lambda score: None if score is None else float(score),
}


def _decoded(command: Command, reply: Any) -> Any:
    decode = _DECODERS.get(command[0])
    return reply if decode is None else decode(reply)


class RankClient:
    """A client that connects with its first command.

    A command first waits for one of `connections_max` places; see `Places`. Redis then has
    `timeout_s` to accept a connection and reply. A command that fails raises RedisError or OSError
    (TimeoutError is one), and it is unknown whether Redis executed it.

    Args:
        url: `redis.url`: of one server, or of Sentinels or a cluster.
        replica: read from a replica, where the primary has any.
        finder: that of another client with the same arguments, to share what it discovers.

    keys: the names of the keys that this agent uses.
    """

    def __init__(
        self,
        url: str,
        timeout_s: float,
        connections_max: int,
        renewal: Renewal | None = None,
        *,
        shard: int = 0,
        replica: bool = False,
        finder: Finder | None = None,
    ) -> None:
        self.keys = Keys(shard)
        servers = Servers.of(url)
        options: dict[str, Any] = dict(parse_url(servers.url))
        self.endpoint = Endpoint.of(options, servers.cluster_hosts)
        self._timeout_s = timeout_s
        self._timed_out = False  # of the last command
        self._blocked_until_s: dict[tuple[str, ...], float] = {}
        self.renewal = renewal or Renewal()
        wait_s = max(WAIT_S, timeout_s)  # a long timeout is meant to outlast stalls of Redis
        self._places = Places(options.get("max_connections", connections_max), wait_s)
        self._opened_s: dict[Connection, float] = {}  # idle, in use or being opened
        self._idle: list[Connection] = []
        self.finder = finder
        if finder is None and (servers.kind or (replica and self.endpoint.path is None)):
            self.finder = Finder(servers, TAGS[shard], options, replica=replica)
        self.is_cluster = servers.kind == "cluster"
        self._siblings: dict[int, RankClient] = {}  # each follows one shard around a cluster
        self._new_sibling = partial(
            RankClient, url, timeout_s, connections_max, self.renewal, replica=replica
        )

    async def command(self, *parts: str | bytes | int) -> Any:
        """Send one command and return its reply; see `_DECODERS`."""
        (reply,) = await self._send([parts])
        return _decoded(parts, reply)

    async def optional(self, *parts: str) -> Any:
        """Send a diagnostic command; None if the server rejects it, as managed Redis may."""
        if time.monotonic() < self._blocked_until_s.get(parts, -math.inf):
            return None
        try:
            (reply,) = await self._send([parts], harmless=ResponseError)
        except ResponseError:
            self._blocked_until_s[parts] = time.monotonic() + BLOCKED_RETRY_S
            return None
        return _decoded(parts, reply)

    async def has_greedy_tags(self) -> bool:
        """Whether the server would put a counter with braces in its name into another slot."""
        keys = self.keys.absent, self.keys.counter_prefix + b"{id}"
        try:
            await self._send([("EVAL", "return 1", len(keys), *keys)], harmless=ResponseError)
        except ResponseError as error:
            if is_cross_slot(error):
                return True
            self.renewal.demand()
            raise
        return False

    async def hashes(self, keys: Sequence[str]) -> list[dict[bytes, bytes]]:
        """Whole hashes; empty ones for missing keys."""
        return await self.pipeline([("HGETALL", key) for key in keys])

    async def existing(self, keys: Sequence[str]) -> list[bool]:
        """Whether each key exists."""
        return [bool(reply) for reply in await self.pipeline([("EXISTS", key) for key in keys])]

    async def by_node(self, shards: Sequence[int]) -> list[tuple[RankClient, list[int]]]:
        """Group shards by the server that stores them, each group with a client for it."""
        if self.finder is None or not self.is_cluster:
            return [(self, list(shards))]
        tags = [TAGS[shard] for shard in shards]
        nodes = self.finder.known_primaries(tags, self.renewal.since_s)
        if nodes is None:
            nodes = await self._discover(self.finder, tags)
        groups: dict[object, list[int]] = {}
        for shard, node in zip(shards, nodes, strict=True):
            groups.setdefault(node, []).append(shard)
        for first, *_ in groups.values():
            if first not in self._siblings:
                self._siblings[first] = self._new_sibling(shard=first)
                self._siblings[first].skip(self.finder.skipped)
        return [(self._siblings[group[0]], group) for group in groups.values()]

    async def _discover(self, finder: Finder, tags: Sequence[str]) -> list[Address | None]:
        """Find the primaries in a cluster. This opens connections, so it needs a place."""
        if not self._places.take_free():
            await self._places.wait()
        began_s = time.monotonic()
        try:
            async with time_limit(self._limit_s):
                nodes = await finder.primaries(tags, self.renewal.since_s)
        except (RedisError, OSError) as error:
            self._failed(error, began_s, is_unreachable=True)
            raise
        else:
            self._places.replied_s = time.monotonic()
            return nodes
        finally:
            self._places.release()

    def backlog_s(self, *, in_batch: bool) -> float:
        """How long commands wait for a place; see `Places.backlog_s`."""
        clients = self, *self._siblings.values()
        return max(client._places.backlog_s(in_batch=in_batch) for client in clients)

    def skip(self, replicas: set[Address]) -> None:
        """Set the replicas to avoid, and fail the commands that are waiting for them."""
        assert self.finder is not None
        self.finder.skipped = replicas
        for connection in self._opened_s:
            if connection.address in replicas:
                connection.close()
        for sibling in self._siblings.values():
            sibling.skip(replicas)

    async def fan_out(
        self, shards: Sequence[int], call: Callable[[RankClient, list[int]], Awaitable[None]]
    ) -> None:
        """Make one concurrent call per server, with its client and its shards."""
        calls = [call(*node) for node in await self.by_node(shards)]
        await (calls[0] if len(calls) == 1 else asyncio.gather(*calls))

    async def pipeline(self, commands: Sequence[Command]) -> list[Any]:
        """Send commands with one round trip per PIPELINE_MAX."""
        replies: list[Any] = []
        for start in range(0, len(commands), PIPELINE_MAX):
            replies += await self._send(commands[start : start + PIPELINE_MAX])
        return list(map(_decoded, commands, replies))

    async def _send(
        self, commands: Sequence[Command], harmless: type[RedisError] = NoScriptError
    ) -> list[Any]:
        """Make one round trip. Any error but a `harmless` one replaces all connections."""
        if not self._places.take_free():
            await self._places.wait()
        began_s, limit_s, connection = time.monotonic(), self._limit_s, None
        try:
            connection = self._take_idle()
            if connection is None:
                async with time_limit(limit_s) as countdown:
                    connection = await self._connect()
                limit_s = countdown.left_s
            replies = await connection.send(commands, limit_s)
        except harmless:
            self._replied()
            raise
        except (RedisError, OSError) as error:
            is_unreachable = connection is None or isinstance(error, TimeoutError)
            self._failed(error, began_s, is_unreachable=is_unreachable)
            raise
        else:
            self._replied()
            return replies
        finally:
            if connection is not None:
                self._idle.append(connection)
            self._places.release()

    @property
    def _limit_s(self) -> float:
        """The time limit. It is short after a timeout, so that reads fail fast during an outage."""
        return min(AFTER_TIMEOUT_S, self._timeout_s) if self._timed_out else self._timeout_s

    def _replied(self) -> None:
        self._timed_out = False
        self._places.replied_s = time.monotonic()

    def _failed(self, error: Exception, began_s: float, *, is_unreachable: bool) -> None:
        """Note a failure. In an outage the waiting commands share it, instead of trying in turn.

        If another command has had a reply since `began_s`, only this connection has failed.
        """
        self._timed_out = isinstance(error, TimeoutError)
        self.renewal.demand()
        if is_unreachable and self._places.replied_s <= began_s:
            self._places.fail_waiting(error)

    def _take_idle(self) -> Connection | None:
        """An idle connection that is newer than both the last error and CONNECTION_S."""
        oldest_s = max(self.renewal.since_s, time.monotonic() - CONNECTION_S)
        while self._idle:
            connection = self._idle.pop()
            if connection.is_ready and self._opened_s[connection] > oldest_s:
                return connection
            self._discard(connection)
        return None

    async def _connect(self) -> Connection:
        connection, endpoint, finder = Connection(), self.endpoint, self.finder
        self._opened_s[connection] = time.monotonic()
        try:
            if finder is not None:
                endpoint = replace(endpoint, address=await finder.find(self.renewal.since_s))
            await connection.open(endpoint)
            if finder is not None and finder.reads_in_cluster:
                await connection.call("READONLY")
        except BaseException:
            self._discard(connection)
            raise
        return connection

    def _discard(self, connection: Connection) -> None:
        connection.close()
        del self._opened_s[connection]

    async def close(self) -> None:
        """Close the connections, including those in use, and fail the commands that are waiting."""
        self._places.fail_waiting(RedisConnectionError("the client was closed"))
        for connection in self._opened_s:
            connection.close()
        await asyncio.sleep(0)  # transports release their sockets in the next turn
        for sibling in self._siblings.values():
            await sibling.close()


_CLUSTER = "this server is a cluster node; use redis+cluster:// in redis.url"
_MOVING = "the cluster is migrating these keys; ranks resume when it finishes"
# By redis-py's type of the error; by its first word where there is no type.
_HINTS = {
    "OutOfMemoryError": (
        "Redis has reached maxmemory: raise it, retire boards or delete other applications' keys;"
        " for the embedded server, raise redis.maxmemory or add memory, and restart the agent"
    ),
    "ReadOnlyError": "this server is a replica; promote it or point redis.url at the primary",
    "BusyLoadingError": "Redis is loading its dataset; ranks resume when it finishes",
    "AuthenticationError": "check the username and password in redis.url",
    "SentinelLoginError": (
        "check sentinel_username and sentinel_password in redis.url, and that user's ACL"
    ),
    "TlsError": (
        "check the certificate of Redis, the ssl_ca_certs, ssl_certfile and ssl_keyfile in"
        " redis.url, and that its port uses TLS; changed files are reloaded"
    ),
    "BUSY": "Redis is running a long script; wait, or end it with SCRIPT KILL or FUNCTION KILL",
    "NoPermissionError": f"grant this user the ACL rules {ACL_RULES}",
    "NOREPLICAS": ("Redis has fewer replicas than min-replicas-to-write; restart them"),
    "MISCONF": "Redis rejects writes because it cannot save to disk; check its log",
    "MasterDownError": "this replica has lost its primary; promote it or restore replication",
    "ClusterDownError": "the cluster has lost a primary; ranks resume after failover",
    "MovedError": _CLUSTER,
    "ClusterCrossSlotError": _CLUSTER,
    "QueueTimeoutError": "this process is overloaded with reads, or Redis is slow",
    "AskError": _MOVING,
    "TryAgainError": _MOVING,
}


def is_cross_slot(error: ResponseError) -> bool:
    """Whether the server rejected a command because its keys are in different cluster slots."""
    return isinstance(error, ClusterCrossSlotError) or "CROSSSLOT" in str(error)


def explain(error: Exception) -> str:
    """One line for an operator: the error and what to do. The agent retries in any case."""
    name, words = type(error).__name__, words_of(error)
    return f"{name if words == name else f'{name}: {words}'} ({hint_for(error)})"


def hint_for(error: Exception) -> str:
    """What to do about an error. Unlike its text, the hint never contains an address."""
    for name in (type(error).__name__, str(error).partition(" ")[0]):
        if name in _HINTS:
            return _HINTS[name]
    if isinstance(error, ResponseError):
        return "Redis rejected a required command; check its version (6.2+), ACL and rename-command"
    return "check that the server at redis.url is running and reachable"
