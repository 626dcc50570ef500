"""The HTTP client of commands that call an agent as its peers do, with the ring's secret."""

from __future__ import annotations

from contextlib import closing
from http.client import HTTPException, IncompleteRead

from agent.errors import ExchangeRefused, words_of
from agent.gossip.frame import Frame
from agent.gossip.peer_call import CONTENT_TYPE, PATH, Answer, Endpoint, PeerCall, check_size
from agent.limits import PEER_MESSAGE_BYTES_MAX
from cluster.commands.api import connection_to


def call_peer(
    url: str,
    secrets: tuple[bytes, ...],
    payload: bytes,
    silence_s: float,
    source_address: str = "",
) -> Frame:
    """Send one call to the agent at a URL, and return its proven reply.

    Args:
        silence_s: after which the agent is given up.
        source_address: to call from; by default the system's choice.

    Raises:
        ExchangeRefused: `unreachable`, or as `PeerCall.take`.
    """
    call = PeerCall(Endpoint(url), secrets, payload)
    while (reply := call.take(_post(url, call.message, silence_s, source_address))) is None:
        pass
    return reply


def _post(url: str, message: bytes, silence_s: float, source_address: str) -> Answer:
    try:
        connection, prefix = connection_to(url, silence_s, source_address)
        with closing(connection):
            connection.request("POST", prefix + PATH, message, {"Content-Type": CONTENT_TYPE})
            response = connection.getresponse()
            body = response.read(PEER_MESSAGE_BYTES_MAX + 1)
            check_size(response.status, len(body))
            if response.length:  # http.client says so only where it reads without a bound
                raise IncompleteRead(body, response.length)
    except TimeoutError:
        raise ExchangeRefused("unreachable", f"no response within {silence_s:g} s") from None
    except (OSError, HTTPException, ValueError) as error:
        reason = getattr(error, "strerror", None) or words_of(error)
        raise ExchangeRefused("unreachable", reason) from error
    return Answer(response.status, response.headers.get_content_type(), body)
