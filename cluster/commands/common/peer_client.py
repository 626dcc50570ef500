"""The HTTP client of commands that call an agent as its peers do, with the ring's secret."""

from __future__ import annotations

import ssl
from contextlib import closing
from http.client import HTTPException, IncompleteRead

from agent.errors import ExchangeRefused
from agent.gossip.frame import Frame
from agent.gossip.peer_call import CONTENT_TYPE, Answer, Endpoint, PeerCall, check_size
from agent.gossip.routing import combined, is_final, routes_to
from agent.limits import PEER_MESSAGE_BYTES_MAX
from agent.tls import describe
from cluster.commands.common.api import connection_to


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
    try:
        connection, path = connection_to(url, silence_s, source_address, tls)
        with closing(connection):
            connection.request("POST", path, message, {"Content-Type": CONTENT_TYPE})
            response = connection.getresponse()
            body = response.read(PEER_MESSAGE_BYTES_MAX + 1)
            check_size(response.status, len(body))
            if response.length:  # http.client says so only where it reads without a bound
                raise IncompleteRead(body, response.length)
    except TimeoutError:
        raise ExchangeRefused("unreachable", f"no response within {silence_s:g} s") from None
    except (OSError, HTTPException, ValueError) as error:
        raise ExchangeRefused("unreachable", describe(error)) from error
    return Answer(response.status, response.headers.get_content_type(), body)
