"""The cursor of the feed of final standings: marks of sets that its holder has received.

Every mark is safe to resume from (agent/store/lists/feed.py), so an agent takes the furthest one
that it knows, or else starts at the beginning. Having several only reduces repeats.
"""

from __future__ import annotations

import sqlite3
import zlib
from base64 import urlsafe_b64decode, urlsafe_b64encode
from typing import NamedTuple

from agent.errors import Malformed
from agent.store.lists.feed import MARK_BYTES, bodies_after, mark_at, number_of

FORMAT = 1
HEADS_MAX = 4
STEPS_BACK = (1, 2, 3, 4, 8, 16, 32, 64, 256, 1_024, 4_096)
CURSOR_CHARACTERS_MAX = 256


class FeedCursor(NamedTuple):
    """A reader's progress.

    heads: where it stopped in the feeds that it read most recently.
    earlier: marks before the first head, for regions that agree only up to there.
    """

    heads: tuple[bytes, ...] = ()
    earlier: tuple[bytes, ...] = ()

    def text(self, board: str | None) -> str:
        """The opaque form, which is valid only with the same `board` filter."""
        content = bytes([FORMAT, len(self.heads)]) + b"".join(self.heads + self.earlier)
        return urlsafe_b64encode(content + _checksum(content, board)).decode().rstrip("=")


def _checksum(content: bytes, board: str | None) -> bytes:
    return zlib.crc32(content + (board or "").encode(errors="replace")).to_bytes(4)


def parse_feed_cursor(text: str | None, board: str | None) -> FeedCursor:
    """Parse a cursor, or raise Malformed."""
    if text is None:
        return FeedCursor()
    try:
        data = urlsafe_b64decode(text + "==") if len(text) <= CURSOR_CHARACTERS_MAX else b""
    except ValueError:
        data = b""
    content = data[:-4]
    if len(content) < 2 or content[0] != FORMAT or data[-4:] != _checksum(content, board):
        raise Malformed(
            "cursor: expected the `next` value of an earlier response with the same `board`",
            hint="omit `cursor` to start from the beginning",
        )
    marks = tuple(content[at : at + MARK_BYTES] for at in range(2, len(content), MARK_BYTES))
    return FeedCursor(marks[: content[1]], marks[content[1] :])


def read_feed(
    db: sqlite3.Connection, cursor: FeedCursor, board: str | None, limit: int
) -> tuple[list[bytes], FeedCursor]:
    """The bodies of the entries that follow a cursor, and the next cursor."""
    numbers = {mark: number_of(db, mark) for mark in cursor.heads + cursor.earlier}
    bodies, end = bodies_after(db, max(numbers.values(), default=0), board, limit)
    if not end:
        return [], cursor
    heads = mark_at(db, end), *(mark for mark in cursor.heads if not numbers[mark])
    earlier = tuple(mark_at(db, end - step) for step in STEPS_BACK if step < end)
    return bodies, FeedCursor(heads[:HEADS_MAX], earlier)
