"""Max-register: a member's best score, in one cell that every region writes.

The cell is (score, negated time, data), so the maximum is the best score, then the earliest time,
then the greater data bytes. That order is total, so two regions cannot disagree, and repeating a
best score never moves its time. Where a lower score is better (`low`), it is stored negated.
"""

from __future__ import annotations

from agent.crdt.cell import Value, join


def of(score: int, at_ms: int, data: bytes = b"", *, low: bool = False) -> Value:
    """The register that holds only this score."""
    return (-score if low else score, -at_ms, data)


merge = join
"""The register with the better score. None is a register that was never written."""


def update(
    register: Value | None, score: int, at_ms: int, data: bytes = b"", *, low: bool = False
) -> Value:
    """The register after a score was reached at `at_ms`."""
    return merge(register, of(score, at_ms, data, low=low))


def value(register: Value, *, low: bool = False) -> tuple[int, int, bytes]:
    """The best score, the time at which it was first reached, and its data."""
    major, minor, data = register
    return (-major if low else major, -minor, data)
