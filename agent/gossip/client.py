"""HTTP client of an agent for all calls to its peers."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Any

import aiohttp
from cachetools import TTLCache

from agent.config import Config, GossipSection, TlsSection
from agent.errors import ExchangeRefused
from agent.gossip.frame import Call, Frame, Kind, array, pack_call, read_sender, unpack
from agent.gossip.peer_call import CONTENT_TYPE, Answer, PeerCall, check_size
from agent.gossip.peer_connection import PeerConnection
from agent.gossip.peers import Peers
from agent.gossip.routing import combined, is_final, routes_to
from agent.gossip.unpacking import unpacked
from agent.plaintext import is_exposed
from agent.shards import url_of
from agent.tls import TLS_REQUIRED, Tls, describe, tls_of

if TYPE_CHECKING:  # optional at run time
    from agent.host.tracing import Tracing

# A firewall may silently drop connections to a shard's own port, so the first attempt is short.
DIRECT_CONNECT_S = 1.0
FORWARD_S = 300.0  # before the shard's own port is tried again
URLS_MAX = 1_024
CONNECTIONS_MAX = 16  # per peer: probes overlap while earlier ones wait for their timeout


class Client:
    """Calls peers. All calls share one session, which the caller must close."""

    def __init__(
        self,
        settings: GossipSection,
        tracing: Tracing | None = None,
        *,
        shard: int = 0,
        tls: Tls | None = None,
    ) -> None:
        self._settings = settings
        self._shard = shard
        self._tls = tls or tls_of(TlsSection())
        self._forwarded: TTLCache[str, None] = TTLCache(URLS_MAX, FORWARD_S)
        self._upgraded: dict[str, str] = {}  # http:// URLs whose agents now require TLS
        self._tracing = tracing
        source = (settings.source_address, 0) if settings.source_address else None
        self._session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(local_addr=source, limit_per_host=CONNECTIONS_MAX),
            skip_auto_headers=("User-Agent", "Accept", "Accept-Encoding"),
            auto_decompress=False,
            trust_env=False,
        )

    @classmethod
    def for_agent(cls, config: Config, tracing: Tracing | None = None) -> Client:
        """A client with the shard and TLS settings of one agent process."""
        return cls(config.gossip, tracing, shard=config.served[0], tls=tls_of(config.tls))

    async def close(self) -> None:
        """Close the session and its connections."""
        await self._session.close()

    async def call(
        self,
        link: PeerConnection,
        secrets: tuple[bytes, ...],
        payload: bytes,
        *,
        shard: int | None = None,
    ) -> Frame:
        """Send one call and return its authenticated response.

        Args:
            shard: the peer's shard at `link.url`; by default the same as this one.

        Raises:
            ExchangeRefused: `unreachable`, or as `PeerCall.take`.
        """
        routes = routes_to(link.url, self._shard if shard is None else shard)
        errors: dict[str, ExchangeRefused] = {}
        for url in reversed(routes) if link.url in self._forwarded else routes:
            connect_s = self._settings.connect_timeout_s
            if url != routes[-1] and not errors and not link.failures_in_a_row:
                connect_s = min(connect_s, DIRECT_CONNECT_S)
            call, reply = PeerCall(link, secrets, payload), None
            try:
                while reply is None:
                    reply = call.take(await self._post(link, url, call.message, connect_s))
            except ExchangeRefused as error:
                if is_final(error):
                    raise
                errors[url] = error
                continue
            if url == routes[0]:
                self._forwarded.pop(link.url, None)
            elif errors:
                self._forwarded[link.url] = None
            return reply
        raise combined(*(errors[url] for url in routes))

    async def _post(
        self, link: PeerConnection, route: str, message: bytes, connect_s: float
    ) -> Answer:
        link.bytes_sent += len(message)
        url = self._upgraded.get(route, route)
        is_forced = False
        timeout = aiohttp.ClientTimeout(
            self._settings.request_timeout_s,
            connect=self._settings.connect_timeout_s,
            sock_connect=connect_s,
        )
        span: AbstractContextManager[Mapping[str, str]] = nullcontext({})
        if self._tracing is not None:
            span = self._tracing.calling(link.name, url)
        try:
            if not self._tls.allows_plaintext and is_exposed(url):
                is_forced = True
                url = _with_tls(url)
            with span as context:
                async with self._session.post(
                    url,
                    data=message,
                    headers={"Content-Type": CONTENT_TYPE, **context},
                    allow_redirects=False,
                    ssl=self._tls.client() or True,
                    timeout=timeout,
                ) as response:
                    body = await _read(response)
        # ValueError: an invalid address such as `http://eu..example`. It came from a peer through
        # the ring's membership, so it must not crash this agent.
        except (aiohttp.ClientError, OSError, TimeoutError, ValueError) as error:
            if isinstance(error, aiohttp.ClientConnectorSSLError):
                self._upgraded.pop(route, None)  # the agent may have turned TLS off again
            detail = why_unreachable(error, url)
            if is_forced:
                detail += " (its URL is http://, but this agent lacks tls.allow_plaintext)"
            raise ExchangeRefused("unreachable", detail) from error
        link.bytes_received += len(body)
        if TLS_REQUIRED in response.headers and url.startswith("http:"):
            self._upgraded[route] = _with_tls(url)
            return await self._post(link, route, message, connect_s)
        return Answer(response.status, response.content_type, body)


async def call_peer(
    peers: Peers, client: Client, link: PeerConnection, kind: Kind, body: list[Any], parts: int
) -> tuple[Any, ...]:
    """Call a peer and return the `parts` response fields that follow the sender.

    Raises:
        ExchangeRefused: the peer is unreachable, or either side rejected the other's message.
    """
    call = Call(kind, peers.config.ring.name, peers.next_number(), peers.me(), body)
    frame = await client.call(link, peers.secrets.current(), pack_call(call))
    sender, *fields = array(await unpacked(unpack, frame, len(frame.payload)), "answer", 1 + parts)
    agent = read_sender(sender).agent
    if agent != link.name:
        raise ExchangeRefused("refused", f"{link.url} is agent {agent!r}, not {link.name!r}")
    return tuple(fields)


def _with_tls(url: str) -> str:
    """The same port of an http:// URL, since an agent serves both protocols on one port."""
    return url_of(url, 0).replace("http:", "https:", 1)


async def _read(response: aiohttp.ClientResponse) -> bytes:
    parts, size = [], 0
    async for part in response.content.iter_any():
        parts.append(part)
        size += len(part)
        check_size(response.status, size)
    return b"".join(parts)


def why_unreachable(error: Exception, url: str) -> str:
    """Describe why a peer is unreachable, without the `ssl:default` that aiohttp always adds."""
    if isinstance(error, aiohttp.ClientConnectorCertificateError):
        return describe(error.certificate_error)
    if isinstance(error, aiohttp.ClientConnectorError):
        return describe(error.os_error)
    if url.startswith("https:") and isinstance(
        error, aiohttp.ServerDisconnectedError | aiohttp.ClientOSError
    ):
        # In TLS 1.3, a server checks the client's certificate after the client has connected.
        return (
            "connection closed by the peer; if it rejected this agent's certificate (expired or"
            " unknown CA), its log has a tls_handshake_failed event"
        )
    return describe(error)
