"""Paging: cursors for rank pages, and pages of a member's actors or results.

A range or a sliding window has one space per bucket; their names are merged. The number of cells
that are read for one page is limited, so a page may be short or empty and still have a `next`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from heapq import merge
from operator import attrgetter
from typing import Annotated, NamedTuple, Protocol, TypeVar

import msgspec

from agent.boards.catalog import Board, BoardWindow
from agent.crdt.cell import Value
from agent.crdt.slot import Kind
from agent.cursors import decode_cursor, encode_cursor
from agent.entry import name_bytes
from agent.errors import Malformed, MemberErased
from agent.limits import STORED_MEMBER_BYTES_MAX
from agent.pairs import member_of
from agent.ranks.reads import Cursor
from agent.ranks.views import View
from agent.region.consistency import Freshness
from agent.replica.state import State
from agent.service.dispatch import FreshRead
from agent.service.services import Services
from agent.store.snapshot import SqliteSnapshot

PAGE_CELLS_MAX = 20_000  # read for a page of a member's actors or results, over all spaces
CELLS_AT_ONCE = 256  # read from one space


class PageCell(NamedTuple):
    """A cell of a page: its space, its name, and its value."""

    space: bytes
    name: bytes
    value: Value


class Page(NamedTuple):
    """Cells in the order of their names. `next`: the name to continue after; None at the end."""

    cells: list[PageCell]
    next: bytes | None


class MemberCells(NamedTuple):
    """Where a member's cells in a window are, and how fresh they are when they are read now."""

    board_window: BoardWindow
    member: bytes
    spaces: tuple[bytes, ...]
    fresh: Freshness


class MemberRead(FreshRead, kw_only=True):
    """A read of one member's cells in a window."""

    board: str
    member: str
    window: str | None = None


def find_cells(
    services: Services,
    request: MemberRead,
    check: Callable[[Board], None] = lambda _board: None,
    *names: bytes,
) -> MemberCells:
    """Locate the cells of the requested member.

    Args:
        check: rejects boards without such cells. names: others that must not be erased either.
    """
    board_window = services.retained_window(request.board, request.window)
    check(board_window.board)
    # The state is older than the snapshot, so the answer includes at least what it claims.
    member, state = board_window.stored(name_bytes(request.member)), services.queue.state
    check_open(state, member, scope=board_window.scope)
    check_open(state, *names)
    buckets = board_window.buckets
    if board_window.is_combined:
        scope_of = board_window.scope_of
        buckets = [it for it in buckets if not state.bans.disqualifies(member, scope_of(it))]
    newest_first = tuple(map(board_window.counted.space_of, reversed(buckets)))
    return MemberCells(board_window, member, newest_first, services.freshness.of(state))


def check_open(state: State, *names: bytes, scope: str = "") -> None:
    """Reject (`member_erased`) an erased name; with `scope`, as a member of that board."""
    if any(map(state.erased.in_scope(scope).closed, names)):
        raise MemberErased


def read_page(
    snapshot: SqliteSnapshot,
    spaces: tuple[bytes, ...],
    member: bytes,
    kind: Kind,
    after: bytes,
    limit: int,
    shown: Callable[[PageCell], bool],
) -> Page:
    """Read the next cells of a kind, at most `limit`, each name once.

    Args:
        after: the name that the page before ended with; empty for the first page.
        limit: at least 1.
        shown: whether a cell is one to show.
    """
    parts = (_cells(snapshot, space, member, kind, after) for space in spaces)
    page: dict[bytes, PageCell] = {}
    last = after
    for number, cell in enumerate(merge(*parts, key=attrgetter("name"))):
        if number >= PAGE_CELLS_MAX and cell.name != last:
            return Page([*page.values()], last)
        last = cell.name
        if last not in page and shown(cell):
            if len(page) == limit:
                return Page([*page.values()], [*page][-1])
            page[last] = cell
    return Page([*page.values()], None)


def _cells(
    snapshot: SqliteSnapshot, space: bytes, member: bytes, kind: Kind, after: bytes
) -> Iterator[PageCell]:
    """A member's cells of a kind in one space, from a name on, in the order of their names."""
    prefix = bytes([kind])
    last = prefix + after if after else b""
    while cells := snapshot.slots_from(space, member, prefix, last, CELLS_AT_ONCE):
        yield from (PageCell(space, slot[1:], value) for slot, value in cells)
        last = cells[-1][0]


class _MemberRow(Protocol):
    member: str


_RowT = TypeVar("_RowT", bound=_MemberRow)


def merge_by_member(
    pages: Sequence[tuple[list[_RowT], str | None]], limit: int
) -> tuple[list[_RowT], str | None]:
    """Merge each shard's rows and `next`, up to the last member that every shard has passed."""
    rows = sorted((row for page, _ in pages for row in page), key=lambda row: row.member)
    ends = [end for _, end in pages if end is not None]
    if len(rows) > limit:
        ends.append(rows[limit - 1].member)
    end = min(ends, default=None)
    return [row for row in rows if end is None or row.member <= end], end


class _Fields(NamedTuple):
    """A cursor's content. `reached_ms` is written only for a row in a tie."""

    generation: int
    window: str
    backward: bool
    composite: Annotated[int, msgspec.Meta(gt=-(2**63), le=2**63 - 1)]
    member: Annotated[bytes, msgspec.Meta(min_length=1, max_length=STORED_MEMBER_BYTES_MAX)]
    reached_ms: int | None = None


_FRACTIONAL = "/fraction"  # after the window's ID; older versions wrote a trend's whole score


def cursor_text(board_window: BoardWindow, view: View, *, backward: bool) -> str:
    """The cursor that continues after a page, or before it."""
    row = view.rows[0 if backward else -1]
    window = board_window.window.id + (_FRACTIONAL if board_window.encoding.is_fractional else "")
    fields = [board_window.board.generation, window, backward, row[0], row[1]]
    if row[1] in view.tie_times:
        fields.append(view.tie_times[row[1]])
    return encode_cursor(fields).rstrip("=")


def parse_cursor(text: str, board_window: BoardWindow) -> Cursor:
    """Parse a cursor of this window; anything else is Malformed."""
    generation, window, backward, composite, member, reached_ms = decode_cursor(text, _Fields)
    if board_window.encoding.is_fractional:
        if not window.endswith(_FRACTIONAL):
            composite = (
                max(0, min(composite, board_window.encoding.score_limit)) << board_window.encoding.b
            )
        window = window.removesuffix(_FRACTIONAL)
    if (generation, window) != (board_window.board.generation, board_window.window.id):
        raise Malformed(
            f"cursor: belongs to window {window[:40]!r}, generation {generation}",
            hint="restart from the first page, without a cursor",
        )
    if member != board_window.stored(member_of(member)):
        hint = "restart from the first page, without a cursor"
        raise Malformed("cursor: belongs to another board, or precedes a reset", hint=hint)
    return Cursor(composite, member, backward, reached_ms)
