"""The SQLite store survives failures at any statement, and refuses foreign files."""

from __future__ import annotations

import errno
import os
import sqlite3
from contextlib import closing
from pathlib import Path
from random import Random
from typing import NoReturn

import pytest
import sqlite_utils

from agent.boards.definition import COUNTERS, Definition
from agent.boards.rules.counting import BoardEntries, ReadSet
from agent.crdt.fingerprint import fingerprint, is_intact
from agent.entry import Entry
from agent.errors import DamagedCell, StoreError, Unavailable
from agent.replica.board_changes import Define
from agent.replica.entries import Write
from agent.replica.exchange import Boot, Chunk, Reading
from agent.replica.operation import Merged, Operation, Written
from agent.replica.received import Merge, RepairCorrupt
from agent.replica.ring_changes import Fence
from agent.store import schema
from agent.store.async_store import AsyncStore
from agent.store.committer import Committer
from agent.store.identity import Identity
from agent.store.snapshot import SqliteSnapshot
from agent.store.sqlite import SqliteStore
from tests.integration.fixtures.store_rig import (
    IDENTITY,
    NOW_MS,
    OTHER,
    SPACE,
    FailingOnce,
    SqliteBench,
    cell,
    everything,
    fill,
    log_of,
)

STATEMENTS = [
    "BEGIN IMMEDIATE",
    "INTO spaces",
    "INTO cells",
    "INTO totals",
    "INTO vv",
    "INTO cursors",
    "INTO seen",
    "INTO fences",
    "UPDATE spaces",
    "UPDATE state",
    "COMMIT",
]


def store_of(bench: SqliteBench) -> SqliteStore:
    assert isinstance(bench.store, SqliteStore)
    return bench.store


@pytest.mark.parametrize("word", STATEMENTS)
def test_a_flush_that_fails_at_any_statement_changes_nothing_and_is_repeated(
    on_disk: SqliteBench, word: str
) -> None:
    fill(on_disk)
    cells = on_disk.store.cells
    store = store_of(on_disk)
    store.flush()
    rows = (cell("n", 3, space=b"\xffnew"), cell("u", 2, b"~unknown", 2))
    operations: list[Operation] = [
        Write((BoardEntries(COUNTERS, [Entry("m", add=1)], [0]),)),
        Merge("us", Chunk(60, 12, 20, False, rows), None),
        Fence(77, Boot(3, 4)),
    ]
    assert on_disk.committer.run(operations, NOW_MS).rows == 3
    state, log = on_disk.committer.state, log_of(on_disk.snapshot())
    tables = log_of(on_disk.snapshot().tables())
    failing = FailingOnce(store._db, word)
    store._tables.db = failing  # type: ignore[assignment]
    with pytest.raises(sqlite3.OperationalError):
        store.flush()
    assert failing.failed
    assert log_of(on_disk.snapshot().tables()) == tables
    assert log_of(on_disk.snapshot()) == log
    after = everything(on_disk)  # it flushes as well
    assert log_of(on_disk.snapshot().tables()) == log
    assert on_disk.committer.state is state
    on_disk.reopen()
    assert everything(on_disk) == after
    assert on_disk.store.cells == cells + 1


def failing_disk(monkeypatch: pytest.MonkeyPatch, times: int) -> None:
    """Let the next syncs of a journal fail."""
    errors = [OSError(errno.ENOSPC, "No space left on device")] * times
    sync = os.fdatasync

    def fdatasync(file: int) -> None:
        if errors:
            raise errors.pop()
        sync(file)

    monkeypatch.setattr(os, "fdatasync", fdatasync)


