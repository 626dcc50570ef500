"""Computes what a change of a board would do, without storing it."""

from __future__ import annotations

import msgspec

from agent.boards.catalog import Catalog
from agent.boards.definition_changes import check_expected
from agent.crdt import hybrid_clock
from agent.crdt.cell import Row
from agent.replica.board_changes import Define, Reset
from agent.replica.state import WorkingSet
from agent.replica.write_batch import WriteBatch
from agent.service.boards.descriptions import FieldChange, FullDefinition
from agent.service.services import Services


def preview(services: Services, change: Define | Reset) -> tuple[Catalog, bool]:
    """Return the catalog as it would be after a change, and whether it differs."""
    state, now_ms = services.queue.state, services.board_now_ms()
    check_expected(state.catalog, change.board, change.expected)
    batch = WriteBatch(state, WorkingSet({}, {}), now_ms, state.seq + 1, (), 0)
    cells = change.cells(batch, hybrid_clock.tick(state.hlc, now_ms))
    rows = [Row(*key, *value, state.inc, batch.own_seq) for key, value in cells]
    return state.catalog.with_rows(rows), bool(cells)


def field_changes(before: FullDefinition, after: FullDefinition) -> list[FieldChange]:
    """List the fields in which two definitions differ."""
    old, new = msgspec.to_builtins(before), msgspec.to_builtins(after)
    return [
        FieldChange(field, old.get(field), value)
        for field, value in (dict.fromkeys(old) | new).items()
        if old.get(field) != value
    ]
