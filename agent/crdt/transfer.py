"""Transfers: the cells by which a merge moves a guest's score to a user, in one window.

    slot = kind | incarnation 0: 8 bytes | flags: 1 byte | hash: 8 bytes

    member    kind      flags     value
    guest     + or -    DEBIT     the opposite of an amount that has moved
    user      + or -    CREDIT    that amount
    guest     m         DEBIT     a register that has moved, in the format of M or L
    user      m         CREDIT    the same register, as a receipt
    guest     m         TARGET    (1, 0, b""); the hash is that of the user

Every region computes the same slots, and cells merge by maximum, so nothing moves twice. A credit
follows from its debit alone. ADJUSTED marks amounts from corrections and imports, which sliding
windows ignore. Hashes of names are keyed by the window, and `explain` omits them. The encoding is
frozen: tests/unit/test_transfers.py.
"""

from __future__ import annotations

from hashlib import blake2b

from agent.crdt.slot import Kind

DEBIT, CREDIT, ADJUSTED, TARGET = 1, 2, 4, 8
OPPOSITE: dict[int, int] = {Kind.UP: Kind.DOWN, Kind.DOWN: Kind.UP, Kind.TRANSFER: Kind.TRANSFER}
_NO_INCARNATION = bytes(8)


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


def _slot(kind: int, flags: int, space: bytes, text: bytes) -> bytes:
    digest = blake2b(text, digest_size=8, key=blake2b(space).digest()).digest()
    return bytes([kind]) + _NO_INCARNATION + bytes([flags]) + digest
