"""Incarnations: the identity under which an agent writes its own slots.

An incarnation is 41 bits of milliseconds since 2024-01-01 and 22 random bits: unique, ordered by
the time it began, and positive in a signed 64-bit integer until 2093. A new one begins with a new
database and whenever a slot might otherwise go backwards. It is never shared or reused.
"""

from __future__ import annotations

EPOCH_MS = 1_704_067_200_000  # 2024-01-01T00:00:00Z
RANDOM_BITS = 22


def new_incarnation(now_ms: int, random_bits: int, above: int = 0) -> int:
    """A new incarnation, greater than `above` even if the clock is behind.

    `random_bits` are RANDOM_BITS bits from the caller's generator.
    """
    ms: int = max(now_ms - EPOCH_MS, 1, (above >> RANDOM_BITS) + 1) % 2**41
    low_bits: int = random_bits % 2**RANDOM_BITS
    return (ms << RANDOM_BITS) | low_bits


def began_ms(inc: int) -> int:
    """When an incarnation began, in ms since 1970."""
    return (inc >> RANDOM_BITS) + EPOCH_MS
