"""The permanent record of a merge, which outlasts windows, resets and boards.

    member    slot in ~profiles                        value
    guest     m TARGET, a hash of user and scope       (1, 0, scope)
    user      m CREDIT, the same for all users         (1, 0, b"")

A scope is a board's name, or empty for all boards. Records only accumulate, so after concurrent
merges into two users the guest has both, and both merges can be repeated.

No cell contains the other member's name, because an erasure would have to find it there. The user's
cell says nothing about the guest. The guest's hash recognizes a repeat, and is keyed by the guest,
so it does not show that two guests have the same user.

The cells are stored with the profile, because every version erases that space by member and divides
it among the shards. Their slots have the form of transfers (transfer.py), so one search finds these
and older records. The encoding is frozen: tests/unit/test_transfers.py.
"""

from __future__ import annotations

from collections.abc import Mapping

from agent.crdt.cell import Value
from agent.crdt.space import PROFILES_SPACE
from agent.crdt.transfer import TARGET, credit_slot, flags_of, target_slot

ALL_BOARDS = ""
RECEIVED = {credit_slot(PROFILES_SPACE, b"", target_slot(PROFILES_SPACE, b"")): (1, 0, b"")}
"""The user's record."""


def merged_into(guest: bytes, user: bytes, scope: str) -> dict[bytes, Value]:
    """The guest's record for one scope."""
    name = scope.encode()
    return {target_slot(PROFILES_SPACE + name + b"\0" + guest, user): (1, 0, name)}


def scopes_in(cells: Mapping[bytes, Value]) -> set[str]:
    """The scopes in which a member was merged into anyone, from its cells in `~profiles`."""
    return {
        body.decode(errors="replace")
        for slot, (_, _, body) in cells.items()
        if flags_of(slot) == TARGET
    }
