"""The bytes of the journal are frozen: the next version has to read what this one leaves."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest
from msgspec.structs import replace

from agent.crdt.own_counter import IMPLIED, CounterChanges
from agent.replica.exchange import Boot
from agent.store import journal as journal_module
from agent.store.journal import Changes, Journal, Numbers, Segment, opened, segments

GOLDEN = Path(__file__).parents[1] / "golden"
CHANGES = Changes(
    number=7,
    lsn=41,
    numbers=Numbers(5, 6, 9, 43, 2**40, "", True, 1, 12),
    rows=[(b"space", b"ann", b"+\0\0\0\0\0\0\0\5", 30, 1_796_043_600_000, b"", 5, 9)],
    totals=[(b"space", b"ann", (30, 1_796_043_600_000, True, 2)), (b"space", b"bob", None)],
    deleted=[(b"space", b"bob", b"B")],
    late=[b"space"],
    lifted=[(b"eve", "cup")],
    vv={5: 9},
    seen={5: 9},
    fences={8: (2, 77)},
    cursors={4: ("us", 3)},
    forgotten=[2],
)


BY_VERSION = {1: CHANGES, 2: replace(CHANGES, dropped=[b"expired"])}
COUNTERS = {(b"space", b"+\0\0\0\0\0\0\0\5"): {b"cy": (12, 2_000, True, 2, 7, 1_000, IMPLIED)}}
BY_VERSION[3] = replace(BY_VERSION[2], counters=CounterChanges(COUNTERS, 5, 9))


def frozen(version):
    return json.loads((GOLDEN / f"journal-v{version}.json").read_text("utf-8"))["segment"]


def test_golden_bytes(tmp_path: Path) -> None:
    journal = Journal(tmp_path / "t.db", Boot(3, 99))
    journal.begin(7)
    journal.append(BY_VERSION[3])
    assert journal.segment.path.read_bytes().hex() == frozen(3)


@pytest.mark.parametrize("version", BY_VERSION)
def test_golden_bytes_are_read(tmp_path: Path, version: int) -> None:
    file = tmp_path / "t.db-commits-1"
    file.write_bytes(bytes.fromhex(frozen(version)))
    segment = opened(file)
    (changes,) = segment.changes()
    assert (segment.boot, segment.first) == (Boot(3, 99), 7)
    assert changes == BY_VERSION[version]


def test_the_next_segment_is_found_where_one_is_flushed_meanwhile(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    journal = Journal(tmp_path / "t.db", Boot(3, 99))
    journal.begin(7)

    def flushed(path: Path) -> Segment:
        monkeypatch.undo()
        before = journal.segment
        journal.begin(8)
        before.remove()
        return opened(path)

    monkeypatch.setattr(journal_module, "opened", flushed)
    assert [segment.first for segment in segments(tmp_path / "t.db")] == [8]


@pytest.mark.parametrize("rewritten_bytes", [0, 5, 20])
def test_a_reader_ends_at_a_write_that_a_full_disk_undid(tmp_path, rewritten_bytes):
    journal = Journal(tmp_path / "t.db", Boot(3, 99))
    journal.begin(7)
    journal.append(CHANGES)
    durable_bytes = journal.segment.size
    for number in 8, 9:
        journal.append(replace(CHANGES, number=number))
    commits = opened(journal.segment.path).changes()
    assert next(commits) == CHANGES
    os.truncate(journal.segment.path, durable_bytes + rewritten_bytes)
    assert [*commits] == []


def test_short_writes_are_completed(tmp_path, monkeypatch):
    write, pwrite = os.write, os.pwrite
    journal = Journal(tmp_path / "t.db", Boot(3, 99))
    with monkeypatch.context() as disk:
        disk.setattr(os, "write", lambda file, data: write(file, data[:5]))
        disk.setattr(os, "pwrite", lambda file, data, offset: pwrite(file, data[:5], offset))
        journal.begin(7)
        journal.append(BY_VERSION[3])
    assert journal.segment.path.read_bytes().hex() == frozen(3)
