"""Turns entries for subboards into entries for their families, whose members are pairs."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from agent.boards.catalog import Board, Catalog
from agent.boards.rules.counting import BoardEntries
from agent.boards.rules.rejections import errors_of
from agent.entry import Entry
from agent.errors import EntryError, Malformed, Refused
from agent.pairs import is_family


def paired_entries(
    catalog: Catalog, by_board: Sequence[BoardEntries], *, partial: bool
) -> tuple[Sequence[BoardEntries], list[EntryError]]:
    """The entries as they are counted, and with `partial` the errors of retired subboards.

    The members' shard calls this, because a reader may not know a subboard's newest version.

    Raises:
        Refused: without `partial`, a subboard or its family is retired, or a family was named.
    """
    if not any(is_family(own.board) or catalog.subboard(own.board) for own in by_board):
        return by_board, []
    boards: dict[str, tuple[list[Entry], list[int]]] = {}
    errors: list[EntryError] = []
    for own in by_board:
        try:
            board, subboard = catalog.select(own.board, to_write=True)
        except Refused as error:
            if not partial:
                raise
            errors += errors_of([(index, error) for index in own.indexes])
            continue
        entries, indexes = boards.setdefault(board.name, ([], []))
        if subboard is None:
            entries += own.entries
        else:
            entries += (_paired(entry, subboard.label) for entry in own.entries)
        indexes += own.indexes
    return [BoardEntries(board, *lists) for board, lists in boards.items()], errors


def import_target(catalog: Catalog, name: str) -> str:
    """The board or family that stores the rows of an import. Raises as `Catalog.select`."""
    return name if is_family(name) else catalog.select(name)[0].name


def paired_rows(
    catalog: Catalog, name: str, board: Board, entries: list[Entry], boards: Sequence[str | None]
) -> list[Entry]:
    """The rows of an import into `name`, as `board` stores them. `boards` has each row's own.

    A row without a usable subboard gets an empty label, so that it alone is rejected later.

    Raises:
        Malformed: a row names another board, although `name` is not a family.
    """
    if not is_family(name):
        if other := next((each for each in boards if each not in (None, name)), None):
            text = f"a row is for board {other[:80]!r}, but this import is for {name!r}"
            raise Malformed(text, field="board", hint="only a family takes rows of several boards")
        if not board.is_family:
            return entries
        boards = [name] * len(entries)
    labels = {
        each: subboard.label
        for each in {*boards}
        if each and (subboard := catalog.subboard(each))
        if subboard.family == board.name and not subboard.retired
    }
    rows = zip(entries, boards, strict=True)
    return [_paired(entry, labels.get(each or "", b"")) for entry, each in rows]


def _paired(entry: Entry, label: bytes) -> Entry:
    return replace(entry, member=f"{entry.member}\0{label.decode()}")
