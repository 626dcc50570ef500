"""One connection to Redis: TCP, TLS or a Unix socket, with replies parsed by hiredis.

redis-py supplies URL parsing, TLS contexts and error types. Its client is not used, because it
costs more CPU time per command than the rest of a rank read.
"""

from __future__ import annotations

import asyncio
import math
import re
import ssl
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeAlias, cast

import hiredis
from redis.asyncio.connection import DefaultParser, SSLConnection, UnixDomainSocketConnection
from redis.exceptions import ConnectionError as RedisConnectionError
from redis.exceptions import InvalidResponse, RedisError, ResponseError

from agent.errors import words_of
from agent.ranks.countdown import Countdown, time_limit
from agent.ranks.tls_files import RedisTls
from agent.tls import describe

REDIS_PORT = 6_379

Address: TypeAlias = tuple[str, int]
Command: TypeAlias = tuple[str | bytes | int, ...]
_pack = cast("Callable[[Command], bytes]", hiredis.pack_command)


class TlsError(RedisConnectionError):
    """The TLS files are unusable, or one side rejected the handshake."""


@dataclass(frozen=True, slots=True)
class Endpoint:
    """Where and how to connect. If `path` is set, that Unix socket is used instead of `address`."""

    address: Address
    path: str | None
    tls: RedisTls | None
    username: str | None
    password: str | None
    db: int
    client_name: str | None
    connect_timeout_s: float | None
    reply_timeout_s: float | None

    @classmethod
    def of(cls, options: Mapping[str, Any], cluster_hosts: Sequence[str] = ()) -> Endpoint:
        """Convert the options that redis-py's `parse_url` returns."""
        kind = options.get("connection_class")
        tls = {name: value for name, value in options.items() if name.startswith("ssl_")}
        return cls(
            address=(options.get("host", "localhost"), int(options.get("port", REDIS_PORT))),
            path=options.get("path", "") if kind is UnixDomainSocketConnection else None,
            tls=RedisTls(tls, cluster_hosts) if kind is SSLConnection else None,
            username=options.get("username"),
            password=options.get("password"),
            db=options.get("db", 0),
            client_name=options.get("client_name", "tallyring"),
            connect_timeout_s=options.get("socket_connect_timeout"),
            reply_timeout_s=options.get("socket_timeout"),
        )

    def __repr__(self) -> str:
        """The address, without credentials."""
        return self.path or f"{self.address[0]}:{self.address[1]}"


def _parse_error(text: str) -> Exception:
    """The exception for an error reply. Redis 6.2 wraps those of commands within a script."""
    wrapped = re.search(r"@user_script: ?\d+: -([A-Z]+ .*)", text)
    parse: Callable[[str], Exception] = DefaultParser.parse_error
    return parse(wrapped[1].strip() if wrapped else text)


class Connection(asyncio.Protocol):
    """A connection for one caller at a time.

    The caller must limit how long `open` and `call` take; `send` has its own limit.
    """

    def __init__(self) -> None:
        self._endpoint: Endpoint | None = None
        self._loop = asyncio.get_running_loop()
        self._parser = hiredis.Reader(InvalidResponse, _parse_error)
        self._transport: asyncio.Transport | None = None
        self._replies: list[Any] = []
        self._expected = 0
        self._waiter: asyncio.Future[None] | None = None
        self._error: Exception | None = None
        self._countdown = Countdown(self._time_out)

    async def open(self, endpoint: Endpoint) -> None:
        """Connect, authenticate and select the database. The caller closes it, even on failure."""
        self._endpoint, loop = endpoint, self._loop
        try:
            tls = endpoint.tls.context() if endpoint.tls else None
        except (OSError, ValueError) as error:
            raise TlsError(f"cannot load the TLS files: {describe(error)}") from error
        try:
            async with time_limit(endpoint.connect_timeout_s):
                if endpoint.path is not None:
                    await loop.create_unix_connection(lambda: self, endpoint.path)
                else:
                    connect = partial(
                        loop.create_connection, lambda: self, *endpoint.address, ssl=tls
                    )
                    await (
                        endpoint.tls.verified(connect, endpoint.address)
                        if endpoint.tls
                        else connect()
                    )
        except (OSError, ValueError) as error:  # ValueError: an invalid host name
            raise _connection_error(f"cannot connect to {endpoint}", error) from error
        if endpoint.username:
            await self.call("AUTH", endpoint.username, endpoint.password or "")
        elif endpoint.password:
            await self.call("AUTH", endpoint.password)
        if endpoint.db:
            await self.call("SELECT", endpoint.db)
        if endpoint.client_name:
            with suppress(ResponseError):  # managed Redis may block CLIENT
                await self.call("CLIENT", "SETNAME", endpoint.client_name)

    @property
    def address(self) -> Address | None:
        """The server's address; None before `open`."""
        return self._endpoint.address if self._endpoint else None

    @property
    def is_ready(self) -> bool:
        """Whether it is open and has no reply outstanding, as it does after a cancelled call."""
        transport = self._transport
        return transport is not None and not self._expected and not transport.is_closing()

    async def call(self, *command: str | bytes | int) -> Any:
        """Send one command and return its reply."""
        return (await self.send([command]))[0]

    async def send(self, commands: Sequence[Command], limit_s: float = math.inf) -> list[Any]:
        """Send commands in one round trip and return their replies.

        Raises:
            RedisError: the first error reply, or the loss of the connection.
            TimeoutError: Redis did not reply within `limit_s`; see `Countdown`.
        """
        if self._transport is None or not self.is_ready:
            raise self._error or self._closed()
        if self._endpoint and self._endpoint.reply_timeout_s:
            limit_s = min(limit_s, self._endpoint.reply_timeout_s)
        self._transport.write(b"".join(map(_pack, commands)))
        replies = self._replies = []
        self._expected = len(commands)
        self._countdown.start(limit_s)
        self._waiter = self._loop.create_future()
        try:
            await self._waiter
        except asyncio.CancelledError:
            self.close()
            raise
        finally:
            self._replies = []
        for reply in replies:
            if isinstance(reply, RedisError):
                raise reply
        if self._expected:
            raise self._error or self._closed()
        return replies

    def close(self) -> None:
        """Close the connection; the socket is released in the next turn of the event loop."""
        if self._transport is not None:
            self._transport.abort()
            self._transport = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Keep the transport."""
        self._transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        """Collect replies, and wake the caller after the last one."""
        try:
            self._parser.feed(data)
            while (reply := self._parser.gets()) is not False:
                if not self._expected:  # such as the rejection of a connection over `maxclients`
                    raise reply if isinstance(reply, RedisError) else self._closed()
                self._replies.append(reply)
                self._expected -= 1
        except RedisError as error:
            self._error = error
            self.close()
        if not self._expected:
            self._countdown.stop()
            self._wake()

    def connection_lost(self, exc: Exception | None) -> None:
        """Fail the current call."""
        self._transport = None
        self._error = self._error or self._closed(exc)
        self._countdown.close()
        self._wake()

    def _time_out(self) -> None:
        self._error = TimeoutError()
        self.close()

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def _closed(self, cause: Exception | None = None) -> RedisConnectionError:
        return _connection_error(f"the connection to {self._endpoint} was closed", cause)


def _connection_error(text: str, cause: Exception | None) -> RedisConnectionError:
    if isinstance(cause, ssl.SSLError):
        return TlsError(f"{text}: {describe(cause)}")
    return RedisConnectionError(f"{text}: {words_of(cause)}" if cause else text)
