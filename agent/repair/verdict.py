"""Chooses the replacement of a corrupt cell, from peers or from its fingerprint. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import product
from typing import NamedTuple

from agent.crdt.cell import Key, Row
from agent.crdt.fingerprint import Stored, fingerprint, fits, is_row
from agent.crdt.idempotency_record import compensation
from agent.crdt.slot import Kind
from agent.crdt.total import Total
from agent.limits import INT64_MAX, INT64_MIN
from agent.replica.received import RepairCorrupt, SumsFix


class Wanted(NamedTuple):
    """A corrupt cell to fetch from peers, with its stored stamp."""

    key: Key
    inc: int
    seq: int


class PeerCell(NamedTuple):
    """A peer's version of a corrupt cell.

    covered: the peer's state includes the write that stamped the corrupt cell, and the peer's own
        cell is not corrupt.
    row: the peer's cell, if it has an intact one.
    """

    covered: bool
    row: Row | None


class Verdict(NamedTuple):
    """The decision about a corrupt cell.

    row: its replacement; None if there is none yet.
    why: the source of `row`, or the reason why there is none, for operators.
    lost: no agent has the cell's last value; `row` is the newest known one.
    dropped: the cell is deleted, because it will never have a replacement.
    """

    row: Row | None
    why: str
    lost: bool = False
    dropped: bool = False


def peer_cell(stored: tuple[Row, int] | None, vv: Mapping[int, int], requested: Wanted) -> PeerCell:
    """This agent's version of a cell that is corrupt at a peer.

    Args:
        stored: the local cell and its fingerprint.
        vv: the version vector of the same state.
    """
    if stored is not None and not fits(*stored):
        return PeerCell(covered=False, row=None)
    return PeerCell(
        vv.get(requested.inc, 0) >= requested.seq, None if stored is None else stored[0]
    )


def judge(
    cell: Stored,
    total: Total | None,
    others: Total | None,
    answers: Mapping[str, PeerCell],
    silent: Sequence[str],
    *,
    decide: bool,
) -> Verdict:
    """Decide what replaces a corrupt cell.

    Args:
        total, others: the member's stored total, and the total of its other cells.
        answers: each peer's version of the cell.
        silent: the unreachable peers.
        decide: do not wait for the unreachable peers.
    """
    rows = {
        name: peer_version.row
        for name, peer_version in answers.items()
        if peer_version.row is not None
    }
    best = max(rows, key=lambda name: rows[name].value, default=None)
    exact = any(
        answers[name].covered or row[6:] == cell.row[6:] or fits(row, cell.mark)
        for name, row in rows.items()
    )
    if best is not None and exact:
        return Verdict(rows[best], f"taken from {best}")
    own = restored(cell) or from_total(cell, total, others)
    if own is not None:
        if best is not None and rows[best].value > own.value:
            return Verdict(rows[best], f"taken from {best}")
        return Verdict(own, "restored by its fingerprint")
    if best is None and any(peer_version.covered for peer_version in answers.values()):
        # Its key is corrupt, or the peer has legitimately deleted the cell.
        return Verdict(None, "deleted: no agent has a cell with this key", dropped=True)
    if silent and not decide:
        return Verdict(None, f"waiting for {', '.join(silent)}, which may have it")
    if best is not None:
        return Verdict(rows[best], f"taken from {best}", lost=True)
    return Verdict(None, "deleted: no other agent has it", lost=True, dropped=True)


def repair_of(cells: Mapping[Key, Row], verdicts: Mapping[Key, Verdict]) -> RepairCorrupt:
    """The operation that replaces or deletes corrupt cells according to the verdicts.

    Args:
        cells: the corrupt cells as they are stored.
    """
    rows = tuple(verdict.row for verdict in verdicts.values() if verdict.row is not None)
    lost = frozenset(cells[key].inc for key, verdict in verdicts.items() if verdict.lost)
    dropped = tuple(key for key, verdict in verdicts.items() if verdict.dropped)
    return RepairCorrupt(rows, SumsFix(dropped=dropped) if dropped else None, lost)


def restored(cell: Stored) -> Row | None:
    """Recover a cell with one changed byte by searching for the row that fits its fingerprint.

    A fingerprint has 64 bits, so a wrong value practically never matches.
    """
    row, mark = cell.row, cell.mark
    if not is_row(row):
        return None
    if _bytes_apart(fingerprint(row), mark) == 1:
        return row
    for candidate in _one_byte_variants(row):
        if fits(candidate, mark):
            return candidate
    return None


def _bytes_apart(one: int, two: int) -> int:
    return sum(byte != 0 for byte in ((one ^ two) % 2**64).to_bytes(8))


def _one_byte_variants(row: Row) -> Iterator[Row]:
    """All rows that differ from a row in one byte of its value."""
    for shift in range(0, 64, 8):
        for byte in range(1, 256):
            yield row._replace(major=_signed(row.major ^ byte << shift))
            yield row._replace(minor=_signed(row.minor ^ byte << shift))
    body = bytearray(row.body)
    for at, original in enumerate(row.body):
        for byte in range(256):
            if byte != original:
                body[at] = byte
                yield row._replace(body=bytes(body))
        body[at] = original


def _signed(number: int) -> int:
    return (number - INT64_MIN) % 2**64 + INT64_MIN


def from_total(cell: Stored, total: Total | None, others: Total | None) -> Row | None:
    """The slot or compensation that completes a member's total, if it fits the fingerprint."""
    row = cell.row
    if total is None or row.slot[0] not in (Kind.UP, Kind.DOWN, Kind.COMPENSATION):
        return None
    kind = row.slot[0]
    rest = total.score - (0 if others is None else others.score)
    values = [(-rest if kind == Kind.DOWN else rest, row.minor)]
    if kind == Kind.COMPENSATION:
        values = [compensation(-rest)[:2]]
    else:
        values.append((values[0][0], total.reached_ms))
    for (major, minor), body in product(values, (b"", row.body)):
        candidate = row._replace(major=major, minor=minor, body=body)
        if 0 <= major <= INT64_MAX and fits(candidate, cell.mark):
            return candidate
    return None
