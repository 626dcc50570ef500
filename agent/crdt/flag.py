"""Causal-length flags: any agent can turn one on and off again.

Yu, Rostad: A low-cost set CRDT based on causal lengths (PaPoC 2020). The value is (length, minor,
body). An odd length means on, and the greater length wins. Turning a flag off adds 1 to an odd
length, so it cancels only the writes that the agent has seen. Turning it on raises the length to
the next odd number, even if it was already odd, so it wins over a concurrent turn-off.
"""

from __future__ import annotations

from agent.crdt.cell import Value


def is_on(value: Value | None) -> bool:
    """Whether the flag is on."""
    return value is not None and value[0] % 2 == 1


def on(value: Value | None, minor: int = 0, body: bytes = b"") -> Value:
    """The flag after it was turned on."""
    length = 0 if value is None else value[0]
    return (length + 2 if length % 2 else length + 1, minor, body)


def off(value: Value | None, body: bytes = b"") -> Value | None:
    """The flag after it was turned off; None if it was already off."""
    if not is_on(value):
        return None
    assert value is not None
    return (value[0] + 1, 0, body)
