"""Recent keys: when a member's last undated, keyed entries arrived in one window.

    member    J    (version, 0, [fingerprint: 8 bytes | time in ms: 8 bytes]...); the greater wins

An entry without a time takes the agent's clock, so its retry would look like a newer entry. The
cell gives the retry its original's time. Concurrent values are not combined.
The encoding is frozen.
"""

from __future__ import annotations

from struct import Struct

from agent.crdt.cell import Value
from agent.crdt.slot import Kind, slot_of_one
from agent.limits import CLOCK_MS_MAX, TIME_MS_MIN

SLOT = slot_of_one(Kind.RECENT_KEYS)
KEYS_MAX = 16
FINGERPRINT_BYTES = 8
_ITEM = Struct(f">{FINGERPRINT_BYTES}sq")


def time_of(value: Value | None, fingerprint: bytes) -> int | None:
    """When an entry first arrived; None if it is not listed."""
    items = _ITEM.iter_unpack(_body(value))
    return next(
        (ms for each, ms in items if each == fingerprint and TIME_MS_MIN <= ms <= CLOCK_MS_MAX),
        None,
    )


def with_entry(value: Value | None, fingerprint: bytes, now_ms: int) -> Value:
    """The value after an entry arrived, without the oldest one if the list is full."""
    body = _body(value) + _ITEM.pack(fingerprint, now_ms)
    return max(now_ms, value[0] + 1 if value else 0), 0, body[-KEYS_MAX * _ITEM.size :]


def _body(value: Value | None) -> bytes:
    return b"" if value is None or len(value[2]) % _ITEM.size else value[2]
