"""Adjustments: one last-writer-wins register per member and window for corrections and imports.

    O or P      import       (0, time of the import, body)
    O or P      correction   (1, `at`, body)
    N at key    the best or latest entry since that correction, in the format of M or L

    body = key | NUL | inverted acceptance time | offset | score | time reached | action | tail
    tail = the `data` of an import, or a correction's reason [| 0xFF | token name]
           [| 0xFE | baseline]

`sum` boards use O, which counts in the total; `best` and `latest` boards use P.

The greater value wins. So any correction beats any import, corrections are ordered by `at` and then
by key, and of two acceptances of one correction the earlier one wins.

A merge hides its guest with a removal whose key begins with 0xFF. On `best` boards, the key
continues with a `MovedRecord`, so that the removal does not hide a better, concurrent entry.
"""

from __future__ import annotations

import re
from base64 import b85decode, b85encode
from collections.abc import Iterable
from enum import IntEnum
from struct import Struct
from typing import NamedTuple, TypeAlias

import msgspec

from agent.crdt.cell import Value
from agent.crdt.slot import COUNTER_KINDS, Kind, incarnation_of, slot_of_one
from agent.limits import BODY_BYTES_MAX, INT64_MAX, INT64_MIN

ADJUSTMENT_SLOT = slot_of_one(Kind.ADJUSTMENT)
OVERLAY_SLOT = slot_of_one(Kind.OVERLAY)
ADJUSTMENT_KINDS = frozenset({Kind.ADJUSTMENT, Kind.OVERLAY, Kind.SINCE_CORRECTION})
OFFSET_MAX = 2**62
MERGE_KEY = b"\xff"  # the keys of clients are UTF-8

# Permanent markers among a board's definition cells. They precede the first such adjustment in
# every log, so boards without them skip the extra reads. Stored boards may also have the unused
# markers `offsets` and `discounts`.
REGISTERS_MARKER = ADJUSTMENT_SLOT + b"registers"
REMOVALS_MARKER = ADJUSTMENT_SLOT + b"removals"
PAST_MARKER = ADJUSTMENT_SLOT + b"past"
MARKED: Value = (1, 0, b"")

_BEFORE_AUTHOR = b"\xff"  # never part of UTF-8
_BEFORE_BASELINE = b"\xfe"  # never part of UTF-8
_NUMBERS = Struct(">QqqqB")

# The first call builds a table, and meanwhile other threads reject valid input (CPython gh-141141).
b85decode(b"")

Baseline: TypeAlias = tuple[tuple[int, int, int], ...]
"""(incarnation, `+` slot, `-` slot) of each counter that a correction has seen."""
_decode_baseline = msgspec.msgpack.Decoder(Baseline).decode
IMPORT_DATA_BYTES_MAX = BODY_BYTES_MAX - 1 - _NUMBERS.size


class Action(IntEnum):
    """What an adjustment does. On `sum` boards, the next entry turns REMOVED into RETURNED."""

    IMPORTED = 0
    SET = 1
    REMOVED = 2
    RETURNED = 3


_ACTIONS = tuple(Action)
_MOVED_RECORD = re.compile(rb"(?s)\xff(?P<major>[0-9a-f]{16})(?P<minor>[0-9a-f]{16})(?P<key>.*)")


class MovedRecord(NamedTuple):
    """The best entry that a merge has moved from a guest.

    corrected_ms, key: the guest's last correction before any merge; 0 and empty without one.
    order: the major and minor of the register in `slot` at the merge.
    """

    corrected_ms: int = 0
    key: bytes = b""
    order: tuple[int, int] = (INT64_MIN, INT64_MIN)

    @property
    def slot(self) -> bytes:
        """The register that receives entries from agents that do not know of the merge."""
        if not self.corrected_ms:
            return slot_of_one(Kind.BEST)
        return _since_slot(self.corrected_ms, self.key)

    def merge_key(self) -> bytes:
        """The key of the removal. Of two concurrent ones, that with the better record wins."""
        major, minor = (number - INT64_MIN for number in self.order)
        return MERGE_KEY + b"%016x%016x" % (major, minor) + self.key


def _since_slot(at_ms: int, key: bytes) -> bytes:
    return bytes([Kind.SINCE_CORRECTION]) + at_ms.to_bytes(8, signed=True) + key


