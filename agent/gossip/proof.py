"""Authenticates messages between agents with the ring's secret (HMAC-SHA256).

The secret is never sent. A request carries an HMAC-SHA256 (RFC 2104, truncated to 128 bits as its
section 5 allows) over the responding process's challenge and the whole message. A reply carries one
over the request's HMAC and the whole reply, which binds it to one request of one process.
No clock is involved, so agents whose clocks are a day apart can still exchange.

A challenge is the random nonce of the responding process; a caller learns it from a 401. Within a
process each call has a new number (agent/replica/admission.py). A replayed message is therefore
rejected by the same process because of its number, and by any other because of its challenge.
"""

from __future__ import annotations

import hashlib
import hmac

from agent.errors import ExchangeRefused
from agent.gossip.frame import PROOF_BYTES, Frame, frame


def seal(secret: bytes, context: bytes, payload: bytes, flags: int = 0) -> bytes:
    """Build the message for a payload, with its HMAC for this context."""
    head, payload = frame(payload, flags)
    return head + _hmac(secret, context, head, payload) + payload


def check(secrets: tuple[bytes, ...], context: bytes, parts: Frame) -> bytes:
    """Verify a message's HMAC, and return the secret that it was signed with.

    Raises:
        ExchangeRefused: (unauthorized) it was not signed with any of these secrets.
    """
    for secret in secrets:
        if hmac.compare_digest(_hmac(secret, context, parts.head, parts.payload), parts.proof):
            return secret
    raise ExchangeRefused(
        "unauthorized",
        "message authentication failed; check that both agents use the same ring secret",
    )


def request_context(challenge: int) -> bytes:
    """The context that binds a request's HMAC to the target process."""
    return b"tallyring request" + challenge.to_bytes(8)


def reply_context(request_proof: bytes) -> bytes:
    """The context that binds a reply's HMAC to its request."""
    return b"tallyring reply" + request_proof


def _hmac(secret: bytes, context: bytes, head: bytes, payload: bytes) -> bytes:
    mac = hmac.new(secret, context + head, hashlib.sha256)
    mac.update(payload)
    return mac.digest()[:PROOF_BYTES]