def test_a_write_that_the_disk_has_no_room_for_is_refused_and_leaves_nothing(
    on_disk: SqliteBench, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(on_disk)
    before = everything(on_disk)
    on_disk.add("m", 1)
    failing_disk(monkeypatch, 1)
    add = Write((BoardEntries(COUNTERS, [Entry("m", add=100)], [0]),))
    (answer,) = on_disk.committer.run([add], NOW_MS).answers
    assert isinstance(answer, Unavailable)
    assert "No space left" in answer.text
    on_disk.add("m", 2)
    after = everything(on_disk)
    assert after != before
    on_disk.reopen()
    assert everything(on_disk) == after


def test_where_it_is_unknown_whether_a_write_was_stored_the_agent_ends(
    on_disk: SqliteBench, monkeypatch: pytest.MonkeyPatch
) -> None:
    failing_disk(monkeypatch, 2)  # nor can it be taken back
    with pytest.raises(StoreError, match="check the disk"):
        on_disk.add("m", 1)


@pytest.mark.parametrize("flushes", [0, 0.02, 1])
def test_no_reader_ever_misses_a_cell(on_disk: SqliteBench, flushes: float) -> None:
    chance = Random(3)
    newest: dict[bytes, int] = {}
    readers: dict[int, tuple[int, dict[bytes, int]]] = {}
    for step in range(1, 600):
        member = f"m{chance.randint(0, 40)}"
        on_disk.merge(cell(member, step, seq=step))
        newest[member.encode()] = step
        if chance.random() < flushes:
            store_of(on_disk).flush()
        if step % 100 == 0:  # a reader that has read up to here, and comes back later
            readers[step] = (on_disk.committer.state.lsn, dict(newest))
    for lsn, seen in [(0, {}), *readers.values()]:
        caught_up = dict(seen)
        for _, row in log_of(on_disk.snapshot(), lsn):
            caught_up[row.member] = row.major
        assert caught_up == newest


async def test_readers_see_what_was_committed_before_they_were_asked(
    on_disk: SqliteBench,
) -> None:
    async_store = AsyncStore(store_of(on_disk))
    for step in range(1, 20):
        on_disk.merge(cell("m", step, seq=step))
        assert await async_store.read(lambda snapshot: snapshot.newest_lsn) == step
    rows = await async_store.read(lambda snapshot: snapshot.rows_in(SPACE))
    assert [row.major for row in rows] == [19]
    with pytest.raises(StoreError, match="readonly"):
        await async_store.read(lambda snapshot: snapshot._db.execute("DELETE FROM cells"))
    assert await async_store.read(lambda snapshot: snapshot.newest_lsn) == 19
    async_store.close()


def test_another_agents_file_is_refused_and_left_as_it_was(tmp_path: Path) -> None:
    path = tmp_path / "t.db"
    SqliteStore(path, IDENTITY).close()
    for other in (
        Identity("other", "eu-1", "eu", 7, 7),
        Identity("ring", "eu-2", "eu", 7, 7),
        Identity("ring", "eu-1", "us", 7, 7),
    ):
        with pytest.raises(StoreError, match="belongs to"):
            SqliteStore(path, other)
    again = SqliteStore(path, IDENTITY)
    assert again.begin(9).number == 1, "a refused start is not counted"
    again.close()


def test_a_foreign_file_is_refused(tmp_path: Path) -> None:
    text = tmp_path / "text.db"
    text.write_bytes(b"this is not a database" * 100)
    foreign = tmp_path / "foreign.db"
    db = sqlite3.connect(foreign)
    db.execute("CREATE TABLE t (x)")
    db.close()
    content = foreign.read_bytes()
    for path in (text, foreign, tmp_path / "no" / "folder.db"):
        with pytest.raises(StoreError, match=path.name):
            SqliteStore(path, IDENTITY)
    assert foreign.read_bytes() == content


def test_a_file_of_a_newer_version_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "t.db"
    SqliteStore(path, IDENTITY).close()
    with closing(sqlite3.connect(path)) as db, db:
        db.execute(
            "INSERT INTO _sqlite_migrations (migration_set, name, applied_at)"
            " VALUES ('tallyring', 'from_the_future', '2030')"
        )
    with pytest.raises(StoreError, match="from_the_future"):
        SqliteStore(path, IDENTITY)


def _bring_to(db: sqlite3.Connection, version: int) -> None:
    """Run the first migrations, as the version of that time did."""
    migrations = sqlite_utils.Migrations("tallyring")
    for name in [*schema.VERSIONS][:version]:
        migrations(name=name)(lambda db, name=name: schema.upgrade(db, name))
    migrations.apply(sqlite_utils.Database(db))


@pytest.mark.parametrize("version", [1, 2])
def test_a_file_of_an_older_version_is_brought_up_to_date(tmp_path: Path, version: int) -> None:
    path = tmp_path / "t.db"
    rows = [cell(f"m{i}", i, seq=i) for i in range(1, 297)]
    # Of kinds that these versions stored without knowing them.
    rows += [cell(f"m{i}", i, b"F" + bytes([i % 256]), seq=i) for i in range(297, 300)]
    with closing(sqlite3.connect(path, isolation_level=None)) as db:
        db.execute(f"PRAGMA application_id = {schema.APPLICATION_ID}")
        _bring_to(db, 1)
        db.execute(
            "INSERT INTO state VALUES (1, 'ring', 'eu-1', 'eu', 5, 50, 4, 0, 299, 0, 299, 299)"
        )
        db.execute("INSERT INTO spaces VALUES (1, ?)", (SPACE,))
        db.execute("INSERT INTO cursors VALUES ('us', 60, 7)")
        for lsn, row in enumerate(rows, 1):
            db.execute("INSERT INTO cells VALUES (1, ?, ?, ?, ?, ?, ?, ?, ?)", (*row[1:], lsn))
            db.execute("INSERT INTO log VALUES (?, 1, ?, ?)", (lsn, row.member, row.slot))
        _bring_to(db, version)
    store = SqliteStore(path, IDENTITY)
    loaded = store.load(ReadSet({row.key for row in rows}))  # each fits its fingerprint
    state = store.state()
    with closing(schema.open_reader(path)) as reader:
        root = SqliteSnapshot(reader).root
    store.close()
    assert {*loaded.cells.values()} == {*rows}
    assert state.cursors == {60: Reading("us", 7)}
    assert (state.seen, state.caught_up, state.records) == ({OTHER: 299}, True, 3)
    for row in rows:
        root ^= fingerprint(row)
    assert root == 0


@pytest.mark.parametrize("value", [9, b"9"])
def test_a_value_that_was_changed_by_hand_is_neither_loaded_nor_sent(
    on_disk: SqliteBench, value: object
) -> None:
    on_disk.merge(cell("a", 1), cell("b", 2))
    store_of(on_disk).flush()
    changed = "UPDATE cells SET major = ? WHERE member = ?"
    store_of(on_disk)._db.execute(changed, (value, b"b"))
    assert on_disk.store.load(ReadSet({cell("a", 1).key})).cells
    with pytest.raises(DamagedCell) as loaded:
        on_disk.store.load(ReadSet({cell("b", 1).key}))
    with pytest.raises(DamagedCell) as logged:
        log_of(on_disk.snapshot())
    assert loaded.value.key == logged.value.key == cell("b", 1).key
    # It ends neither the writer nor the other writes, and says so; then it is mended.
    on_disk.committer = Committer(on_disk.store, lambda _, inc: (inc, inc))
    bad = on_disk.committer.run([Merge("us", Chunk(60, 0, 3, False, (cell("b", 3),)), None)], 1)
    assert [type(answer) for answer in bad.answers] == [Unavailable]
    assert bad.damaged == [cell("b", 1).key]
    good = on_disk.committer.run([RepairCorrupt((cell("b", 2),))], 1)
    assert good.answers == [Merged(True, 1)]
    assert [row.major for _, row in log_of(on_disk.snapshot())] == [1, 2]
    root = fingerprint(cell("a", 1)) ^ fingerprint(cell("b", 2))
    assert on_disk.root() == root


def test_a_total_that_is_no_number_refuses_its_member_and_nobody_else(
    on_disk: SqliteBench,
) -> None:
    fill(on_disk)  # m has two slots, and so a total of its own
    store_of(on_disk).flush()
    store_of(on_disk)._db.execute("UPDATE totals SET score = 'many'")
    on_disk.committer = Committer(on_disk.store, lambda _, inc: (inc, inc))
    operations = [Write((BoardEntries(COUNTERS, [Entry(member, add=1)], [0]),)) for member in "mo"]
    for operation, answer in zip(operations, (Unavailable, Written), strict=True):
        commit = on_disk.committer.run([operation], NOW_MS)
        assert [type(each) for each in commit.answers] == [answer]


@pytest.mark.parametrize("damaged", ["x'00'", "'text'", "0.5", "7"])
def test_a_cell_with_a_damaged_fingerprint_is_written_anew(
    on_disk: SqliteBench, damaged: str
) -> None:
    store = store_of(on_disk)
    on_disk.add("ann", 1)
    store.flush()
    on_disk.add("ann", 2)
    with closing(sqlite3.connect(on_disk.path)) as db, db:
        db.execute(f"UPDATE cells SET print = {damaged} WHERE member = CAST('ann' AS BLOB)")
    store.flush()
    (row,) = on_disk.snapshot().tables().rows_of_member(on_disk.space, b"ann", 10)
    assert row.major == 3


@pytest.mark.parametrize("corrupt", ["0", "x''", "7"])
def test_scan_detects_a_corrupt_fingerprint_beside_unflushed_cells(on_disk, corrupt):
    on_disk.add("ann", 1)
    store_of(on_disk).flush()
    on_disk.add("bob", 2)
    with closing(sqlite3.connect(on_disk.path)) as db, db:
        db.execute(f"UPDATE cells SET major = 9, print = {corrupt} WHERE member = ?", (b"ann",))
    cells = on_disk.snapshot().stored_after(on_disk.space, (b"", b""), None, 10)
    assert [(each.row.major, is_intact(each)) for each in cells] == [(9, False), (2, True)]


def test_the_settings_that_durability_stands_on(on_disk: SqliteBench) -> None:
    pragma = {
        name: store_of(on_disk)._db.execute(f"PRAGMA {name}").fetchone()[0]
        for name in ("journal_mode", "synchronous", "application_id")
    }
    assert pragma == {
        "journal_mode": "wal",
        "synchronous": 2,  # FULL
        "application_id": schema.APPLICATION_ID,
    }


@pytest.mark.parametrize(
    "change",
    [
        "UPDATE vv SET seq = 'x'",
        "UPDATE cursors SET lsn = x'00'",
        "UPDATE seen SET seq = 'x'",
        "UPDATE fences SET boot = 1.5",
        "UPDATE state SET seq = 'x'",
        "UPDATE state SET root = 0.5",
        "UPDATE state SET facts = 'x'",
        "UPDATE state SET burnt = x'ff'",
        "UPDATE spaces SET print = 'x' WHERE id = 3",
    ],
)
def test_a_number_that_is_none_any_more_is_damage(tmp_path: Path, change: str) -> None:
    """SQLite keeps any value in any column, so a flipped bit can make a number something else."""
    path = tmp_path / "t.db"
    SqliteStore(path, IDENTITY).close()
    with closing(sqlite3.connect(path)) as file:
        file.execute("INSERT INTO vv VALUES (5, 5)")
        file.execute("INSERT INTO cursors VALUES (5, 'a', 5)")
        file.execute("INSERT INTO seen VALUES (5, 5)")
        file.execute("INSERT INTO fences VALUES (5, 5, 5)")
        file.execute("INSERT OR IGNORE INTO spaces VALUES (3, x'ff', 0, 0, 0)")
        file.commit()
        SqliteStore(path, IDENTITY).close()
        file.execute(change)
        file.commit()
    with pytest.raises(StoreError, match=r"is corrupt .*tallyring restore"):
        SqliteStore(path, IDENTITY)


def test_a_boot_number_stays_a_number_whatever_a_peer_has_heard_of(tmp_path: Path) -> None:
    store = SqliteStore(tmp_path / "t.db", IDENTITY)
    assert store.begin(7, above=2**63 - 1).number == 2**62 + 1
    store.close()
    SqliteStore(tmp_path / "t.db", IDENTITY).close()


def test_a_damaged_board_is_not_taken_for_what_it_was_defined_as(on_disk: SqliteBench) -> None:
    """What a mark or a board says decides what is deleted, and how entries are counted."""
    on_disk.run(Define("whole", Definition(rule="best")), Define("torn", Definition(rule="best")))
    on_disk.store.flush()
    store_of(on_disk)._db.execute("UPDATE cells SET major = 9 WHERE member = ?", (b"torn",))
    on_disk.reopen()
    catalog = on_disk.committer.state.catalog
    assert catalog.find("whole") is not None
    assert catalog.find("torn") is None


def test_a_write_that_comes_while_a_process_ends_is_there_at_the_next_start(
    on_disk: SqliteBench, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = store_of(on_disk)
    on_disk.add("ann", 1)
    flush = store.flush

    def flush_before_a_write() -> None:
        flush()
        monkeypatch.undo()
        on_disk.add("ann", 1)

    monkeypatch.setattr(store, "flush", flush_before_a_write)
    store.end()
    on_disk.reopen()
    owner = (on_disk.space, b"ann")
    assert on_disk.snapshot().totals_of([owner])[owner].score == 2


def test_where_it_is_unknown_what_was_stored_the_tables_stay_behind(
    on_disk: SqliteBench, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = store_of(on_disk)
    on_disk.add("ann", 1)
    before = store.view.number
    with monkeypatch.context() as disk:
        disk.setattr(os, "fdatasync", failing)
        disk.setattr(os, "ftruncate", failing)
        with pytest.raises(StoreError, match="check the disk"):
            on_disk.add("ann", 1)
    store.flush()
    with closing(sqlite3.connect(on_disk.path)) as db:
        assert db.execute("SELECT commits FROM state").fetchone()[0] <= before


def test_a_process_that_finds_no_room_for_its_journal_ends_in_order(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = SqliteStore(tmp_path / "full.db", IDENTITY)
    with monkeypatch.context() as disk:
        disk.setattr(os, "write", failing)
        with pytest.raises(OSError, match="fails"):
            store.begin(7)
    store.close()


def failing(*_: object) -> NoReturn:
    raise OSError(errno.EIO, "fails")