class Adjustment(NamedTuple):
    """A decoded adjustment.

    score: the requested score; 0 for a removal.
    offset: what it adds to the counters of a `sum` board. For an import on a `latest` board, the
        hybrid time of the last past row that it overrides, or 0.
    reached_ms: the time that breaks ties; `NEVER_MS` for an undated import.
    key: contains no NUL.
    by: the name of the token that requested a correction; empty if it was not recorded.
    data: the packed `data` of an import, stored in place of a correction's reason.
    baseline: the counters that `offset` cancels; None if they were not recorded.
    """

    action: Action
    at_ms: int
    score: int
    offset: int
    reached_ms: int
    key: bytes = b""
    accepted_ms: int = 0
    reason: str = ""
    by: str = ""
    data: bytes = b""
    baseline: Baseline | None = None

    @property
    def is_correction(self) -> bool:
        """Whether it sets or removes a score, as opposed to importing one."""
        return self.action is not Action.IMPORTED

    @property
    def is_merge(self) -> bool:
        """Whether it only hides a merged guest, and keeps the effect of what it has replaced."""
        return self.key.startswith(MERGE_KEY)

    @property
    def moved_record(self) -> MovedRecord | None:
        """What a merge has moved on a `best` board. Version 0.8 did not record it."""
        if not (match := _MOVED_RECORD.fullmatch(self.key)):
            return None
        order = int(match["major"], 16) + INT64_MIN, int(match["minor"], 16) + INT64_MIN
        return MovedRecord(self.offset, match["key"], order)

    def has_moved(self, entry: Value, at_ms: int) -> bool:
        """Whether an entry precedes this merge on a `best` board, and is no better than what moved.

        Such a board stores no keys, so this is how it recognizes the retry of a guest's entry.
        """
        moved = self.moved_record
        return moved is not None and at_ms < self.accepted_ms and entry[:2] <= moved.order

    @property
    def date_ms(self) -> int:
        """The date of an imported score: its own, or else the time of the import."""
        return self.at_ms if self.reached_ms == INT64_MIN else self.reached_ms

    @property
    def target(self) -> int | None:
        """The requested score; None for a removal."""
        return None if self.action >= Action.REMOVED else self.score

    @property
    def since_slot(self) -> bytes:
        """The register for entries accepted by agents that know this correction."""
        return _since_slot(self.at_ms, self.key)

    @property
    def entry_slots(self) -> tuple[bytes, ...]:
        """The registers besides M or L that count while this correction wins.

        An entry writes all of them, so that a concurrent repeat of a merge cannot hide it.
        """
        moved = self.moved_record
        return (self.since_slot, moved.slot) if moved and moved.corrected_ms else (self.since_slot,)

    def pack(self) -> Value:
        """Encode it as a cell value."""
        action, at_ms, score, offset, reached_ms, key, accepted_ms, reason, by, data, baseline = (
            self
        )
        numbers = _NUMBERS.pack(INT64_MAX - accepted_ms, offset, score, reached_ms, action)
        tail = reason.encode() + (_BEFORE_AUTHOR + by.encode() if by else b"") + data
        if baseline is not None:
            tail += _BEFORE_BASELINE + b85encode(msgspec.msgpack.encode(baseline))
        return (int(self.is_correction), at_ms, key + b"\0" + numbers + tail)


def baseline_of(cells: Iterable[tuple[bytes, Value]]) -> Baseline:
    """The counters among one member's cells."""
    counters: dict[int, list[int]] = {}
    for slot, value in cells:
        if slot[0] in COUNTER_KINDS and len(slot) == 9:
            counters.setdefault(incarnation_of(slot), [0, 0])[slot[0] == Kind.DOWN] = value[0]
    return tuple((inc, up, down) for inc, (up, down) in sorted(counters.items()) if up or down)


def adjustment_in(value: Value | None) -> Adjustment | None:
    """Decode a cell value; None if it is absent or malformed."""
    if value is None:
        return None
    key, _, rest = value[2].partition(b"\0")
    if len(rest) < _NUMBERS.size:
        return None
    inverted_ms, offset, score, reached_ms, action = _NUMBERS.unpack_from(rest)
    if action >= len(_ACTIONS) or bool(action) != value[0]:
        return None
    reason, by, data, baseline = "", "", rest[_NUMBERS.size :], None
    if action:
        text, _, encoded = data.partition(_BEFORE_BASELINE)
        try:
            baseline = _decode_baseline(b85decode(encoded)) if encoded else None
        except (ValueError, msgspec.MsgspecError):
            return None
        text, _, author = text.partition(_BEFORE_AUTHOR)
        reason, by, data = text.decode(errors="replace"), author.decode(errors="replace"), b""
    fields = (_ACTIONS[action], value[1], score, offset, reached_ms, key, INT64_MAX - inverted_ms)
    # Skips a Python call per import.
    return tuple.__new__(Adjustment, (*fields, reason, by, data, baseline))
