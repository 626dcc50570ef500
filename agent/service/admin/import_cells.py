"""Import of a removed agent's cells, merged as writes of this agent.

Merging never adds: a cell keeps the greater of its two values, so a second import changes nothing.
"""

from __future__ import annotations

from typing import Annotated

import msgspec

from agent.crdt.cell import Row, Value
from agent.crdt.member_status import Status
from agent.errors import Conflict, ExchangeRefused, Malformed
from agent.gossip.wire import read_row
from agent.limits import IMPORT_ROWS_MAX, SPACE_BYTES_MAX
from agent.replica.join import is_importable
from agent.replica.received import Import
from agent.replica.state import State
from agent.service.dispatch import Context, Request, action
from agent.store.snapshot import SqliteSnapshot

Cell = tuple[bytes, bytes, bytes, int, int, bytes]


class ImportRows(msgspec.Struct, forbid_unknown_fields=True):
    """Cells from a removed agent's database. Binary values are base64-encoded in JSON.

    `ring`, `agent` and `incarnation` (hexadecimal) identify the source database. Each row is
    [space, member, slot, major, minor, body]. `dry_run` previews the changes.
    """

    ring: str
    agent: str
    incarnation: str
    rows: Annotated[list[Cell], msgspec.Meta(max_length=IMPORT_ROWS_MAX)]
    dry_run: bool = False


class ImportedCell(msgspec.Struct):
    """An imported cell that supersedes the local value.

    `row` is its 0-based index in the request. `here` is the local [major, minor] value, or null if
    the cell does not exist locally.
    """

    row: int
    here: tuple[int, int] | None


class ImportAnswer(msgspec.Struct):
    """The cells that supersede local values, and the number of cells changed."""

    greater: list[ImportedCell]
    changed: int


class ImportCells(Request):
    """The cells to merge into one shard, by default the one that receives the request."""

    cells: ImportRows
    shard: int | None = None


@action("admin", writes=True)
async def import_rows(context: Context, request: ImportCells) -> ImportAnswer:
    """Import cells from a removed agent's database as local writes."""
    services, cells = context.services, request.cells
    _check_source(cells, services.config.ring.name, services.queue.state)
    rows = [_row(index, cell) for index, cell in enumerate(cells.rows)]

    def read(snapshot: SqliteSnapshot) -> list[Value | None]:
        return [None if (at := snapshot.cell(row.key)) is None else at[0].value for row in rows]

    here = await services.async_store.read(read)
    greater = [
        (index, row, value)
        for index, (row, value) in enumerate(zip(rows, here, strict=True))
        if is_importable(row) and (value is None or row.value > value)
    ]
    changed = 0
    if greater and not cells.dry_run:
        services.queue.check_refusing(from_client=True)  # peers take nothing of a removed agent
        receipt = await services.queue.submit(Import(tuple(row for _, row, _ in greater)))
        changed = receipt.changed
    shown = [ImportedCell(i, None if value is None else value[:2]) for i, _, value in greater]
    return ImportAnswer(shown, changed)


def _check_source(cells: ImportRows, ring: str, state: State) -> None:
    """Refuse cells of another ring, or (`fork`) of an agent that may still write them."""
    if cells.ring != ring:
        raise Malformed(f"ring: the database belongs to ring {cells.ring[:80]!r}, not {ring!r}")
    try:
        inc = int(cells.incarnation, 16)
    except ValueError:
        raise Malformed("incarnation: expected a hexadecimal number") from None
    agent = state.ring.agents.get(cells.agent)
    active = agent is not None and agent.status != Status.REMOVED
    if active and inc >= state.ring.newest_inc(cells.agent):
        raise Conflict(
            "fork",
            f"agent {cells.agent!r} is still in the ring and may write as this database's"
            f" incarnation ({cells.incarnation}); its data replicates automatically when it runs",
            hint="start the agent or, if it is lost, remove it first: tallyring ring remove"
            f" {cells.agent}",
        )


def _row(index: int, cell: Cell) -> Row:
    space, *rest = cell
    if len(space) > SPACE_BYTES_MAX:
        raise Malformed(
            f"rows[{index}]: space of {len(space)} bytes exceeds the limit of {SPACE_BYTES_MAX}"
        )
    try:
        return read_row((0, *rest, 0, 1), (space,), (1,))
    except ExchangeRefused as error:
        raise Malformed(f"rows[{index}]: {error.detail}") from None
