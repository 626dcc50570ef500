"""Pairs: how a family stores the members of its boards. Pure.

A *family*, such as `track.*`, is stored as one board. Each of its *subboards*, such as
`track.8f3a`, exists only in the names of that board's members, which are *pairs*:

    member NUL label        ann NUL 8f3a

The *label* is the rest of the subboard's name, followed by `#` and its version in eight hexadecimal
digits once it has been reset (agent/boards/families.py). `#` sorts before every character of a
board's name, so labels sort by name and then by version. The encoding is frozen.

No other member contains a NUL, so `member_of` needs no definition. Shards, bans and erasures use
it, and therefore treat all pairs of a member as that member.
"""

from __future__ import annotations

import re

from agent.entry import check_in_path, name_bytes
from agent.errors import Malformed

WILDCARD = "*"
VERSION_MARK = b"#"
_LABEL = re.compile(r"[a-z0-9._-]{1,63}(#[0-9a-f]{8})?")


def is_family(board: str) -> bool:
    """Whether a board's name is that of a family."""
    return board.endswith(WILDCARD)


def shell_word(board: str) -> str:
    """A board's name for a command that a message shows between single quotes."""
    return f'"{board}"' if is_family(board) else board


def pair_of(member: bytes, label: bytes) -> bytes:
    """The stored name of a subboard's member."""
    return member + b"\0" + label


def member_of(stored: bytes) -> bytes:
    """The member in a pair; any other name is returned as it is."""
    return stored.partition(b"\0")[0]


def label_in(stored: bytes) -> bytes:
    """The label in a pair; empty for any other name."""
    return stored.partition(b"\0")[2]


def label_of(suffix: str, version: int) -> bytes:
    """The label of a subboard, from the part of its name that the wildcard matches."""
    return suffix.encode() + (b"%b%08x" % (VERSION_MARK, version) if version else b"")


def generation_in(label: bytes) -> int:
    """The generation of the subboard with a label; 0 if the label is corrupt."""
    version = label.partition(VERSION_MARK)[2]
    return int(version, 16) // 2 if re.fullmatch(rb"[0-9a-f]{8}", version) else 0


def subboard_name(family: str, label: bytes) -> str:
    """The name of the subboard with a label."""
    suffix = label.partition(VERSION_MARK)[0].decode(errors="replace")
    return family.removesuffix(WILDCARD) + suffix


def pair_bytes(text: str) -> bytes:
    """Validate and encode a pair. An empty label marks a row that named no usable subboard.

    Raises:
        Malformed: as `name_bytes` and `check_in_path`, or the label is invalid.
    """
    name, _, label = text.rpartition("\0")
    if not _LABEL.fullmatch(label):
        raise Malformed(
            "must name a board of this family that is not retired and has no definition of its own",
            field="board",
        )
    member = name_bytes(name)
    check_in_path(member, "member")
    return pair_of(member, label.encode())
