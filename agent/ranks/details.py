"""Exact scores, times and data in Redis, with `redis.details`: one hash beside each sorted set.

The hash changes in the same script calls as its set. A missing field is unknown, so readers then
ask the member's shard. See docs/reference/redis.md for the format.
"""

from __future__ import annotations

from agent.boards.catalog import BoardWindow
from agent.boards.definition import COUNTERS


def sort_keys_suffice(board_window: BoardWindow) -> bool:
    """Whether a window's members have no data, and its sort keys have times in milliseconds."""
    encoding = board_window.encoding
    return (
        encoding.b > 0
        and encoding.tick_ms == 1
        and board_window.definition.rule_type.register is None
    )


def needs_details(board_window: BoardWindow) -> bool:
    """Whether a window has a hash of details when the setting is on."""
    return not (
        board_window.computed
        or board_window.board.name == COUNTERS
        or sort_keys_suffice(board_window)
    )


def pack_details(score: int, reached_ms: int, data: bytes) -> bytes:
    """A member's value in the hash."""
    return b"%d:%d:%b" % (score, reached_ms, data)


def unpack_details(value: bytes) -> tuple[int, int, bytes] | None:
    """Invert `pack_details`; None for a corrupt value."""
    try:
        score, reached_ms, data = value.split(b":", 2)
        return int(score), int(reached_ms), data
    except ValueError:
        return None
