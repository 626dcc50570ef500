"""What the searches of an export have in common."""

from __future__ import annotations

from typing import Protocol

from agent.boards.erasures import KEY_BYTES, Erasures, id_of, key_cell, tombstone_cell
from agent.boards.possible import aside_in
from agent.crdt.cell import Key, Row
from agent.crdt.space import Space, decode_space
from agent.pairs import generation_in, label_in, subboard_name
from agent.service.member_export.document import ExportedCell, MemberData

START: Key = (b"", b"", b"")
STEP_CELLS = 500


class Search(Protocol):
    """Searches one kind of storage in this shard. A later request may continue with a new one."""

    async def step(self, after: Key, data: MemberData) -> Key | None:
        """Add the next findings to `data`. Return where to continue, or None at the end."""


def erasure_of(member: bytes) -> Erasures:
    """A hypothetical erasure of only this member. The cells that it forbids are the member's."""
    key = bytes(KEY_BYTES)
    cells = [key_cell(key), (tombstone_cell(id_of(member, key)), (1, 0, member))]
    return Erasures().with_rows(Row(*cell, *value, inc=0, seq=0) for cell, value in cells)


def shown_space(space: Space, stored: bytes) -> Space:
    """A space as callers name it: for a pair, with the name and generation of its subboard."""
    if not (label := label_in(stored)):
        return space
    return space._replace(board=subboard_name(space.board, label), generation=generation_in(label))


def unreadable(row: Row) -> ExportedCell:
    """Describe a cell without its content."""
    quarantined = aside_in(row)
    original = row if quarantined is None else quarantined.row
    space = decode_space(original.space)
    return ExportedCell(
        board=None if space is None else shown_space(space, original.member).board,
        window=None if space is None else space.window or None,
        kind=original.slot[:1].decode("ascii", errors="backslashreplace"),
        quarantined=quarantined is not None,
    )
