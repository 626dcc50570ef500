"""The connections of one scheduler: opens them, reuses idle ones, and closes them."""

from __future__ import annotations

import socket
from collections import defaultdict, deque
from contextlib import suppress
from math import inf
from time import monotonic
from weakref import WeakSet

from tallyring._host.scheduler import Scheduler
from tallyring._host.timer import Timer
from tallyring._http.cookies import Cookies
from tallyring._http.endpoints import SOCKS_SCHEMES, Endpoint
from tallyring._http.messages import ResponseReader
from tallyring._http.sockets import Dialer, InThread, Socket, Stream, Tls
from tallyring._http.tls import Trust
from tallyring._http.tunnels import open_http_tunnel, open_socks_tunnel

IDLE_S = 5.0  # after which a connection is not reused; proxies close them soon after


class Connection:
    """Carries one request at a time. `stream` is the socket, or TLS on it."""

    def __init__(self, sock: Socket, stream: Stream) -> None:
        self.socket, self.stream = sock, stream
        self.response = ResponseReader()
        self.idle_since = 0.0


class Pool:
    """It has no limit of its own, because the lanes bound the attempts in flight."""

    def __init__(self, scheduler: Scheduler, trust: Trust, in_thread: InThread) -> None:
        self._lock, self._trust, self._dialer = scheduler.lock, trust, Dialer(in_thread)
        self._idle = defaultdict[str, deque[Connection]](deque)  # by URL, oldest first
        self._sockets = WeakSet[Socket]()  # both idle and busy ones
        self.cookies = Cookies()

    def take_idle(self, endpoint: Endpoint) -> Connection | None:
        """The latest connection that the server has not closed.

        A request on a closed one would fail with an unknown outcome.
        """
        idle = self._idle[endpoint.url]
        while True:
            with self._lock:
                self._close_idle(until=monotonic() - IDLE_S)
                if not idle:
                    return None
                connection = idle.pop()
            if connection.socket.is_quiet:
                return connection
            self.discard(connection)

    async def open(self, endpoint: Endpoint, timer: Timer) -> Connection:
        """Connect to a region or its proxy, and verify every certificate on the way."""
        server, proxy = endpoint.server, endpoint.proxy
        sock = await self._dialer.connect(proxy or server, timer)
        stream: Stream = sock
        try:
            if proxy is not None:
                if proxy.scheme == "https":
                    stream = Tls(stream, self._trust.proxy_context(), proxy)
                    await stream.shake_hands(timer)
                if proxy.scheme in SOCKS_SCHEMES:
                    await open_socks_tunnel(stream, endpoint, timer)
                elif server.scheme == "https":
                    await open_http_tunnel(stream, endpoint, timer)
            if server.scheme == "https":
                stream = Tls(stream, self._trust.context(), server)
                await stream.shake_hands(timer)
        except BaseException:
            sock.close()
            raise
        with self._lock:
            self._sockets.add(sock)
        return Connection(sock, stream)

    def give_back(self, endpoint: Endpoint, connection: Connection) -> None:
        """Keep a connection whose response is complete."""
        connection.response.reset()
        connection.idle_since = monotonic()
        self._idle[endpoint.url].append(connection)

    def discard(self, connection: Connection) -> None:
        """Close a connection. The lock keeps `close` from using a descriptor after that."""
        with self._lock:
            connection.socket.close()

    def close(self) -> None:
        """End all connections, from any thread. The calls that use some then close those."""
        with self._lock:
            for sock in [*self._sockets]:
                with suppress(OSError):
                    sock.shutdown(socket.SHUT_RDWR)
            self._close_idle(until=inf)

    def _close_idle(self, until: float) -> None:
        for idle in [*self._idle.values()]:
            while idle and idle[0].idle_since <= until:
                idle.popleft().socket.close()
