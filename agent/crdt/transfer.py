"""Transfers: the cells by which a merge moves a guest's score to a user, in one window.

    slot = kind | incarnation 0: 8 bytes | flags: 1 byte | hash: 8 bytes

    member    kind      flags     value
    guest     + or -    DEBIT     the opposite of an amount that has moved
    user      + or -    CREDIT    that amount
    guest     m         DEBIT     a register that has moved, in the format of M or L
    user      m         CREDIT    the same register, as a receipt
    guest     m         TARGET    (1, 0, b""); the hash is that of the user

Every region computes the same slots, and cells merge by maximum, so nothing moves twice. A credit
follows from its debit alone. ADJUSTED marks amounts from corrections and imports. Hashes of names
are keyed by the window, and `explain` omits them.

On `sum` boards, an imported total includes the history of both members (boards/rules/history.py).
The transfers of history therefore have the body HISTORY, and so does the pair INCLUDED_SLOTS, which
cancels history on the user's side. One more debit, of the amount 0, says that a total has moved.
Its body has a version, which is odd while that is true.

A closed day must not change, but a sliding window may still read it as a bucket. A merge then
writes the same cells with the prefix `l`, which only sliding windows read. They take the maximum of
both forms, so a score moves once even if the day was still open for a concurrent merge.

Where a score stays with the guest, the window gets no cell. Instead, the board's space of tiers
records the merge with the guest's TARGET and a CREDIT for it, so that moderators can be told.

The encoding is frozen: tests/unit/test_transfers.py.
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import blake2b

from agent.crdt.cell import Value, join
from agent.crdt.slot import Kind

DEBIT, CREDIT, ADJUSTED, TARGET = 1, 2, 4, 8
OPPOSITE: dict[int, int] = {Kind.UP: Kind.DOWN, Kind.DOWN: Kind.UP, Kind.TRANSFER: Kind.TRANSFER}
SLIDING_KINDS = frozenset({*OPPOSITE, Kind.BEST, Kind.LATEST})
"""The kinds that a merge may write for sliding windows only."""
HISTORY = b"h"
_TOTAL = b"t"
_NO_INCARNATION = bytes(8)
_SLIDING = int(Kind.SLIDING)


def flags_of(slot: bytes) -> int:
    """The flags of a transfer's slot; 0 for any other slot."""
    return slot[9] if len(slot) == 18 and slot[0] in OPPOSITE and not any(slot[1:9]) else 0


def debit_slot(kind: int, source: bytes, flags: int = 0) -> bytes:
    """The guest's slot for what has moved from `source`, which is a slot or a label."""
    return _slot(kind, DEBIT | flags & ADJUSTED, b"", source)


def credit_slot(space: bytes, guest: bytes, debit: bytes) -> bytes:
    """The user's slot for one of the guest's debits."""
    return _slot(OPPOSITE[debit[0]], CREDIT | debit[9] & ADJUSTED, space, debit + guest)


def target_slot(space: bytes, user: bytes) -> bytes:
    """The guest's slot that records into whom it was merged."""
    return _slot(Kind.TRANSFER, TARGET, space, user)


def sliding_slot(slot: bytes) -> bytes:
    """The form of a slot that only sliding windows read."""
    return bytes([_SLIDING]) + slot


def vacated_slot(seat_slot: bytes) -> bytes:
    """The slot that keeps the division of a seat that an undo has released. It affects no score."""
    return _slot(Kind.TRANSFER, 0, b"", b"vacated" + seat_slot)


def as_bucket(cells: Sequence[tuple[bytes, Value]]) -> Sequence[tuple[bytes, Value]]:
    """A member's cells in one window as a sliding window reads them, with one form per slot."""
    for slot, _ in cells:  # runs for every member of every bucket, and few have such a cell
        if slot[0] == _SLIDING:
            break
    else:
        return cells
    joined: dict[bytes, Value] = {}
    for slot, value in cells:
        plain = slot[1:] if slot[0] == _SLIDING else slot
        joined[plain] = join(joined.get(plain), value)
    return sorted(joined.items())


def is_total_mark(value: Value) -> bool:
    """Whether a counter slot's value says if a guest's imported total has moved."""
    return value[2].startswith(_TOTAL)


def has_total(mark: Value | None) -> bool:
    """Whether a counter slot's value says that a guest's imported total has moved."""
    return mark is not None and is_total_mark(mark) and mark[2][-1] % 2 == 1


def total_mark(current: Value | None, *, is_moved: bool) -> Value:
    """The next version of such a value."""
    version = int.from_bytes(current[2][1:]) + 1 if current else 1
    if version % 2 != is_moved:
        version += 1
    return 0, 0, _TOTAL + version.to_bytes(8)


def _slot(kind: int, flags: int, space: bytes, text: bytes) -> bytes:
    digest = blake2b(text, digest_size=8, key=blake2b(space).digest()).digest()
    return bytes([kind]) + _NO_INCARNATION + bytes([flags]) + digest


TOTAL_SLOT = debit_slot(Kind.UP, b"total", ADJUSTED)
PAST_ROW_SLOT = _slot(Kind.TRANSFER, 0, b"", b"past")
"""On `best` and `latest` boards, a copy of the greatest imported past row. It affects no score."""
INCLUDED_SLOTS = {kind: _slot(kind, ADJUSTED, b"", b"included") for kind in (Kind.UP, Kind.DOWN)}
