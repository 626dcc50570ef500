"""Chaos excuses only what was really lost with a disk."""

from types import SimpleNamespace

import pytest

from agent.boards.finals.protocol import (
    Certificate,
    FrozenCopy,
    frozen_body,
    said_key,
    versioned_key,
)
from agent.crdt.slot import Kind
from agent.crdt.space import Space, encode_space
from tests.chaos import disks
from tests.chaos.disks import FINAL_ROWS, boards_losing_lists, majors_of
from tests.unit.core_agents import DAILY, TODAY, three

BOARD = "b"


def test_only_the_last_copy_of_a_certified_list_counts_as_lost():
    space, hash_ = encode_space(Space(BOARD, 0, bytes(8), "season:round:1")), b"h" * 32
    key = versioned_key(Kind.CERTIFICATE, space, 0, "eu")
    certificate = {(0, *key): (1, 0, Certificate(0, hash_, 2, ("eu", "us")).packed())}
    copy = {(0, b"", b"", FINAL_ROWS + hash_): (0, 0, b"")}
    assert boards_losing_lists(copy, [certificate, {}]) == {BOARD}
    assert boards_losing_lists(copy | certificate, [{}, copy]) == set()
    assert boards_losing_lists(copy, [{}]) == set()


@pytest.mark.parametrize("kind", [Kind.CERTIFICATE, Kind.SHARDED_CERTIFICATE])
def test_a_copied_disk_has_only_the_lists_that_its_marks_name(kind, tmp_path, monkeypatch):
    space = encode_space(Space(BOARD, 0, bytes(8), "season:round:1"))
    hashes = certified, frozen, later = b"c" * 32, b"f" * 32, b"l" * 32
    marks = {
        versioned_key(kind, space, 0, "eu"): Certificate(0, certified, 2, ("eu",)).packed(),
        said_key(Kind.FROZEN, space, "eu"): frozen_body(bytes(32), FrozenCopy(frozen)),
    }
    cells = {(0, *key): (1, 0, body) for key, body in marks.items()}
    cells |= {(0, b"", b"", FINAL_ROWS + each): (0, 0, b"") for each in hashes}
    monkeypatch.setattr(disks, "cells_in", lambda *_: cells)
    agent = SimpleNamespace(data_dir=tmp_path, databases=[tmp_path / "tallyring.db"])
    assert disks.cells_of(agent) == cells
    kept = disks.copied_cells(agent, tmp_path / "copy")
    assert cells.keys() - kept.keys() == {(0, b"", b"", FINAL_ROWS + later)}


def test_a_later_window_does_not_lower_a_slot():
    agent, _ = three(DAILY, names="ab")
    counts = {TODAY: 2, "day:2026-12-01": 1}
    cells = {(0, agent.space("b", day), b"ann", b"+1"): (n, 0, b"") for day, n in counts.items()}
    assert majors_of(cells) == {("b", "ann", b"+1"): 2}
