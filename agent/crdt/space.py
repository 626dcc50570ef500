"""Spaces: name the board, generation, shape and window of a cell, in canonical bytes.

    | length of board: 1 byte | board: ASCII | generation: 4 bytes, big-endian |
    | shape: 8 bytes | window: UTF-8, the rest |

The *shape* is a digest of what the stored numbers depend on (agent/boards/definition.py), so
cells whose numbers mean different things are never merged. The spaces of one generation of a board
share a prefix. Boards whose names begin with `~` are internal: the agents' *own* spaces. The
encoding is frozen: tests/golden/.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import NamedTuple

from agent.errors import Malformed
from agent.limits import WINDOW_BYTES_MAX

NO_SHAPE = bytes(8)
ITEM_SHAPE = b"item"
"""Begins the shapes of item boards, so that their cells are recognized without a definition."""
COUNTERS_BOARD = "counters"
SPACES_KEPT = 4096  # size of the encoding and decoding caches; a batch of rows has few spaces
BOARD_NAME = re.compile(r"[a-z0-9][a-z0-9._-]{0,63}")
DEFINED_NAME = re.compile(rf"{BOARD_NAME.pattern}|[a-z0-9][a-z0-9._-]{{0,62}}\*")
"""The name of a board or a family. Version 0.10.0 cannot decode the spaces of a family."""
_OWN_NAME = re.compile(r"~[a-z0-9._-]{1,63}")


class Space(NamedTuple):
    """A decoded space. `generation` is in 0..2**32-1 and `shape` has 8 bytes."""

    board: str
    generation: int
    shape: bytes
    window: str


@lru_cache(SPACES_KEPT)
def encode_space(space: Space) -> bytes:
    """The canonical bytes of a space.

    Raises:
        Malformed: a field is invalid; the message names it.
    """
    if not (DEFINED_NAME.fullmatch(space.board) or _OWN_NAME.fullmatch(space.board)):
        raise Malformed(
            f"board: {space.board!r} is not a valid board name",
            hint="1 to 64 of a-z, 0-9, '.', '_', '-', beginning with a letter or a digit",
        )
    if not 0 <= space.generation < 2**32:
        raise Malformed(f"generation: {space.generation} is outside 0..2**32-1")
    if len(space.shape) != 8:
        raise Malformed(f"shape: {len(space.shape)} bytes where 8 are needed")
    window = space.window.encode()
    if len(window) > WINDOW_BYTES_MAX:
        raise Malformed(f"window: {len(window)} bytes, at most {WINDOW_BYTES_MAX}")
    board = space.board.encode("ascii")
    return bytes([len(board)]) + board + space.generation.to_bytes(4) + space.shape + window


@lru_cache(SPACES_KEPT)
def decode_space(data: bytes) -> Space | None:
    """Decode a space; None if this version does not know its format.

    None is not an error. A newer agent may write such spaces, and their rows must still be stored
    and forwarded.
    """
    board_end = 1 + data[0] if data else 0
    window_start = board_end + 12
    if board_end < 2 or len(data) < window_start:
        return None
    try:
        space = Space(
            data[1:board_end].decode("ascii"),
            int.from_bytes(data[board_end : board_end + 4]),
            data[board_end + 4 : window_start],
            data[window_start:].decode(),
        )
        return space if encode_space(space) == data else None
    except (UnicodeDecodeError, Malformed):
        return None


def board_prefix(board: str) -> bytes:
    """The prefix of all spaces of a board, or of all boards if the name is empty.

    An invalid board name gives a prefix that matches no space.
    """
    name = board.encode()[:255]
    return bytes([len(name)]) + name if name else b""


def board_name(space: bytes) -> str:
    """The board of a space or a series, without validation; empty for an own space."""
    return "" if is_own(space) or not space else space[1 : 1 + space[0]].decode(errors="replace")


def shape_prefix(space: bytes) -> bytes:
    """The prefix of all spaces of one board, generation and shape; a window's id follows."""
    return space[: 1 + space[0] + 12]


def holds_items(space: bytes) -> bool:
    """Whether a space is a window of an item board."""
    return bool(space) and space.startswith(ITEM_SHAPE, 1 + space[0] + 4)


def holds_pairs(space: bytes) -> bool:
    """Whether a space belongs to a family, whose members are pairs (agent/pairs.py)."""
    return bool(space) and space.startswith(b"*", space[0])


def own_space(name: str) -> bytes:
    """The space of an internal collection, such as `~boards` or `~ring`."""
    return encode_space(Space(name, 0, NO_SHAPE, ""))


BOARDS_SPACE = own_space("~boards")
"""Definitions and generations; a member is a board's name."""

RING_SPACE = own_space("~ring")
"""Ring membership and incarnations; a member is an agent's name."""

MARKS_SPACE = own_space("~marks")
"""How far windows and keys are closed, acknowledged and collected; a member is a series."""

BANS_SPACE = own_space("~bans")
"""Bans; a member is a board's member."""

ERASED_SPACE = own_space("~erased")
"""Tombstones of erased names; a member is a keyed hash of one."""

PROFILES_SPACE = own_space("~profiles")
"""Profiles and merge records, by member. Unlike the others, it is divided among the shards."""

TIES_SPACE = own_space("~ties")
"""Positions of erased rows in per-shard final standings; only their conversion reads them."""

POLICY_SPACES = (BOARDS_SPACE, BANS_SPACE, ERASED_SPACE)
"""The spaces that every shard stores in full. Only erasure confirmations differ by shard."""


def is_own(space: bytes) -> bool:
    """Whether a space is an internal collection rather than part of a board."""
    return space[1:2] == b"~"
