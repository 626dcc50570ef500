"""Page comparison: checks cells against their fingerprints and a peer's cells. Pure.

The agent that walks sends the bounds of its page, and the XOR of the cells' fingerprints,
recomputed from their values. A peer with another XOR answers with its cells. A difference is often
only in flight. It is wrong, and no exchange would repair it, if the side that lacks the value has
read the other's log beyond it (I3 of docs/internals/protocol.md). So each side says how far it has
read the other's log, and of each cell whether it is below that.

A space that one of the two collects is ignored: its cells are being deleted. So are the cells of a
name that one of the two has erased (`Findings.without`).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple, TypeAlias

from agent.boards.erasures import Erasures, names_in
from agent.crdt.cell import Key, Row
from agent.crdt.fingerprint import Stored, fingerprint, is_intact, is_row
from agent.replica.exchange import row_bytes
from agent.store.snapshot import SqliteSnapshot

PAGE_CELLS = 500
PAGE_BYTES_MAX = 512 * 1024  # of the cells in one answer, before compression
START: tuple[bytes, bytes] = (b"", b"")

Position: TypeAlias = tuple[bytes, bytes]
"""(member, slot): a position in a space."""


@dataclass(frozen=True, slots=True)
class Page:
    """The cells of one space after `after`, up to `upto` or to the end.

    damaged: cells that do not match their fingerprint.
    sum: the XOR of all fingerprints, computed from the values.
    read_to: how far the peer's log was read.
    following: the next space here; None after the last.
    collected: this agent collects the space.
    """

    space: bytes
    after: Position
    upto: Position | None
    cells: tuple[Stored, ...]
    damaged: tuple[Stored, ...]
    sum: int
    read_to: int = 0
    following: bytes | None = None
    collected: bool = False


class PeerRow(NamedTuple):
    """A cell of the peer's page. `settled`: the caller has read beyond it."""

    row: Row
    settled: bool


@dataclass(frozen=True, slots=True)
class PageAnswer:
    """A peer's cells within the bounds of a page.

    same: it has the same cells, or collects the space; then only `following` is filled.
    upto: where the answer ends, if before the end of the page.
    cells: the peer's undamaged cells. damaged: the positions of the damaged ones.
    read_to: how far the peer has read the caller's log.
    following: the peer's next space.
    """

    same: bool
    upto: Position | None = None
    cells: tuple[PeerRow, ...] = ()
    damaged: tuple[Position, ...] = ()
    read_to: int = 0
    following: bytes | None = None


class Pair(NamedTuple):
    """One cell here and at the peer; None where it is missing, or damaged."""

    key: Key
    here: Row | None
    there: Row | None

    def names(self) -> list[bytes]:
        """The names that the cell may hold on either side."""
        rows = (Row(*self.key, 0, 0, b"", 0, 0), self.here, self.there)
        return [name for row in rows if row is not None for name in names_in(row)]


class Findings(NamedTuple):
    """What is wrong in a page. Differences in flight are left out.

    damaged: cells here that do not match their fingerprint.
    lacking: cells with a greater value at the peer, which this agent should have.
    lacking_there: cells with a greater value here, which the peer should have.
    forked: cells with two values from one write.
    damaged_there: damaged cells at the peer.
    """

    damaged: Sequence[Pair] = ()
    lacking: Sequence[Pair] = ()
    lacking_there: Sequence[Pair] = ()
    forked: Sequence[Pair] = ()
    damaged_there: Sequence[Pair] = ()

    def __bool__(self) -> bool:
        return any(self)

    def without(self, erased: Erasures) -> Findings:
        """The findings without the missing cells that these erasures explain."""

        def unexplained(pairs: Sequence[Pair]) -> list[Pair]:
            return [
                pair
                for pair in pairs
                if not any(row and erased.forbids(row) for row in (pair.here, pair.there))
            ]

        return self._replace(
            lacking=unexplained(self.lacking), lacking_there=unexplained(self.lacking_there)
        )


def read_page(
    snapshot: SqliteSnapshot,
    space: bytes,
    after: Position,
    peer_log: int,
    *,
    upto: Position | None = None,
    limit: int = PAGE_CELLS,
) -> Page:
    """The next page of a space here, up to a position or to its end.

    `peer_log` is the log of the peer to compare with, or 0.
    """
    cells = snapshot.stored_after(space, after, upto, limit)
    if len(cells) == limit:
        upto = cells[-1].row[1:3]
    total, damaged = _examine(cells)
    return Page(
        space,
        after,
        upto,
        tuple(cells),
        tuple(damaged),
        total,
        (snapshot.read_to(peer_log) or 0) if peer_log else 0,
        snapshot.space_after(space),
        collected=snapshot.collects(space),
    )


