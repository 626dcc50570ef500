"""Computes what a change of a board would do, without storing it."""

from __future__ import annotations

from agent.boards.catalog import Catalog
from agent.boards.definition_changes import check_expected
from agent.crdt import hybrid_clock
from agent.crdt.cell import Row
from agent.replica.board_changes import BoardChange
from agent.replica.state import WorkingSet
from agent.replica.write_batch import WriteBatch
from agent.service.services import Services


def preview(services: Services, change: BoardChange) -> tuple[Catalog, bool]:
    """Return the catalog as it would be after a change, and whether it differs."""
    state, now_ms = services.queue.state, services.board_now_ms()
    check_expected(state.catalog, change.board, change.expected)
    batch = WriteBatch(state, WorkingSet({}, {}), now_ms, state.seq + 1, (), 0)
    cells = change.cells(batch, hybrid_clock.tick(state.hlc, now_ms))
    rows = [Row(*key, *value, state.inc, batch.own_seq) for key, value in cells]
    return state.catalog.with_rows(rows), bool(cells)
