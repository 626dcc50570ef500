"""Reads the marks of final standings, and tracks which windows have changed since their list.

A row of `finals` says that this shard's live standings have equalled a list. A flush sets its
`late` when the window changes or a ban of one of its members is lifted.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable
from itertools import filterfalse

from agent.boards.finals.protocol import Final, final_of, kind_in
from agent.crdt.slot import Kind
from agent.crdt.space import MARKS_SPACE, NO_SHAPE
from agent.replica.final_marks import MarkUnchanged
from agent.store.lists.list_file import StoredList
from agent.store.lookup import above
from agent.store.reads import Snapshot
from agent.store.snapshot import SqliteSnapshot


def mark_unchanged(db: sqlite3.Connection, mark: MarkUnchanged) -> bool:
    """Store a mark, within the writer's transaction."""
    db.execute("REPLACE INTO finals VALUES (?, ?, ?, 0)", (mark.space, mark.hash, mark.members))
    return True


def possibly_late(snapshot: SqliteSnapshot, lists: Iterable[StoredList]) -> list[StoredList]:
    """The lists from which the live standings may differ. Lifted bans must have been flushed."""
    changed, query = snapshot.late(), "SELECT late FROM finals WHERE (space, hash) = (?, ?)"
    return [
        held
        for held in lists
        if held.space in changed or snapshot.connection.execute(query, held[:2]).fetchone() != (0,)
    ]


def final_in(snapshot: Snapshot, space: bytes) -> Final:
    """The certification state of a window, read from its marks."""
    final = final_of(snapshot.slots_of(MARKS_SPACE, space), snapshot.state.shard)
    final.is_deleted = snapshot.state.deletes_lists(space)
    return final


def certified_spaces(snapshot: SqliteSnapshot, prefix: bytes = b"") -> list[bytes]:
    """The windows with a prefix that have a certificate."""
    return snapshot.marked([kind_in(snapshot.state.shard, Kind.CERTIFICATE)], prefix)


def kept_spaces(snapshot: SqliteSnapshot, prefix: bytes) -> list[bytes]:
    """Those of `certified_spaces` whose lists are not deleted."""
    return [*filterfalse(snapshot.state.deletes_lists, certified_spaces(snapshot, prefix))]


def released_versions(snapshot: Snapshot, spaces: Iterable[bytes]) -> dict[tuple[bytes, int], int]:
    """The versions that belong in the feed, by window, each with its first certificate's time."""
    first_ms: dict[tuple[bytes, int], int] = {}
    for space in spaces:
        final = final_in(snapshot, space)
        for (version, _), (at_ms, _) in final.certificates.items():
            if final.is_released(version):
                first_ms[space, version] = min(at_ms, first_ms.get((space, version), at_ms))
    return first_ms


def marked_shape_prefixes(snapshot: SqliteSnapshot, prefix: bytes) -> list[bytes]:
    """The space prefixes of a generation, one per shape that has certification marks.

    Shapes are few but may have many windows, so this does one lookup per shape.
    """
    prefixes: list[bytes] = []
    after, end = prefix, above(prefix)
    while after < end:
        marks = snapshot.stored_after(MARKS_SPACE, (after, b""), (end, b""), 1)
        if not marks:
            break
        prefixes.append(marks[0].row.member[: len(prefix) + len(NO_SHAPE)])
        after = above(prefixes[-1])
    return prefixes


def held_in(snapshot: Snapshot, prefix: bytes = b"") -> list[bytes]:
    """The windows with a prefix that are held for review. Only shard 0 has them."""
    spaces = () if snapshot.state.shard else snapshot.marked([Kind.DIGEST], prefix)
    return [space for space in spaces if final_in(snapshot, space).is_held]
