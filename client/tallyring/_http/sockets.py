"""Opens TCP connections, and adds TLS to them.

TLS runs in memory, through `SSLContext.wrap_bio`. So it works with every scheduler and inside a
proxy's own TLS, and it uses the given context whatever has replaced `ssl.SSLContext` since.
"""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from ipaddress import ip_address
from time import monotonic
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, TypeAlias, TypeVar

from yarl import URL

from tallyring._host import process
from tallyring._host.scheduler import RECEIVE_BYTES
from tallyring._host.scheduling import current
from tallyring._host.timer import Expired, Timer
from tallyring._http.endpoints import server_name

T = TypeVar("T")
SHARED_LOOKUP_S = 5.0  # for how long an unfinished DNS lookup also serves later connections

InThread: TypeAlias = Callable[[Callable[[], Any]], Future[Any]]
"""Starts a DNS lookup on another thread, because it has no timeout."""

if TYPE_CHECKING:
    _PlainSocket = socket.socket
else:  # the schedulers do all the waiting, so the socket need not belong to a thread of gevent
    _PlainSocket = process.unpatched("socket", "socket")


class Stream(Protocol):
    """Bytes in both directions."""

    async def write(self, data: bytes, timer: Timer) -> None:
        """Send all of `data`."""

    async def read(self, timer: Timer) -> bytes:
        """Return the next bytes, which are empty at the end."""


class Socket(_PlainSocket):
    """A non-blocking TCP socket."""

    def __init__(self, family: int) -> None:
        super().__init__(family)
        self.setblocking(False)
        self.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def __del__(self) -> None:
        """Close without a warning, because applications need not close their client."""
        if self.fileno() >= 0:
            self.close()

    async def write(self, data: bytes, timer: Timer) -> None:
        """Send all of `data`."""
        try:
            sent = self.send(data)
        except BlockingIOError:
            sent = 0
        if sent < len(data):
            await current().send(self, memoryview(data)[sent:], timer)

    async def read(self, timer: Timer) -> bytes:
        """Return the next bytes, which are empty at the end."""
        return await current().receive(self, timer)

    @property
    def is_quiet(self) -> bool:
        """False if an idle connection has input, which can only be the server's end of it."""
        try:
            self.recv(1)
        except BlockingIOError:
            return True
        except OSError as error:
            if error.errno is None:  # from a signal's handler
                raise
        return False


class Tls:
    """TLS on another stream. `shake_hands` verifies the server."""

    def __init__(self, inner: Stream, context: ssl.SSLContext, server: URL) -> None:
        self._inner = inner
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(
            self._incoming, self._outgoing, server_hostname=server_name(server)
        )

    async def shake_hands(self, timer: Timer) -> None:
        """Raises ssl.SSLError if the server is not trusted."""
        await self._complete(self._tls.do_handshake, timer)

    async def write(self, data: bytes, timer: Timer) -> None:
        """Send all of `data`."""
        while data:
            sent = await self._complete(partial(self._tls.write, data), timer)
            data = data[sent:]

    async def read(self, timer: Timer) -> bytes:
        """Return the next bytes, which are empty at the end."""
        try:
            return await self._complete(partial(self._tls.read, RECEIVE_BYTES), timer)
        except (ssl.SSLEOFError, ssl.SSLZeroReturnError):  # HTTP detects a truncated response
            return b""

    async def _complete(self, operation: Callable[[], T], timer: Timer) -> T:
        """Repeat an operation until the server has sent what it needs."""
        while True:
            try:
                result = operation()
            except ssl.SSLWantReadError:
                pass
            else:
                await self._flush(timer)
                return result
            await self._flush(timer)
            if received := await self._inner.read(timer):
                self._incoming.write(received)
            else:
                self._incoming.write_eof()

    async def _flush(self, timer: Timer) -> None:
        if self._outgoing.pending:
            await self._inner.write(self._outgoing.read(), timer)


class _Lookup(NamedTuple):
    job: Future[Any]
    shared_until: float


class Dialer:
    """Opens the sockets of one scheduler."""

    def __init__(self, in_thread: InThread) -> None:
        self._in_thread = in_thread
        self._lookups: dict[URL, _Lookup] = {}
        self._last_addresses: dict[URL, Any] = {}  # those that accepted the latest connection

    async def connect(self, server: URL, timer: Timer) -> Socket:
        """Try each address of a server within the time that `timer` expects."""
        addresses = await self._resolve(server, timer)
        last = self._last_addresses.get(server)
        *others, final = sorted(addresses, key=lambda each: each != last)
        for address in others:
            patience_s = timer.patience_s
            timer.expect(patience_s / 2)  # an address may drop packets, as broken IPv6 does
            try:
                sock = await self._connect(server, address, timer)
            except Expired:
                if not timer.is_overdue:
                    raise
                patience_s /= 2
            except OSError as error:
                if error.errno is None:  # from a signal's handler
                    raise
            else:
                timer.expect(patience_s)  # for the handshakes
                return sock
            timer.expect(patience_s)
        return await self._connect(server, final, timer)

    async def _connect(self, server: URL, address: Any, timer: Timer) -> Socket:
        family, *_, host_and_port = address
        sock = Socket(family)
        try:
            await current().connect(sock, host_and_port, timer)
        except BaseException:
            sock.close()
            raise
        self._last_addresses[server] = address
        return sock

    async def _resolve(self, server: URL, timer: Timer) -> Any:
        getaddrinfo = process.unpatched("socket", "getaddrinfo")
        host = server.raw_host or ""
        look_up = partial(getaddrinfo, host, server.port, socket.AF_UNSPEC, socket.SOCK_STREAM)
        if _is_address(host):
            return look_up()
        lookup = self._lookups.get(server)
        if lookup is None or monotonic() > lookup.shared_until or lookup.job.done():
            lookup = _Lookup(self._in_thread(look_up), monotonic() + SHARED_LOOKUP_S)
            self._lookups[server] = lookup
        return await current().result_of(lookup.job, timer)


def _is_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True
