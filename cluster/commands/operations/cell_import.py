"""What `tallyring import` does: compares and counts cells, and sends the greater ones.

The running agent decides which cells are greater than its own; a cell is never added to another.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass, field
from itertools import islice
from pathlib import Path
from typing import Any

from agent.crdt.cell import Row
from agent.crdt.fingerprint import fingerprint
from agent.crdt.slot import COUNTER_KINDS, Kind
from agent.crdt.space import RING_SPACE, decode_space
from agent.limits import IMPORT_ROWS_MAX
from agent.store.backup import opened
from agent.store.backup_format import Backup
from agent.store.tables import Tables

Send = Callable[[dict[str, Any]], dict[str, Any]]
"""Sends the body of an import to an agent, and returns its answer."""

ReportProgress = Callable[[int, int], None]
"""(cells compared so far, of how many)"""


@dataclass(frozen=True, slots=True)
class Difference:
    """One cell that is greater in the file than at the running agent.

    cell: its kind and the rest of its slot, for people.
    there, here: its number in the file and with the agent; `here` is None where it is not there.
    difference: how much it adds, for counters.
    """

    board: str
    window: str
    member: str
    cell: str
    there: int
    here: int | None
    difference: int | None


@dataclass(slots=True)
class Comparison:
    """The result of comparing a file with an agent.

    compared, greater, changed: how many cells.
    damaged: how many do not fit their fingerprint: they are left out.
    boards: by board, how many cells are greater.
    added: by board, what its counters rise by, decrements taken off.
    differences: the first ones.
    """

    source: Backup
    compared: int = 0
    greater: int = 0
    changed: int = 0
    damaged: int = 0
    boards: dict[str, int] = field(default_factory=dict)
    added: dict[str, int] = field(default_factory=dict)
    differences: list[Difference] = field(default_factory=list)

    def document(self) -> dict[str, Any]:
        """The result as JSON."""
        document = asdict(self)
        document["source"]["inc"] = f"{self.source.inc:x}"
        document["source"]["log"] = f"{self.source.log:x}"
        return document


def compare(
    path: Path, send: Send, *, dry_run: bool, shown_max: int, report_progress: ReportProgress
) -> Comparison:
    """Compare a file with a running agent, which takes the greater cells unless `dry_run`.

    Raises:
        StoreError: the file can't be used.
        CommandError: the agent can't be reached, or refused. What was sent before stays.
    """
    with opened(path) as (source, snapshot):
        comparison = Comparison(source)
        cells = _rows(snapshot, comparison)
        while rows := list(islice(cells, IMPORT_ROWS_MAX)):
            body = {
                "ring": source.ring,
                "agent": source.agent,
                "incarnation": f"{source.inc:x}",
                "dry_run": dry_run,
                "rows": [_encoded(row) for row in rows],
            }
            answer = send(body)
            comparison.changed += answer["changed"]
            for cell in answer["greater"]:
                _note(comparison, rows[cell["row"]], cell["here"], shown_max)
            comparison.compared += len(rows)
            report_progress(comparison.compared, source.cells)
    return comparison


def _encoded(row: Row) -> list[str | int]:
    """A cell as JSON."""
    space, member, slot, body = (
        b64encode(part).decode() for part in (row.space, row.member, row.slot, row.body)
    )
    return [space, member, slot, row.major, row.minor, body]


def _rows(snapshot: Tables, comparison: Comparison) -> Iterator[Row]:
    """Read all cells except those about the ring's agents."""
    for space in snapshot.spaces():
        member = slot = b""
        while space != RING_SPACE:
            cells = snapshot.cells_after(space, member, slot, IMPORT_ROWS_MAX)
            for row, mark in cells:
                if fingerprint(row) == mark:
                    yield row
                else:
                    comparison.damaged += 1
            if len(cells) < IMPORT_ROWS_MAX:
                break
            member, slot = cells[-1][0].member, cells[-1][0].slot


def _note(comparison: Comparison, row: Row, here: list[int] | None, shown_max: int) -> None:
    space = decode_space(row.space)
    board = space.board if space else row.space.hex()
    kind = row.slot[0]
    there, known, difference = row.major, None if here is None else here[0], None
    if kind in COUNTER_KINDS:
        difference = there - (known or 0)
        signed = difference if kind == Kind.UP else -difference
        comparison.added[board] = comparison.added.get(board, 0) + signed
    elif kind == Kind.LATEST:
        there, known = row.minor, None if here is None else here[1]
    comparison.greater += 1
    comparison.boards[board] = comparison.boards.get(board, 0) + 1
    if len(comparison.differences) < shown_max:
        comparison.differences.append(
            Difference(
                board=board,
                window=space.window if space else "",
                member=row.member.decode(errors="backslashreplace"),
                cell=_cell_name(row.slot),
                there=there,
                here=known,
                difference=difference,
            )
        )


def _cell_name(slot: bytes) -> str:
    """A slot as text: its kind, and the incarnation or name that it belongs to."""
    try:
        kind = Kind(slot[0])
    except ValueError:
        return slot.hex()
    if len(slot) >= 9 and kind in (*COUNTER_KINDS, Kind.HLL, Kind.SKETCH, Kind.TOP):
        return f"{kind.name.lower()} of {int.from_bytes(slot[1:9]):x}"
    rest = slot[1:].decode(errors="backslashreplace")
    return f"{kind.name.lower()} {rest}".strip()
