"""Page comparison: checks cells against their fingerprints and a peer's cells. Pure.

The calling agent sends the bounds of its page, and the XOR of the cells' fingerprints, recomputed
from their values. A peer with a different XOR responds with its cells. A difference is often just a
change in flight. It is an error, which no exchange would repair, if the side that lacks the value
has read the other's log beyond it (I3 of docs/internals/simulator.md). Each side therefore reports
how far it has read the other's log, and whether each cell is below that position.

A space that either side collects is ignored, because its cells are being deleted. So are the cells
of a name that either side has erased (`Findings.without`), and the marks that are deleted with a
window (`Findings.without_expired`).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple, TypeAlias

from agent.boards.erasures import Erasures, names_in
from agent.boards.finals.protocol import PASSING_KINDS
from agent.boards.windows.retention_marks import series_window_of
from agent.crdt.cell import Key, Row
from agent.crdt.fingerprint import Stored, fingerprint, is_intact, is_row
from agent.crdt.slot import Kind
from agent.crdt.space import MARKS_SPACE
from agent.replica.exchange import row_bytes
from agent.replica.state import State
from agent.store.snapshot import SqliteSnapshot

PAGE_CELLS = 500
PAGE_BYTES_MAX = 512 * 1024  # of the cells in one response, before compression
START: tuple[bytes, bytes] = (b"", b"")

Position: TypeAlias = tuple[bytes, bytes]
"""(member, slot): a position in a space."""


@dataclass(frozen=True, slots=True)
class Page:
    """The cells of one space after `after`, up to `upto` or to the end.

    damaged: cells that do not match their fingerprint.
    sum: the XOR of all fingerprints, computed from the values.
    read_to: how far the peer's log was read.
    following: the next local space; None after the last.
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
    """A cell of the peer's page. It is `settled` if the caller has read the log beyond it."""

    row: Row
    settled: bool


@dataclass(frozen=True, slots=True)
class PageAnswer:
    """A peer's cells within the bounds of a page.

    same: the peer has the same cells, or collects the space; only `following` is set then.
    upto: where the response ends, if that is before the end of the page.
    cells: the peer's intact cells.
    damaged: the positions of its corrupt cells.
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
    """A cell's local and remote versions. Either is None if it is missing or corrupt."""

    key: Key
    here: Row | None
    there: Row | None

    def names(self) -> list[bytes]:
        """The names that the cell may hold on either side."""
        rows = (Row(*self.key, 0, 0, b"", 0, 0), self.here, self.there)
        return [name for row in rows if row is not None for name in names_in(row)]


