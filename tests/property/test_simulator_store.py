"""A seed produces the same run on the SQLite store as on the in-memory store."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from unittest import mock

import pytest

from agent.store.journal import Changes, Segment
from tests.simulator import simulate, sqlite_disk

pytestmark = pytest.mark.slow

SEEDS = (2, 3, 6, 8, 9)  # each has a different theme
STEPS = 50


@pytest.mark.parametrize("seed", SEEDS)
def test_seed_runs_identically_on_both_stores(
    seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sqlite_disk, "IN_MEMORY", tmp_path)
    in_memory, on_disk = (
        simulate(seed, steps=STEPS, store=store, trace=True) for store in ("memory", "sqlite")
    )
    assert on_disk.ok, f"{on_disk.problems}\nrepeat it with: {on_disk.command}"
    assert replace(on_disk, command=in_memory.command) == in_memory
    assert not list(tmp_path.iterdir())


def test_journal_deleted_before_its_flush_is_detected() -> None:
    """Data is lost only if the process dies between the deletion and the flush."""
    changes = Segment.changes

    def removed_early(segment: Segment) -> Iterator[Changes]:
        journaled = [*changes(segment)]
        segment.path.unlink(missing_ok=True)
        return iter(journaled)

    with mock.patch.object(Segment, "changes", removed_early):
        reports = [simulate(seed, steps=STEPS, store="sqlite") for seed in SEEDS[:2]]
    assert not all(report.ok for report in reports)
