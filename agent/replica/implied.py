"""Derives counter slots from idempotency records, which carry the values that they produced."""

from __future__ import annotations

from functools import lru_cache

from agent.boards.possible import is_possible
from agent.crdt import idempotency_record
from agent.crdt.cell import Row, row_of
from agent.crdt.idempotency_record import Effect, space_of
from agent.crdt.slot import Kind
from agent.crdt.space import SPACES_KEPT, decode_space

_UP, _DOWN = bytes([Kind.UP]), bytes([Kind.DOWN])
_RECORD = int(Kind.RECORD)


class SentRecords:
    """Tracks the idempotency records in one message, so that it can omit the slots they imply.

    A store omits these slots only until its next flush. Records are decoded on demand, so a message
    without slots costs no decoding.
    """

    def __init__(self) -> None:
        self._undecoded: dict[bytes, list[Row]] = {}
        self._slots: set[tuple[object, ...]] = set()

    def add(self, row: Row) -> None:
        """Note a row that the message includes."""
        if row[2][0] == _RECORD:
            self._undecoded.setdefault(row[1], []).append(row)

    def imply(self, row: Row) -> bool:
        """Whether one of the records yields exactly this value of this cell."""
        if row[2][0] == _RECORD:
            return False
        for record in self._undecoded.pop(row[1], ()):
            if is_possible(record):  # else the receiver quarantines it, and derives nothing
                self._slots.update([slot[:6] for slot in counters_of(record)])
        return row[:6] in self._slots


def counters_of(row: Row) -> list[Row]:
    """The counter slots as they were after a record's entry, with the record's stamp."""
    record = idempotency_record.unpack(row[3:6])
    keys_space, member, slot, _, _, _, inc, seq = row
    if record is None or len(slot) < 11:
        return []
    counters, writer = [], slot[-8:]
    for shape, window, amount, after, after_ms in record.effects:
        space = _window_space(keys_space, record.generation, shape, window)
        if space is not None:
            counter = (_DOWN if amount < 0 else _UP) + writer
            counters.append(row_of((space, member, counter, after, after_ms, b"", inc, seq)))
    return counters


@lru_cache(SPACES_KEPT)
def _window_space(keys_space: bytes, generation: int, shape: bytes, window: str) -> bytes | None:
    """The space of a window that a record names; None if this version cannot read it."""
    space = decode_space(keys_space)
    effect = Effect(shape, window, 0, 0, 0)
    return None if space is None else space_of(space.board, generation, effect)
