"""The cells that keep an erased row's position in a tie, on a ring with shards.

    (~ties, member digest, Z version hash) -> (1 if guessed or else 2, 0, msgpack of `ahead`)

`ahead` counts, by shard, the rows that precede the erased one. It reveals no more than the ranks
that remain visible. `hash` begins the combined hash of the final standings. Every agent that has
the name computes the same value, and older agents store and forward the cell.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import NamedTuple

import msgpack

from agent.boards.finals import VERSION_BYTES
from agent.crdt import body
from agent.crdt.cell import Key, Value
from agent.crdt.slot import Kind
from agent.crdt.space import TIES_SPACE

HASH_PREFIX_BYTES = 8
GUESSED, EXACT = 1, 2


class TiePosition(NamedTuple):
    """How many rows of each shard precede a row, and whether a guess contributed to that."""

    ahead: tuple[int, ...]
    is_guess: bool


def _slot(version: int, hash_: bytes = b"") -> bytes:
    return Kind.CERTIFICATE.to_bytes() + version.to_bytes(VERSION_BYTES) + hash_[:HASH_PREFIX_BYTES]


def position_cell(
    member_digest: bytes, version: int, hash_: bytes, position: TiePosition
) -> tuple[Key, Value]:
    """The cell of a row's position in one version of the final standings."""
    value = GUESSED if position.is_guess else EXACT, 0, msgpack.packb(position.ahead)
    return (TIES_SPACE, member_digest, _slot(version, hash_)), value


def position_in(
    slots: Iterable[tuple[bytes, Value]], version: int, hash_: bytes, former_shards: Collection[int]
) -> TiePosition | None:
    """A row's position among the cells of its member digest; None if none was recorded.

    Args:
        former_shards: the shard counts before splits. A split changes the hash.
    """
    positions = []
    for slot, value in slots:
        ahead = body.unpack(value[2]) if slot.startswith(_slot(version)) else None
        if not isinstance(ahead, list) or not all(isinstance(each, int) for each in ahead):
            continue
        if slot == _slot(version, hash_) or len(ahead) in former_shards:
            positions.append(TiePosition(tuple(ahead), value[0] != EXACT))
    return min(positions, key=lambda each: each.is_guess, default=None)
