"""The HTTP client of commands that call an agent as its peers do, with the ring's secret."""

from __future__ import annotations

import ssl

from agent.errors import ExchangeRefused
from agent.gossip.frame import Frame
from agent.gossip.peer_call import CONTENT_TYPE, Answer, Endpoint, PeerCall, check_size
from agent.gossip.routing import combined, is_final, routes_to
from cluster.commands.common.http import HttpError, exchange


def call_peer(
    url: str,
    secrets: tuple[bytes, ...],
    payload: bytes,
    silence_s: float,
    source_address: str = "",
    *,
    shard: int = 0,
    tls: ssl.SSLContext | None = None,
) -> Frame:
    """Send one call to the agent at a URL, and return its proven reply.

    Args:
        silence_s: after which the agent is given up.
        source_address: to call from; by default the system's choice.

    Raises:
        ExchangeRefused: `unreachable`, or as `PeerCall.take`.
    """
    errors = []
    for route in routes_to(url, shard):
        call, reply = PeerCall(Endpoint(url), secrets, payload), None
        try:
            while reply is None:
                reply = call.take(_post(route, call.message, silence_s, source_address, tls))
            return reply
        except ExchangeRefused as error:
            if is_final(error):
                raise
            errors.append(error)
    raise combined(*errors)


def _post(
    url: str, message: bytes, silence_s: float, source_address: str, tls: ssl.SSLContext | None
) -> Answer:
    headers = {"Content-Type": CONTENT_TYPE}
    body = bytearray()
    try:
        with exchange(
            "POST",
            url,
            "",
            message,
            headers,
            silence_s=silence_s,
            tls=tls,
            source_address=source_address,
        ) as response:
            for part in response.stream():
                body += part
                check_size(response.status, len(body))
    except HttpError as error:
        raise ExchangeRefused("unreachable", str(error)) from error
    content_type = response.headers.get("Content-Type", "").partition(";")[0]
    return Answer(response.status, content_type, bytes(body))
