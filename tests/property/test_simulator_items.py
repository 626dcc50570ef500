"""Item boards and counter resets stay exact under partitions, erasures and splits."""

from collections import Counter

import pytest

from agent.boards import erasures
from agent.crdt.space import BANS_SPACE, holds_items
from tests.simulator import simulate

pytestmark = pytest.mark.slow

SEEDS = (800, 802, 806)
SITUATIONS = {
    "ban done",
    "cells erased",
    "counter reset beside an increment",
    "counter reset during a split",
    "item of an erased name written",
}


def test_seeds_pass_and_include_every_situation():
    seen = Counter()
    for seed in SEEDS:
        report = simulate(seed, theme="shards")
        assert report.ok, f"{report.problems}\nrepeat it with: {report.command}"
        seen.update(report.faults)
    assert SITUATIONS - seen.keys() == set()


ERASED_BY_MISTAKE = {
    "scores": (lambda row: holds_items(row.space), ", not "),
    "idempotency records": (lambda row: row.slot[:1] == b"F", "on views, not"),
    "bans": (lambda row: row.space == BANS_SPACE, "is shown on views"),
}


@pytest.mark.parametrize("cells", ERASED_BY_MISTAKE)
def test_erasure_of_item_cells_is_detected(monkeypatch, cells):
    (is_erased, problem), is_of_item = ERASED_BY_MISTAKE[cells], erasures.is_of_item
    monkeypatch.setattr(erasures, "is_of_item", lambda row: is_of_item(row) and not is_erased(row))
    assert any(problem in str(simulate(seed, theme="shards").problems) for seed in SEEDS)
