"""Protocol of one call to a peer: what to send, and what the answers mean. No I/O.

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
# A peer's error is a small problem document; whatever else comes is cut here.
ERROR_BYTES_MAX = 8 * 1024


@dataclass(slots=True)
class Endpoint:
    """The agent at one URL, as calls know it.

    challenge: of its process; 0 before it has answered.
    secret: the name of the secret that it proves itself with.
    """

    url: str
    name: str = ""
    challenge: int = 0
    secret: str = ""


class Answer(NamedTuple):
    """An HTTP answer to a call."""

    status: int
    content_type: str
    body: bytes


class PeerCall:
    """One call: its `message` is sent until `take` returns the reply to it.

    It is signed with the first secret that the peer accepts; `Endpoint.secret` names it then.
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
        """The peer's proven reply; None if there is another message to send.

        Raises:
            ExchangeRefused: the peer's own reason where it has proven it (`proven`), `refused` with
                its words where not, or what is wrong with the reply.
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
            _raise_refusal(self._peer, self._challenge, answer)
        frame = unframe(answer.body)
        proof.check((secret,), proof.reply_context(self.message[4:HEADER_BYTES]), frame)
        if frame.refused:
            raise unpack_refusal(frame)
        return frame


def check_size(status: int, size: int) -> None:
    """Refuse an answer's body that is too large, however much of it has come.

    Raises:
        ExchangeRefused: too_large.
    """
    limit = PEER_MESSAGE_BYTES_MAX if status == HTTPStatus.OK else ERROR_BYTES_MAX
    if size > limit:
        raise ExchangeRefused("too_large", f"response exceeds {limit} bytes")


def _raise_refusal(peer: Endpoint, signed_for: int, answer: Answer) -> None:
    """Turn a peer's problem document into an error; learn its challenge from a 401."""
    status = answer.status
    try:
        problem = json.loads(answer.body)
        detail = str(problem.get("detail", ""))[:500]
        challenge = int(problem.get("challenge", "0"), 16)
    except (ValueError, AttributeError, TypeError, RecursionError):
        raise ExchangeRefused("refused", f"HTTP status {status} without a reason") from None
    if status == HTTPStatus.UNAUTHORIZED and 0 < challenge < 2**63:
        if challenge != signed_for:  # another call may have learned it meanwhile
            peer.challenge = challenge
            raise ExchangeRefused("challenge", "the peer was restarted")
        raise ExchangeRefused("unauthorized", f"HTTP status {status}: {detail}")
    raise ExchangeRefused("refused", f"HTTP status {status}: {detail}")