class Findings(NamedTuple):
    """The errors in a page. Differences in flight are omitted.

    damaged: local cells that do not match their fingerprint.
    lacking: cells with a greater value at the peer, which this agent should have.
    lacking_there: cells with a greater local value, which the peer should have.
    forked: cells with two values from one write.
    damaged_there: corrupt cells at the peer.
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

    def without_expired(self, state: State) -> Findings:
        """The findings without the missing marks that expiry explains.

        The peer may have collected any window that this agent has acknowledged.
        """

        def has_expired(pair: Pair, *, there: bool) -> bool:
            space, window, slot = pair.key
            if space != MARKS_SPACE or slot[0] not in PASSING_KINDS:
                return False
            place, marks = series_window_of(window), state.marks
            acknowledged = marks.window(Kind.ACK, place.series, state.agent) if place else ""
            return marks.collects(window) or bool(there and place and place.window <= acknowledged)

        return self._replace(
            lacking=[pair for pair in self.lacking if not has_expired(pair, there=False)],
            lacking_there=[
                pair for pair in self.lacking_there if not has_expired(pair, there=True)
            ],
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
    """The next local page of a space, up to a position or to its end.

    `peer_log` is the log of the peer to compare with, or 0.
    """
    cells = snapshot.stored_after(space, after, upto, limit)
    if len(cells) == limit:
        upto = cells[-1].row[1:3]
    total, corrupt = _examine(cells)
    return Page(
        space,
        after,
        upto,
        tuple(cells),
        tuple(corrupt),
        total,
        (snapshot.read_to(peer_log) or 0) if peer_log else 0,
        snapshot.space_after(space),
        collected=snapshot.collects(space),
    )


def _examine(cells: Iterable[Stored]) -> tuple[int, list[Stored]]:
    """Returns the XOR of the cells' recomputed fingerprints, and the corrupt cells.

    A value that cannot have a fingerprint, such as text in `major`, is omitted from the XOR.
    """
    total, corrupt = 0, []
    for cell in cells:
        if is_intact(cell):
            total ^= cell.mark
            continue
        corrupt.append(cell)
        if is_row(cell.row):
            total ^= fingerprint(cell.row)
    return total, corrupt


def answer_page(
    snapshot: SqliteSnapshot,
    requested: Page,
    count: int,
    caller_log: int,
    limit: int = PAGE_CELLS,
) -> PageAnswer:
    """This agent's cells within the bounds of a peer's page of `count` cells.

    `requested` has no cells. Its `read_to` is how far the peer has read this agent's log; 0 if the
    peer read a log other than the current one.
    """
    follows = snapshot.space_after(requested.space)
    if snapshot.collects(requested.space):
        return PageAnswer(True, following=follows)
    cells = snapshot.stored_after(
        requested.space, requested.after, requested.upto, max(limit, count + 1)
    )
    total, damaged = _examine(cells)
    if not damaged and len(cells) == count and total == requested.sum:
        return PageAnswer(True, following=follows)
    sent = _truncate(cells, limit)
    corrupt_keys = {cell.row.key for cell in damaged}
    return PageAnswer(
        same=False,
        upto=None if len(sent) == len(cells) < max(limit, count + 1) else sent[-1].row[1:3],
        cells=tuple(
            PeerRow(cell.row, cell.lsn <= requested.read_to)
            for cell in sent
            if cell.row.key not in corrupt_keys
        ),
        damaged=tuple(cell.row[1:3] for cell in sent if cell.row.key in corrupt_keys),
        read_to=snapshot.read_to(caller_log) or 0,
        following=follows,
    )


def _truncate(cells: Sequence[Stored], limit: int) -> Sequence[Stored]:
    """The first cells: at least one, and at most as many as fit in a response."""
    size = 0
    for index, cell in enumerate(cells[:limit]):
        size += row_bytes(cell.row)
        if size > PAGE_BYTES_MAX and index:
            return cells[:index]
    return cells[:limit]


def compare(page: Page, response: PageAnswer | None) -> Findings:
    """The errors in a page, compared with a peer's response, or checked locally for None."""
    upto = page.upto if response is None else end_of(page, response)
    damaged = [Pair(c.row.key, c.row, None) for c in _within(page.damaged, upto)]
    if response is None or response.same or page.collected:
        return Findings(damaged)
    here = {c.row.key: c for c in _within(page.cells, upto)}
    there = {peer_row.row.key: peer_row for peer_row in response.cells}
    corrupt_peer_keys = [(page.space, *position) for position in response.damaged]
    unreliable = {c.row.key for c in page.damaged} | set(corrupt_peer_keys)
    lacking, lacking_there, forked = list[Pair](), list[Pair](), list[Pair]()
    for key in sorted((here.keys() | there.keys()) - unreliable):
        own, theirs = here.get(key), there.get(key)
        pair = Pair(key, own.row if own else None, theirs.row if theirs else None)
        if own and theirs and own.row[6:] == theirs.row[6:] and own.row.value != theirs.row.value:
            forked.append(pair)
        if theirs and theirs.settled and (not own or own.row.value < theirs.row.value):
            lacking.append(pair)
        if own and own.lsn <= response.read_to and (not theirs or theirs.row.value < own.row.value):
            lacking_there.append(pair)
    damaged_there = [
        Pair(key, here[key].row if key in here else None, None) for key in corrupt_peer_keys
    ]
    return Findings(damaged, lacking, lacking_there, forked, damaged_there)


def _within(cells: Iterable[Stored], upto: Position | None) -> list[Stored]:
    return [cell for cell in cells if upto is None or cell.row[1:3] <= upto]


def end_of(page: Page, response: PageAnswer) -> Position | None:
    """Where a comparison ends: at the end of the page, or of a shorter response."""
    if response.upto is None or (page.upto is not None and page.upto < response.upto):
        return page.upto
    return response.upto
