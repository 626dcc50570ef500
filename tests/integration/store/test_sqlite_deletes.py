"""Deleted cells leave no trace in the SQLite file, also after a crash."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing
from itertools import chain
from pathlib import Path
from random import Random
from shutil import copyfile
from threading import Event

import pytest

from agent.boards.rules.counting import ReadSet
from agent.crdt.cell import MemberKey, Row
from agent.crdt.slot import TALLIED_KINDS, Kind, slot_of_name, slot_of_replica
from agent.crdt.space import BANS_SPACE
from agent.crdt.total import Total, total_of
from agent.errors import StoreError
from agent.replica.received import SumsFix
from agent.store import lookup, sqlite
from agent.store.schema import open_reader
from agent.store.snapshot import SqliteSnapshot
from agent.store.sqlite import SqliteStore
from tests.integration.fixtures.file_damage import bytes_of
from tests.integration.fixtures.store_rig import (
    OTHER,
    SPACE,
    FailingOnce,
    SqliteBench,
    cell,
    everything,
    log_of,
)


def some_spaces(bench: SqliteBench) -> tuple[dict[bytes, list[Row]], MemberKey]:
    """Three spaces of cells, by space, and a member with a total in the first."""
    rows = {
        SPACE + name: [
            Row(SPACE + name, b"m", slot_of_replica(Kind.UP, inc), inc, 0, b"", OTHER, 1)
            for inc in (1, 2, 3)
        ]
        for name in (b"a", b"b", b"c")
    }
    member = (SPACE + b"a", b"m")
    bench.put(*chain(*rows.values()), totals={member: Total(6, 0, True, 3)})
    return rows, member


def tables_of(bench: SqliteBench) -> SqliteStore:
    """The store, with everything in its tables."""
    assert isinstance(bench.store, SqliteStore)
    bench.store.flush()
    return bench.store


@pytest.mark.parametrize(
    "word", ["DELETE FROM cells", "DELETE FROM totals", "DELETE FROM spaces", "COMMIT"]
)
def test_a_flush_of_deletions_that_fails_is_repeated(on_disk: SqliteBench, word: str) -> None:
    rows, member = some_spaces(on_disk)
    store = tables_of(on_disk)
    store._tables.db = failing = FailingOnce(store._db, word)  # type: ignore[assignment]
    new = cell("n", 1, space=SPACE + b"new")
    on_disk.put(new, dropped=rows[member[0]], totals={member: None})
    expected = {row.key: row for row in (new, *rows[SPACE + b"b"], *rows[SPACE + b"c"])}
    with pytest.raises(sqlite3.OperationalError):
        store.flush()
    assert failing.failed
    assert {row.key: row for _, row in log_of(on_disk.snapshot())} == expected
    assert on_disk.snapshot().spaces() == sorted({key[0] for key in expected})
    after = everything(on_disk)  # it flushes as well
    assert spaces_in(on_disk.path).keys() == {key[0] for key in expected}
    assert on_disk.store.load(ReadSet(totals={member})).totals[member] is None
    on_disk.reopen()
    assert everything(on_disk) == after
    assert dict(on_disk.store.load(ReadSet({*expected})).cells) == expected
    assert on_disk.store.cells == len(expected)


def test_a_space_written_again_after_a_crash_is_a_new_one(
    on_disk: SqliteBench, tmp_path: Path
) -> None:
    rows, member = some_spaces(on_disk)
    for turn in range(6):
        on_disk.put(dropped=rows[SPACE + b"c"])
        if turn % 3:
            tables_of(on_disk)
        if turn % 2:  # what a crash leaves: the files as they are
            crashed = tmp_path / f"crashed{turn}.db"
            for path in tmp_path.glob(f"{on_disk.path.name}*"):
                copyfile(path, f"{crashed}{path.name.removeprefix(on_disk.path.name)}")
            on_disk.close()
            on_disk.path = crashed
            on_disk.open()
        on_disk.put(*rows[SPACE + b"c"])
        found = {row.key: row for _, row in log_of(on_disk.snapshot())}
        assert found == {row.key: row for row in chain(*rows.values())}
        assert dict(on_disk.store.load(ReadSet({*found})).cells) == found
    assert on_disk.store.load(ReadSet(totals={member})).totals[member] == Total(6, 0, True, 3)


def spaces_in(path: Path) -> dict[bytes, int]:
    """The spaces of a file, with their ids."""
    with closing(open_reader(path)) as reader:
        return dict(reader.execute("SELECT space, id FROM spaces"))


@pytest.mark.parametrize("told", [True, False])
def test_nothing_of_a_dropped_space_is_left_in_the_tables(
    on_disk: SqliteBench, *, told: bool
) -> None:
    rows, member = some_spaces(on_disk)
    on_disk.put(dropped=rows[member[0]], totals={member: None} if told else {})
    tables_of(on_disk)
    with closing(open_reader(on_disk.path)) as reader:
        assert reader.execute("SELECT count(*) FROM totals").fetchone() == (0,)
        counted = reader.execute("SELECT (SELECT count(*) FROM cells), cells FROM state")
        assert counted.fetchone() == (6, 6)


def test_only_the_spaces_of_a_part_of_the_log_are_read(on_disk: SqliteBench) -> None:
    on_disk.put(*[cell("m", 1, space=SPACE + b"%d" % number) for number in range(50)])
    tables_of(on_disk)
    snapshot = on_disk.snapshot()
    assert isinstance(snapshot, SqliteSnapshot)
    asked: list[str] = []
    snapshot._db.set_trace_callback(asked.append)
    assert len(list(snapshot.changes_after(0, 3))) == 3
    assert len(list(snapshot.log_after(47, 30))) == 3
    assert sum("FROM spaces" in statement for statement in asked) == 3 + 3
    snapshot._db.set_trace_callback(None)


def test_groups_are_sought_and_not_scanned(on_disk: SqliteBench) -> None:
    assert isinstance(on_disk.store, SqliteStore)
    for keys, statement in lookup.GROUPS.items():
        plan = on_disk.store._db.execute(
            f"EXPLAIN QUERY PLAN {statement}", [1, b"m", b"F", b"G"] * keys
        )
        seek = " t USING PRIMARY KEY (space=? AND member=? AND slot>? AND slot<?)"
        assert any(step[3].startswith("SEARCH") and step[3].endswith(seek) for step in plan)


@pytest.mark.parametrize("flushes", [False, True])
def test_changes_carry_the_total_of_every_counted_kind_on_boards(
    on_disk: SqliteBench, *, flushes: bool
) -> None:
    tallied_slots = [bytes([kind]) + b"12345678xx" for kind in sorted(TALLIED_KINDS)]
    rows = [Row(SPACE, b"m", slot, 1, 1, b"", OTHER, 1) for slot in tallied_slots]
    rows += [cell("m", 1), cell("m", 1, b"S123")]
    own = (b"Cx", slot_of_replica(Kind.UP, 1))
    rows += [Row(BANS_SPACE, b"m", slot, 1, 1, b"", OTHER, 1) for slot in own]
    alone = Row(SPACE, b"alone", slot_of_replica(Kind.DOWN, 3), 4, 5, b"", OTHER, 1)
    total = Total(7, 8, True, 9)
    totals = {(SPACE, b"m"): total, alone[:2]: Total(-4, 5, False, 1)}
    on_disk.put(*rows, alone, totals=totals)
    if flushes:
        tables_of(on_disk)
    snapshot = on_disk.snapshot()
    assert isinstance(snapshot, SqliteSnapshot)
    told = {row.key: of for _, row, of in snapshot.changes_after(0, 100) if row is not None}
    expected = {row.key: total if row in rows[:-4] else None for row in rows}
    assert told == expected | {alone.key: Total(-4, 5, False, 1)}


def test_a_mended_cell_of_any_counted_kind_adds_its_total_up_anew(on_disk: SqliteBench) -> None:
    def of(name: str) -> Row:
        return Row(SPACE, b"m", slot_of_name(Kind.FLAG, name), 1, 0, b"", OTHER, 1)

    rows = [of("a"), of("b"), of("c")]
    on_disk.put(*rows, totals={(SPACE, b"m"): Total(2, 0, False, 6)})  # wrong, say
    store = tables_of(on_disk)
    store._db.execute("UPDATE cells SET major = 2 WHERE slot = ?", (rows[0].slot,))
    assert store.repair(rows[:1]) == 1
    total = total_of((row.slot, row.value) for row in rows)
    assert total is not None
    assert total.score == 3
    assert store.load(ReadSet(totals={(SPACE, b"m")})).totals == {(SPACE, b"m"): total}
    # Recounted and told again, through one of its cells.
    store._db.execute("UPDATE totals SET score = 9")
    lsn = store.state().lsn
    store.repair([], SumsFix(members=((SPACE, b"m"),), records=5))
    assert store.load(ReadSet(totals={(SPACE, b"m")})).totals == {(SPACE, b"m"): total}
    assert [row.member for _, row in log_of(on_disk.snapshot(), lsn)] == [b"m"]
    assert store.state().records == 5


def test_a_damaged_cell_that_was_dropped_meanwhile_stays_dropped(on_disk: SqliteBench) -> None:
    rows, _ = some_spaces(on_disk)
    first, second = rows[SPACE + b"a"], rows[SPACE + b"b"]
    on_disk.put(dropped=[first[0], *second])
    before = everything(on_disk)
    assert on_disk.store.repair([first[0], second[0]]) == 0
    assert everything(on_disk) == before


def with_traces(bench: SqliteBench) -> list[bytes]:
    """Names that were deleted and can still be read, as SQLite moved their cells within pages."""
    for seed in range(40):  # about one in three of these leaves one
        random = Random(seed)
        names = [
            b"player-%012x" % random.getrandbits(48) + b"y" * random.randrange(20)
            for _ in range(1_000)
        ]
        rows = {}
        for start in range(0, len(names), 20):
            members = [*names[start : start + 20], *random.choices(names[: start + 20], k=20)]
            for name in members:
                body = random.randbytes(random.choice([0, 0, 0, 20, 200]))
                space = SPACE + b"%d" % random.randrange(8)
                slot = slot_of_replica(Kind.UP, 1)
                rows[space, name] = Row(space, name, slot, 1, start, body, OTHER, start)
            bench.put(*(row for row in rows.values() if row.minor == start))
            tables_of(bench)
        erased = {*names[:100]}
        bench.put(dropped=[row for row in rows.values() if row.member in erased])
        assert isinstance(bench.store, SqliteStore)
        tables_of(bench)._db.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        if readable(bench, erased):
            return [*erased]
    raise AssertionError("SQLite leaves none any more: then a checkpoint would do")


def readable(bench: SqliteBench, names: Iterable[bytes]) -> int:
    """How many names can be read in the files of a store."""
    found = bytes_of(bench.path.parent.glob(f"{bench.path.name}*"))
    return sum(name in found for name in names)


def test_a_vacuum_leaves_no_byte_of_what_was_deleted(on_disk: SqliteBench) -> None:
    names = with_traces(on_disk)
    store = tables_of(on_disk)
    before = everything(on_disk)
    with closing(open_reader(on_disk.path)) as reader:
        reader.execute("BEGIN")
        cells = reader.execute("SELECT count(*) FROM cells").fetchone()
        store._db.execute("PRAGMA busy_timeout = 1")
        assert not store.vacuum(), "a reader may still need older pages"
        assert reader.execute("SELECT count(*) FROM cells").fetchone() == cells
    on_disk.close_readers()
    assert store.vacuum()
    assert not readable(on_disk, names)
    assert store._db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
    assert everything(on_disk) == before


def test_change_of_derived_tables_waits_only_for_a_short_vacuum(on_disk, monkeypatch):
    store, began, may_end = tables_of(on_disk), Event(), Event()
    monkeypatch.setattr("agent.store.rewrite.sweep", lambda _db: (began.set(), may_end.wait(60)))
    with ThreadPoolExecutor() as threads:
        vacuum = threads.submit(store.vacuum)
        try:
            assert began.wait(60)
            monkeypatch.setattr(sqlite, "VACUUM_WAIT_S", 0)
            with pytest.raises(StoreError, match="VACUUM"):
                store.change_derived(lambda _db: "changed")
            monkeypatch.setattr(sqlite, "VACUUM_WAIT_S", 60)
            change = threads.submit(store.change_derived, lambda _db: "changed")
            assert not wait([change], 0.1).done
        finally:
            may_end.set()
        assert (vacuum.result(), change.result()) == (True, "changed")


def test_an_erased_name_leaves_the_files(on_disk: SqliteBench) -> None:
    name = b"somebody who was here"
    for turn in range(40):
        members = ["a", "b", name.decode()] if turn % 3 else ["a", "b"]
        on_disk.put(*[cell(member, turn, seq=turn) for member in members])
        if turn == 20:
            tables_of(on_disk)
    mine = [row for _, row in log_of(on_disk.snapshot()) if row.member == name]
    assert len(mine) == 1
    on_disk.put(cell("a", 100, seq=100), dropped=mine)
    tables_of(on_disk)
    files = [on_disk.path, *on_disk.path.parent.glob(f"{on_disk.path.name}-commits-*")]
    assert len(files) == 2
    on_disk.close()
    assert all(name not in path.read_bytes() for path in files if path.exists())
    on_disk.open()
