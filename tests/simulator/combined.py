"""Reads a range or a sliding window from any snapshot, including those of in-memory stores."""

from __future__ import annotations

from agent.boards.catalog import BoardWindow
from agent.boards.rules.base import Standing
from agent.boards.rules.combining import Bucket, combined
from agent.store.reads import Snapshot


def combined_standing(snapshot: Snapshot, window: BoardWindow, member: bytes) -> Standing | None:
    """A member's standing, regardless of bans."""
    buckets = [
        Bucket(bucket.start_ms, snapshot.slots_of(space, member))
        for bucket, space in zip(window.buckets, window.spaces, strict=True)
    ]
    return combined(window.board.scoring, buckets, slides=window.slides)
