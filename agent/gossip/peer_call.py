"""Protocol of one call to a peer: what to send, and what the responses mean. No I/O.

A call is an HTTP POST. Agents send it with `client.py`, commands with http.client.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from http import HTTPStatus
from typing import NamedTuple

from agent.errors import ExchangeRefused
from agent.gossip import proof
from agent.gossip.frame import HEADER_BYTES, Frame, unframe, unpack_refusal
from agent.gossip.ring_secret import name_of_secret
from agent.limits import PEER_MESSAGE_BYTES_MAX

PATH = "/v1/peer"
CONTENT_TYPE = "application/x-tallyring"
# A peer's error is a small problem document; any larger error response is rejected.
ERROR_BYTES_MAX = 8 * 1024


@dataclass(slots=True)
class Endpoint:
    """Call state for the agent at one URL.

    challenge: the challenge of its process; 0 until it has responded.
    secret: the name of the secret that it authenticates with.
    """

    url: str
    name: str = ""
    challenge: int = 0
    secret: str = ""


class Answer(NamedTuple):
    """An HTTP response to a call."""

    status: int
    content_type: str
    body: bytes


class PeerCall:
    """One call. The caller sends `message` repeatedly until `take` returns the reply.

    The call is signed with the first secret that the peer accepts, whose name is then stored in
    `Endpoint.secret`.
    """

    def __init__(self, peer: Endpoint, secrets: tuple[bytes, ...], payload: bytes) -> None:
        self._peer = peer
        self._secrets = secrets
        self._payload = payload
        self._was_restarted = False
        self._sign(0)

    def _sign(self, number: int) -> None:
        self._number = number
        self._challenge = self._peer.challenge
        context = proof.request_context(self._challenge)
        self.message = proof.seal(self._secrets[number], context, self._payload)

    def take(self, answer: Answer) -> Frame | None:
        """Return the peer's authenticated reply, or None if a new `message` must be sent.

        Raises:
            ExchangeRefused: the peer's own reason if the rejection is authenticated (`proven`);
                otherwise `refused` or `unauthorized` with the peer's message, `challenge` if its
                challenge changed twice, or the reason why the reply is invalid.
        """
        secret = self._secrets[self._number]
        try:
            reply = self._read(secret, answer)
        except ExchangeRefused as error:
            if error.reason == "challenge" and not self._was_restarted:
                self._was_restarted = True
                self._sign(0)
            elif error.reason == "unauthorized" and self._number + 1 < len(self._secrets):
                self._sign(self._number + 1)
            else:
                raise
            return None
        self._peer.secret = name_of_secret(secret)
        return reply

    def _read(self, secret: bytes, answer: Answer) -> Frame:
        if answer.content_type != CONTENT_TYPE:
            _raise_rejection(self._peer, self._challenge, answer)
        frame = unframe(answer.body)
        proof.check((secret,), proof.reply_context(self.message[4:HEADER_BYTES]), frame)
        if frame.refused:
            raise unpack_refusal(frame)
        return frame


def check_size(status: int, size: int) -> None:
    """Reject a response body that is too large, even if it is only partially received.

    Raises:
        ExchangeRefused: too_large.
    """
    limit = PEER_MESSAGE_BYTES_MAX if status == HTTPStatus.OK else ERROR_BYTES_MAX
    if size > limit:
        raise ExchangeRefused("too_large", f"response exceeds {limit} bytes")


def _raise_rejection(peer: Endpoint, signed_challenge: int, answer: Answer) -> None:
    """Turn a peer's problem document into an error; learn its challenge from a 401."""
    status = answer.status
    try:
        problem = json.loads(answer.body)
        detail = str(problem.get("detail", ""))[:500]
        challenge = int(problem.get("challenge", "0"), 16)
    except (ValueError, AttributeError, TypeError, RecursionError):
        raise ExchangeRefused("refused", f"HTTP status {status} without a reason") from None
    if status == HTTPStatus.UNAUTHORIZED and 0 < challenge < 2**63:
        if challenge != signed_challenge:  # another call may have learned it meanwhile
            peer.challenge = challenge
            raise ExchangeRefused("challenge", "the peer was restarted")
        raise ExchangeRefused("unauthorized", f"HTTP status {status}: {detail}")
    raise ExchangeRefused("refused", f"HTTP status {status}: {detail}")
