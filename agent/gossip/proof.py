"""Authenticates messages between agents with the ring's secret (HMAC-SHA256).

The secret is never sent. A request's proof is HMAC-SHA256 (RFC 2104, truncated to 128 bits as its
section 5 allows) over the answering process's challenge and the whole message; a reply's is over
the request's proof and the whole reply, so a reply belongs to one request of one process (rule E).
No clock is involved: agents whose clocks are a day apart still exchange.

A challenge is the random nonce of the answering process; a caller learns it from a 401. Within a
process each call has a new number (agent/replica/admission.py); so a recorded message is refused by
the same process for its number, and by any other for its challenge.
"""

from __future__ import annotations

import hashlib
import hmac

from agent.errors import ExchangeRefused
from agent.gossip.frame import PROOF_BYTES, Frame, frame


def seal(secret: bytes, context: bytes, payload: bytes, flags: int = 0) -> bytes:
    """Build the message for a payload, with its proof for this context."""
    head, payload = frame(payload, flags)
    return head + _proof(secret, context, head, payload) + payload


def check(secrets: tuple[bytes, ...], context: bytes, parts: Frame) -> bytes:
    """Check a message's proof; returns the secret that it was made with.

    Raises:
        ExchangeRefused: (unauthorized) it was not made with any of these secrets.
    """
    for secret in secrets:
        if hmac.compare_digest(_proof(secret, context, parts.head, parts.payload), parts.proof):
            return secret
    raise ExchangeRefused(
        "unauthorized",
        "message authentication failed; check that both agents use the same ring secret",
    )


def request_context(challenge: int) -> bytes:
    """What a request's proof is bound to: the process that it is meant for."""
    return b"tallyring request" + challenge.to_bytes(8)


def reply_context(request_proof: bytes) -> bytes:
    """What a reply's proof is bound to: the request that it answers."""
    return b"tallyring reply" + request_proof


def _proof(secret: bytes, context: bytes, head: bytes, payload: bytes) -> bytes:
    mac = hmac.new(secret, context + head, hashlib.sha256)
    mac.update(payload)
    return mac.digest()[:PROOF_BYTES]
