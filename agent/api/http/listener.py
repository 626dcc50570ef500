"""Accepts TLS and plaintext on one port, and decides which requests may use plaintext.

Sharing the port lets a ring switch to TLS without downtime, and keeps probes and calls between the
shards of one machine independent of the certificate.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from contextlib import suppress
from ipaddress import ip_address

import structlog
from aiohttp import hdrs, web
from cachetools import TTLCache

from agent.api.http.auth import Auth
from agent.api.http.connections import BoundedServer
from agent.config import TlsSection
from agent.errors import Forbidden
from agent.gossip.peer_call import PATH as PEER_PATH
from agent.region.shard_wire import SHARD
from agent.tls import Tls, describe, tls_of

HANDSHAKE_RECORD = b"\x16"  # the first byte of every TLS connection
HANDSHAKE_S = 30.0
HANDSHAKES_MAX = 1_024  # beyond this, a new connection replaces the oldest unfinished one
ACCEPTS_MAX = HANDSHAKES_MAX // 2  # in one batch
ACCEPT_RETRY_S = 0.1
PROBES = ("/healthz", "/readyz")

log = structlog.get_logger("tallyring.tls")


class Listener(web.BaseSite):
    """Accepts connections, using the current certificate for those that begin a handshake.

    It accepts them in batches. uvloop's own server accepts one per iteration of the event loop, so
    under load a write on a new connection would wait for seconds.
    """

    def __init__(self, runner: web.ServerRunner, listener: socket.socket, tls: Tls | None) -> None:
        super().__init__(runner)
        assert isinstance(runner.server, BoundedServer)
        self._http = runner.server
        # A batch holds its descriptors before the connections that it replaces are closed.
        self._accepts_max = min(ACCEPTS_MAX, self._http.connections_max // 4 + 1)
        self._listener = listener
        self._tls = tls
        self._accepting: asyncio.Task[None]
        self._handshakes: dict[socket.socket, asyncio.Task[None]] = {}
        self._logged: TTLCache[str, None] = TTLCache(maxsize=64, ttl=60)

    @property
    def name(self) -> str:
        """The listening address."""
        return str(self._listener.getsockname())

    async def start(self) -> None:
        """Begin accepting connections."""
        await super().start()
        self._listener.setblocking(False)
        self._accepting = asyncio.get_running_loop().create_task(self._accept())

    async def stop(self) -> None:
        """Close the port and abandon unfinished handshakes."""
        self._accepting.cancel()
        await asyncio.wait([self._accepting])
        self._listener.close()
        for connection in self._handshakes:  # their tasks were cancelled before they started
            connection.close()
        await super().stop()

    async def _accept(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            with suppress(asyncio.CancelledError):  # by `stop`; the group would cancel every task
                await self._accept_batches(tasks)
            for task in self._handshakes.values():
                task.cancel()

    async def _accept_batches(self, tasks: asyncio.TaskGroup) -> None:
        while True:
            await _readable(self._listener)
            try:
                for _ in range(self._accepts_max):
                    connection, (remote, *_) = self._listener.accept()
                    if len(self._handshakes) >= HANDSHAKES_MAX:
                        self._handshakes.pop(next(iter(self._handshakes))).cancel()
                    task = tasks.create_task(self._connect(connection, remote))
                    self._handshakes[connection] = task
            except BlockingIOError:
                continue
            except OSError as error:  # for example, out of file descriptors
                self._warn("accept_failed", error, "")
                await asyncio.sleep(ACCEPT_RETRY_S)

    async def _connect(self, connection: socket.socket, remote: str) -> None:
        loop = asyncio.get_running_loop()
        try:
            with connection:
                connection.setblocking(False)
                if self._tls is not None:
                    async with asyncio.timeout(HANDSHAKE_S):
                        await _readable(connection)
                        if connection.recv(1, socket.MSG_PEEK) == HANDSHAKE_RECORD:
                            context = self._tls.server()
                            await loop.connect_accepted_socket(
                                self._http, _detached(connection), ssl=context
                            )
                            return
                # Never cancel this step: the server may already be executing a request.
                del self._handshakes[connection]
                await loop.connect_accepted_socket(self._http, _detached(connection))
        except ssl.SSLError as error:
            self._warn("tls_handshake_failed", error, remote)
        except OSError:
            pass  # the client disconnected or timed out
        except Exception:  # one connection must not stop the listener
            log.exception("accept_failed", remote=remote)
        finally:
            self._handshakes.pop(connection, None)

    def _warn(self, event: str, error: OSError, remote: str) -> None:
        """Log each reason once per minute, since unauthenticated clients can cause these."""
        reason = describe(error)
        if reason not in self._logged:
            self._logged[reason] = None
            log.warning(event, error=reason, remote=remote)


def _detached(connection: socket.socket) -> socket.socket:
    """Move the descriptor to a socket that only the transport closes."""
    return socket.socket(fileno=connection.detach())


async def _readable(sock: socket.socket) -> None:
    loop, ready = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(sock.fileno(), ready.set)
    try:
        await ready.wait()
    finally:
        loop.remove_reader(sock.fileno())


def check_transport(settings: TlsSection, auth: Auth, request: web.BaseRequest, path: str) -> None:
    """Raise Forbidden if the route at `path` needs TLS or a client certificate and lacks it."""
    from_shard = request.headers.get(hdrs.AUTHORIZATION, "").startswith(f"{SHARD} ")
    if from_shard:
        auth.check_shard(request)
    from_peer = path.startswith(PEER_PATH)
    if path in PROBES or (from_shard and not from_peer and _is_same_machine(request)):
        return
    needs_certificate = settings.mutual and (from_peer or from_shard)
    is_plaintext = request.get_extra_info("ssl_object") is None
    if is_plaintext and (needs_certificate or not settings.allow_plaintext):
        raise TlsRequired("this agent requires TLS", hint="use an https:// URL")
    if needs_certificate and not request.get_extra_info("peercert"):
        raise Forbidden(
            "this agent requires a client certificate from peers (tls.mutual)",
            hint="set tls.cert_file and tls.key_file on the calling agent",
        )


class TlsRequired(Forbidden):
    """A request arrived in plaintext."""


def has_stale_context(settings: TlsSection, request: web.BaseRequest) -> bool:
    """Whether the connection was verified against files that have since been replaced."""
    session = request.get_extra_info("ssl_object")
    return session is not None and session.context is not tls_of(settings).server()


def _is_same_machine(request: web.BaseRequest) -> bool:
    remote, local = request.remote, request.get_extra_info("sockname")
    return bool(remote and local and (remote == local[0] or ip_address(remote).is_loopback))
