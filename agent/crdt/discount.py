"""Discounts: how much of one incarnation's counters an operator has cancelled in one window.

    V 0xFF inc    (the `+` slot's value, the `-` slot's value)
    V "" inc      the format of version 0.2: the same, less the duplicates known at the time

Each entry occupies a range of its counter slot. A discount covers a prefix of the slot, and so does
the baseline of a correction; a compensation covers single entries. An entry must be subtracted only
once, so a discount takes effect only on entries that nothing else covers.

The overlap follows from a member's compensations and adjustment, and is never replicated.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import TypeAlias

from agent.crdt import compensation
from agent.crdt.adjustment import ADJUSTMENT_SLOT, adjustment_in
from agent.crdt.cell import Value
from agent.crdt.compensation import Counted, Duplicate
from agent.crdt.slot import Kind, is_of_key, key_in, prefix_of_key, slot_of_key

Cell: TypeAlias = tuple[bytes, Value]

DISCOUNT_PREFIX = prefix_of_key(Kind.COMPENSATION, b"\xff")  # entry keys are UTF-8 and not empty
_OLD_PREFIX = prefix_of_key(Kind.COMPENSATION, b"")


def discount_slot(inc: int) -> bytes:
    """The slot of an incarnation's discount."""
    return DISCOUNT_PREFIX + inc.to_bytes(8)


def old_discount_slot(inc: int) -> bytes:
    """The slot of a discount that version 0.2 can read. It is always subtracted in full."""
    return slot_of_key(Kind.COMPENSATION, b"", inc)


def is_discount(slot: bytes) -> bool:
    """Whether a slot holds a discount in the current format."""
    return slot[:-8] == DISCOUNT_PREFIX


def union(current: Value, other: Value) -> Value | None:
    """The discount that covers both; None if `current` already does."""
    value = (max(current[0], other[0]), max(current[1], other[1]), b"")
    return value if value > current else None


def effects(cells: Sequence[Cell]) -> dict[int, list[int]]:
    """What each discount really cancels of the `+` and `-` slot, by incarnation.

    `cells` are one member's in one window. Each key's compensations contribute independently.
    """
    ends = {key_in(slot)[1]: value[:2] for slot, value in cells if is_discount(slot)}
    if not ends:
        return {}
    adjustment = adjustment_in(dict(cells).get(ADJUSTMENT_SLOT))
    correction = adjustment if adjustment and adjustment.is_correction else None
    if correction and correction.baseline is None:  # assume that it replaced all of these entries
        return {inc: [0, 0] for inc in ends}
    seen = {inc: (up, down) for inc, up, down in correction.baseline or ()} if correction else {}
    amounts = {
        inc: [max(0, end - start) for start, end in zip(seen.get(inc, (0, 0)), each, strict=True)]
        for inc, each in ends.items()
    }

    def is_within(entry: Counted, prefixes: dict[int, tuple[int, int]]) -> bool:
        return entry.after <= prefixes.get(entry.inc, (0, 0))[entry.amount < 0]

    def exclude(entry: Counted, amount: int) -> None:
        if entry.inc in ends and is_within(entry, ends) and not is_within(entry, seen):
            amounts[entry.inc][amount < 0] -= abs(amount)

    for duplicates in _duplicates_by_key(cells):
        for duplicate in duplicates:
            exclude(duplicate, duplicate.amount)
        # A correction that saw only a duplicate has already subtracted the entry that counts.
        replaced = {
            _original(each, duplicates): each.amount for each in duplicates if is_within(each, seen)
        }
        for original, amount in replaced.items():
            if original not in duplicates:
                exclude(original, amount)
    for slot, (up, down, _) in () if correction else cells:  # a baseline includes old discounts
        if slot[:-8] == _OLD_PREFIX and (amount_of_inc := amounts.get(key_in(slot)[1])):
            amount_of_inc[:] = amount_of_inc[0] - up, amount_of_inc[1] - down
    return amounts


def net_effect(cells: Sequence[Cell]) -> int:
    """What a member's discounts subtract from its score."""
    return sum(up - down for up, down in effects(cells).values())


def overlap(cells: Sequence[Cell]) -> int:
    """What a plain sum of the cells subtracts twice."""
    return sum(value[0] - value[1] for slot, value in cells if is_discount(slot)) - net_effect(
        cells
    )


def resolved(cells: Sequence[Cell]) -> list[Cell]:
    """The cells with each discount reduced to its effect, so that they simply add up."""
    amounts, plain = effects(cells), list(cells)
    for index, (slot, _) in enumerate(cells) if amounts else ():
        if is_discount(slot):
            inc = key_in(slot)[1]
            plain[index] = (old_discount_slot(inc), (amounts[inc][0], amounts[inc][1], b""))
    return plain


def _duplicates_by_key(cells: Iterable[Cell]) -> Iterator[dict[Counted, Counted | None]]:
    """For each key, its cancelled entries and the entries that they duplicate."""
    by_key = defaultdict[bytes, dict[Counted, Counted | None]](dict)
    archived = defaultdict[tuple[bytes, int], list[Duplicate]](list)
    packed = {}
    for slot, value in sorted(cell for cell in cells if cell[0][0] == Kind.COMPENSATION):
        if not is_of_key(slot) or slot[:-8] in (DISCOUNT_PREFIX, _OLD_PREFIX):
            continue
        if not compensation.is_archive(slot):
            packed[key_in(slot)] = compensation.unpack(value)
        elif archive := compensation.unpack_archived(value):
            archived[key_in(slot)[0], archive[0]].append(archive[1])
    for (key, inc), decoded in packed.items():
        _, (added, subtracted), listed = compensation.restored(decoded, archived[key, inc])
        for amount in filter(None, (added, -subtracted)):
            by_key[key][Counted(inc, amount, 1)] = None  # unlisted, so assumed to be the oldest
        for each in listed:
            by_key[key][Counted(inc, each.amount, each.after)] = each.original
    return iter(by_key.values())


def _original(entry: Counted, duplicates: dict[Counted, Counted | None]) -> Counted:
    """Follow duplicates of duplicates to the entry that counts, as far as they are known."""
    for _ in duplicates:  # bounded, in case a faulty agent wrote a cycle
        entry = duplicates.get(entry) or entry
    return entry
