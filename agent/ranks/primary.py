"""Finds a region's Redis server: directly from `redis.url`, through Sentinel, or in a cluster.

All keys of a shard have one hash tag, so in a cluster one primary has them all. A client needs that
server's address and nothing else. Every new connection looks it up, and every error causes a new
connection, which covers failovers, moved slots and demoted primaries.
While no Sentinel responds, the last address that they reported stays in use.
"""

from __future__ import annotations

import asyncio
import random
import time
from binascii import crc_hqx
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple
from urllib.parse import parse_qsl, urlencode

import structlog
from redis.exceptions import AuthenticationError, NoPermissionError, RedisError, ResponseError
from redis.exceptions import ConnectionError as NoServerError

from agent.errors import words_of
from agent.ranks.connection import REDIS_PORT, Address, Connection, Endpoint, TlsError
from agent.ranks.countdown import time_limit

SLOTS = 16_384
ASK_S = 1.0  # timeout of a discovery request to one server
HEDGE_S = 0.1  # without a response, until the next server is also queried
KNOWN_S = 0.2  # how long a result is cached, because connections often open together
SENTINEL_RETRY_S = 5.0  # after none has responded: a request to frozen ones delays a command
SENTINEL_PORT = 26_379

logger = structlog.get_logger()


class SentinelLoginError(NoServerError):
    """A Sentinel rejected the credentials, or a command that discovery needs."""


class Servers(NamedTuple):
    """The parts of a `redis.url`.

    kind: "" for one address, "sentinel" or "cluster" for a list of discovery servers.
    url: as redis-py takes it, with the first address.
    service: the primary's name at the Sentinels.
    sentinel_password, sentinel_username: the login at the Sentinels, which often need none.
    """

    kind: str
    url: str
    addresses: tuple[Address, ...]
    service: str = ""
    sentinel_password: str | None = None
    sentinel_username: str | None = None

    @property
    def cluster_hosts(self) -> list[str]:
        """The configured hosts of a cluster; none for another kind."""
        return [host for host, _ in self.addresses if self.kind == "cluster"]

    @classmethod
    def of(cls, url: str) -> Servers:
        """Parse a URL.

        Raises:
            ValueError: it lacks an address or a service, or has an invalid port.
        """
        scheme, _, kind = url.partition(":")[0].partition("+")
        if not kind:
            return cls("", url, ())
        if kind not in ("sentinel", "cluster") or scheme not in ("redis", "rediss"):
            raise ValueError(f"has the unsupported scheme {scheme}+{kind}://")
        target, _, options = url.partition("://")[2].partition("?")
        location, _, path = target.partition("/")
        user, at, hosts = location.rpartition("@")
        port = SENTINEL_PORT if kind == "sentinel" else REDIS_PORT
        addresses = tuple(_address(host, port) for host in hosts.split(",") if host)
        if not addresses:
            raise ValueError("has no server address")
        service, _, database = path.partition("/")
        query = dict(parse_qsl(options))
        if kind == "cluster":
            service, database = "", service
            if database not in ("", "0"):
                raise ValueError("must use database 0 with a cluster")
        elif not service:
            raise ValueError("needs the Sentinel service name as its path, for example /main")
        password = query.pop("sentinel_password", None)
        username = query.pop("sentinel_username", None)
        host, port = addresses[0]
        shown = f"[{host}]" if ":" in host else host
        plain = f"{scheme}://{user}{at}{shown}:{port}/{database}"
        return cls(
            kind,
            f"{plain}?{urlencode(query)}" if query else plain,
            addresses,
            service,
            password,
            username,
        )


def _address(text: str, default: int) -> Address:
    host, colon, port = text.rpartition(":")
    if not colon or port.endswith("]"):
        host, port = text, str(default)
    if not (port.strip().isdecimal() and 0 < int(port) < 2**16):
        raise ValueError("has an invalid port; in a password, write / as %2F and ? as %3F")
    return host.strip("[]"), int(port)