def _examine(cells: Iterable[Stored]) -> tuple[int, list[Stored]]:
    """(the XOR of the cells' fingerprints, recomputed; the damaged cells).

    A value that can't have a fingerprint (a text as major) is left out of the XOR.
    """
    total, damaged = 0, []
    for cell in cells:
        if is_intact(cell):
            total ^= cell.mark
            continue
        damaged.append(cell)
        if is_row(cell.row):
            total ^= fingerprint(cell.row)
    return total, damaged


def answer_page(
    snapshot: SqliteSnapshot,
    asked: Page,
    count: int,
    asker_log: int,
    limit: int = PAGE_CELLS,
) -> PageAnswer:
    """This agent's cells within the bounds of a peer's page of `count` cells.

    `asked` has no cells. `asked.read_to` is how far the peer has read this agent's log; 0 if it
    read another log than the present one.
    """
    follows = snapshot.space_after(asked.space)
    if snapshot.collects(asked.space):
        return PageAnswer(True, following=follows)
    cells = snapshot.stored_after(asked.space, asked.after, asked.upto, max(limit, count + 1))
    total, damaged = _examine(cells)
    if not damaged and len(cells) == count and total == asked.sum:
        return PageAnswer(True, following=follows)
    kept = _cut(cells, limit)
    bad = {cell.row.key for cell in damaged}
    return PageAnswer(
        same=False,
        upto=None if len(kept) == len(cells) < max(limit, count + 1) else kept[-1].row[1:3],
        cells=tuple(
            PeerRow(cell.row, cell.lsn <= asked.read_to) for cell in kept if cell.row.key not in bad
        ),
        damaged=tuple(cell.row[1:3] for cell in kept if cell.row.key in bad),
        read_to=snapshot.read_to(asker_log) or 0,
        following=follows,
    )


def _cut(cells: Sequence[Stored], limit: int) -> Sequence[Stored]:
    """The first cells: at least one, and at most as many as fit in an answer."""
    size = 0
    for index, cell in enumerate(cells[:limit]):
        size += row_bytes(cell.row)
        if size > PAGE_BYTES_MAX and index:
            return cells[:index]
    return cells[:limit]


def compare(page: Page, answer: PageAnswer | None) -> Findings:
    """What is wrong in a page, alone (None) or compared with a peer's answer."""
    upto = page.upto if answer is None else end_of(page, answer)
    damaged = [Pair(c.row.key, c.row, None) for c in _within(page.damaged, upto)]
    if answer is None or answer.same or page.collected:
        return Findings(damaged)
    here = {c.row.key: c for c in _within(page.cells, upto)}
    there = {peer_row.row.key: peer_row for peer_row in answer.cells}
    keys_damaged_there = [(page.space, *position) for position in answer.damaged]
    unclear = {c.row.key for c in page.damaged} | set(keys_damaged_there)
    lacking, lacking_there, forked = list[Pair](), list[Pair](), list[Pair]()
    for key in sorted((here.keys() | there.keys()) - unclear):
        own, theirs = here.get(key), there.get(key)
        pair = Pair(key, own.row if own else None, theirs.row if theirs else None)
        if own and theirs and own.row[6:] == theirs.row[6:] and own.row.value != theirs.row.value:
            forked.append(pair)
        if theirs and theirs.settled and (not own or own.row.value < theirs.row.value):
            lacking.append(pair)
        if own and own.lsn <= answer.read_to and (not theirs or theirs.row.value < own.row.value):
            lacking_there.append(pair)
    damaged_there = [
        Pair(key, here[key].row if key in here else None, None) for key in keys_damaged_there
    ]
    return Findings(damaged, lacking, lacking_there, forked, damaged_there)


def _within(cells: Iterable[Stored], upto: Position | None) -> list[Stored]:
    return [cell for cell in cells if upto is None or cell.row[1:3] <= upto]


def end_of(page: Page, answer: PageAnswer) -> Position | None:
    """The end of a comparison: of the page, or of a shorter answer."""
    if answer.upto is None or (page.upto is not None and page.upto < answer.upto):
        return page.upto
    return answer.upto
