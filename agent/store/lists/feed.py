"""The feed of final standings: an append-only list of the versions that this agent has listed.

Regions can list the same versions in different orders. Each entry therefore has a *mark*, the XOR
of all IDs and hashes up to it, which identifies the set of those entries regardless of their order.
A reader that holds a mark can resume wherever that mark exists: in another region, or after a
restore. A restored ring can certify other rows under the same ID, which then have another mark.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable
from hashlib import blake2b
from typing import NamedTuple

ID_BYTES = 16
MARK_BYTES = 10


class FeedEntry(NamedTuple):
    """One version of a window's final standings. `body` describes it."""

    id: bytes
    board: str
    body: bytes
    hash: bytes = b""


def feed_id(space: bytes, version: int) -> bytes:
    """The ID of a version. It omits the hash, which changes when the ring's shards are split."""
    return blake2b(version.to_bytes(8) + space, digest_size=ID_BYTES, person=b"final feed").digest()


def is_listed(db: sqlite3.Connection, id_: bytes) -> bool:
    """Whether the feed has an entry."""
    return db.execute("SELECT 1 FROM final_feed WHERE id = ?", (id_,)).fetchone() is not None


def append(db: sqlite3.Connection, entries: Iterable[FeedEntry]) -> None:
    """Append the entries that are new, within a transaction."""
    last = db.execute("SELECT number, mark FROM final_feed ORDER BY number DESC LIMIT 1").fetchone()
    number, mark = last or (0, bytes(MARK_BYTES))
    for entry in entries:
        if not is_listed(db, entry.id):
            number += 1
            own = blake2b(entry.id + entry.hash, digest_size=MARK_BYTES).digest()
            mark = bytes(a ^ b for a, b in zip(mark, own, strict=True))
            row = number, entry.id, mark, entry.board, entry.body
            db.execute("INSERT INTO final_feed VALUES (?, ?, ?, ?, ?)", row)


def number_of(db: sqlite3.Connection, mark: bytes) -> int:
    """The number of the entry with a mark, counted from 1; 0 if there is none."""
    row = db.execute("SELECT number FROM final_feed WHERE mark = ?", (mark,)).fetchone()
    return 0 if row is None else int(row[0])


def mark_at(db: sqlite3.Connection, number: int) -> bytes:
    """The mark of an existing entry."""
    return bytes(
        db.execute("SELECT mark FROM final_feed WHERE number = ?", (number,)).fetchone()[0]
    )


def bodies_after(
    db: sqlite3.Connection, number: int, board: str | None, limit: int
) -> tuple[list[bytes], int]:
    """The next entries, optionally of one board, and the number up to which the feed was read."""
    rows = db.execute(
        "SELECT number, body FROM final_feed WHERE number > ? AND board = ifnull(?, board)"
        " ORDER BY number LIMIT ?",
        (number, board, limit),
    ).fetchall()
    (last,) = db.execute("SELECT ifnull(max(number), 0) FROM final_feed").fetchone()
    return [body for _, body in rows], rows[-1][0] if len(rows) == limit else last