class Finder:
    """Finds the primary that has a hash tag, or one of its replicas.

    Args:
        options: the URL's credentials and TLS options; see `Endpoint.of`.

    skipped: replicas that `find` avoids. If no other is left, it returns the primary.
    """

    def __init__(
        self, servers: Servers, tag: str, options: Mapping[str, Any], *, replica: bool = False
    ) -> None:
        self._kind, self._service = servers.kind, servers.service
        self._slot = crc_hqx(tag.encode(), 0) % SLOTS
        self._replica = replica
        self._endpoint = replace(
            Endpoint.of(options, servers.cluster_hosts),
            db=0,
            client_name=None,
            connect_timeout_s=None,
            reply_timeout_s=None,
        )
        self._configured = servers.addresses or (self._endpoint.address,)
        self._discovered: Sequence[Address] = ()  # the cluster's nodes, as last reported
        self._preferred = self._configured[0]  # the last server that knew the primary
        if self._kind == "sentinel":
            username, password = servers.sentinel_username, servers.sentinel_password
            self._endpoint = replace(self._endpoint, username=username, password=password)
        self._addresses: Sequence[Address] = ()
        self._reported_s = 0.0
        self._retry_s = 0.0  # while the Sentinels are unreachable, when to try them again
        self._owners: dict[range, list[Address]] = {}  # of a cluster's slots
        self.skipped: set[Address] = set()

    @property
    def reads_in_cluster(self) -> bool:
        """Whether its connections must send READONLY to read from a replica."""
        return self._replica and self._kind == "cluster"

    async def find(self, since_s: float) -> Address:
        """The server's address, as reported after the monotonic time `since_s`.

        Raises:
            redis.exceptions.ConnectionError: no known server reports it.
        """
        if self._reported_s <= max(since_s, time.monotonic() - KNOWN_S):
            if self._kind == "sentinel" and self._addresses:
                await self._refresh_or_keep()
            else:
                self._addresses, self._reported_s = await self._find(), time.monotonic()
        primary, *replicas = self._addresses
        replicas = [each for each in replicas if each not in self.skipped]
        return random.choice(replicas) if replicas and self._replica else primary  # noqa: S311

    async def _refresh_or_keep(self) -> None:
        """Query the Sentinels, unless that has failed recently."""
        began_s = time.monotonic()
        if began_s < self._retry_s:
            return
        if self._retry_s:  # other callers need not wait as well
            self._retry_s = began_s + SENTINEL_RETRY_S
        try:
            self._addresses, self._reported_s = await self._find(), time.monotonic()
            self._retry_s = 0.0
        except NoServerError as error:
            self._back_off(str(error))
        except asyncio.CancelledError:  # frozen Sentinels can outlast the caller's time limit
            if time.monotonic() - began_s >= HEDGE_S:
                self._back_off("no response within the command's time limit")
            elif self._retry_s:  # nothing was learned, so the next caller tries again
                self._retry_s = began_s
            raise

    def _back_off(self, cause: str) -> None:
        if not self._retry_s:
            logger.warning("sentinels_unreachable", error=cause, effect="no failover")
        self._retry_s = time.monotonic() + SENTINEL_RETRY_S

    async def primaries(self, tags: Sequence[str], since_s: float) -> list[Address | None]:
        """The cluster primary of each hash tag, as reported after `since_s`; raises as `find`."""
        if self._is_outdated(since_s):
            await self.find(since_s)
        return self._primaries_of(tags)

    def known_primaries(self, tags: Sequence[str], since_s: float) -> list[Address | None] | None:
        """As `primaries`, but None if that would need a request."""
        return None if self._is_outdated(since_s) else self._primaries_of(tags)

    def _is_outdated(self, since_s: float) -> bool:
        return self._reported_s <= since_s or not self._owners

    def _primaries_of(self, tags: Sequence[str]) -> list[Address | None]:
        return [nodes[0] if nodes else None for nodes in self._nodes_of(tags)]

    async def replicas(self, tags: Sequence[str]) -> list[Address]:
        """The replicas that have any of the hash tags, even skipped ones; raises as `find`."""
        await self.find(0.0)
        groups = self._nodes_of(tags) if self._kind == "cluster" else [self._addresses]
        return [address for nodes in groups for address in nodes[1:]]

    def _nodes_of(self, tags: Sequence[str]) -> list[Sequence[Address]]:
        return [
            next((nodes for slots, nodes in self._owners.items() if slot in slots), ())
            for slot in (crc_hqx(tag.encode(), 0) % SLOTS for tag in tags)
        ]

    async def _find(self) -> Sequence[Address]:
        """The primary, then its replicas, from the first known server that reports them.

        Requests overlap: a frozen server would otherwise use up the caller's whole time limit.
        """
        addresses = list(dict.fromkeys((self._preferred, *self._configured, *self._discovered)))
        servers: list[Address] = []
        cause, kind = "", NoServerError

        async def request(address: Address) -> None:
            nonlocal servers, cause, kind
            try:
                if reported := await self._request(address):
                    servers, self._preferred = reported, address
            except (RedisError, OSError) as error:
                if kind is NoServerError:  # a rejection says more than an unreachable server
                    cause, kind = f": {words_of(error)}", self._kind_of(error)

        remaining, pending = addresses.copy(), set[asyncio.Task[None]]()
        async with asyncio.TaskGroup() as group:
            while not servers and (remaining or pending):
                if remaining:
                    pending.add(group.create_task(request(remaining.pop(0))))
                _, pending = await asyncio.wait(
                    pending, timeout=HEDGE_S, return_when=asyncio.FIRST_COMPLETED
                )
            for task in pending:
                task.cancel()
        if servers:
            return servers
        names = ", ".join(f"{host}:{port}" for host, port in addresses)
        raise kind(f"could not discover the primary from {names}{cause}")

    def _kind_of(self, error: Exception) -> type[NoServerError]:
        """The error type that selects the right hint."""
        if self._kind == "sentinel" and isinstance(error, AuthenticationError | NoPermissionError):
            return SentinelLoginError
        return type(error) if isinstance(error, TlsError | AuthenticationError) else NoServerError

    async def _request(self, address: Address) -> list[Address]:
        server = Connection()
        try:
            async with time_limit(ASK_S):
                await server.open(replace(self._endpoint, address=address))
            async with time_limit(ASK_S):
                return await self._query(server, address)
        finally:
            server.close()

    async def _query(self, server: Connection, address: Address) -> list[Address]:
        call = server.call
        if self._kind == "cluster":
            owners = {
                range(first, last + 1): [
                    (node[0].decode() if node[0] else address[0], node[1]) for node in nodes
                ]
                for first, last, *nodes in await call("CLUSTER", "SLOTS")
            }
            if owners:
                self._owners = owners
                self._discovered = [node for nodes in owners.values() for node in nodes]
            return next((nodes for slots, nodes in owners.items() if self._slot in slots), [])
        if self._kind == "sentinel":
            primary = await call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", self._service)
            if primary is None:
                return []
            replicas = await call("SENTINEL", "REPLICAS", self._service) if self._replica else []
            states = [dict(zip(each[::2], each[1::2], strict=True)) for each in replicas]
            healthy = [each for each in states if each[b"flags"] == b"slave"]
            return [
                _reported_address(*primary),
                *(_reported_address(each[b"ip"], each[b"port"]) for each in healthy),
            ]
        try:
            role, _, replicas = (await call("ROLE"))[:3]
        except ResponseError:  # blocked: replicas can't be discovered
            return [address]
        return (
            [address, *(_reported_address(*each[:2]) for each in replicas)]
            if role == b"master"
            else [address]
        )


def _reported_address(host: bytes, port: bytes) -> Address:
    return host.decode(), int(port)
