"""Gives each certified window one permanent name.

Two windows of a board can have one ID, if a region that lacked the first one's certificate added
it again with other dates. The first to be certified keeps the ID, and the other is `ID~SHAPE`.
"""

from __future__ import annotations

from agent.boards.finals.protocol import Final
from agent.crdt.space import NO_SHAPE, Space, encode_space, shape_prefix
from agent.store.lists.marks import final_in, marked_shape_prefixes
from agent.store.snapshot import SqliteSnapshot

SEPARATOR = "~"  # never part of a window ID


def prefix_of(board: str, generation: int) -> bytes:
    """The common prefix of all spaces of a board's generation."""
    return encode_space(Space(board, generation, NO_SHAPE, ""))[: -len(NO_SHAPE)]


def certified_as(snapshot: SqliteSnapshot, prefix: bytes, id_: bytes) -> dict[bytes, Final]:
    """By space, a generation's certified windows with this ID, in the order of certification."""
    certified = []
    for shape in marked_shape_prefixes(snapshot, prefix):
        final = final_in(snapshot, shape + id_)
        if final.certificates:
            certified.append((min(ms for ms, _ in final.certificates.values()), shape + id_, final))
    return {space: final for _, space, final in sorted(certified, key=lambda each: each[:2])}


def suffix_of(space: bytes) -> str:
    """What distinguishes a window from others with its ID."""
    return SEPARATOR + shape_prefix(space)[-len(NO_SHAPE) :].hex()


def name_of(snapshot: SqliteSnapshot, space: bytes) -> str:
    """The name under which a window's final standings are read."""
    shape = shape_prefix(space)
    id_ = space.removeprefix(shape)
    first = next(iter(certified_as(snapshot, shape[: -len(NO_SHAPE)], id_)), space)
    return id_.decode() + ("" if first == space else suffix_of(space))
