"""Records in runs, the key index, bulk expiry and their migration, against a plain dictionary."""

import shutil
import sqlite3
import tarfile
from contextlib import closing
from functools import reduce
from operator import xor
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs

from agent.boards.rules.counting import ReadSet
from agent.crdt.cell import Row
from agent.crdt.fingerprint import fingerprint
from agent.crdt.slot import Kind, slot_of_key, slot_of_replica
from agent.crdt.total import total_of
from agent.errors import DamagedCell, StoreError
from agent.repair.recount import Recounting, recount
from agent.replica.collection import DropSpaces
from agent.replica.exchange import Cursor
from agent.store.backup import opened, write_backup
from agent.store.identity import Identity
from agent.store.schema import open_reader, open_writer
from agent.store.split import keep_shard
from agent.store.sqlite import SqliteStore
from tests.integration.fixtures.file_damage import bytes_of, cells, edit
from tests.integration.fixtures.store_rig import IDENTITY, OTHER, SPACE, log_of
from tests.simulator.file_steps import before_each_step, files_in

RELEASES = Path(__file__).parents[2] / "compatibility" / "releases"
SPACES = [SPACE, SPACE + b"2"]


@pytest.fixture
def bench(on_disk, monkeypatch):
    """A store with tiny runs, slices and pages."""
    for name in (
        "store.cell_writer.OPEN_RUN_RECORDS_MAX",
        "store.tables.MERGED_RUNS_MAX",
        "store.flush.SWEEP_ROWS",
        "store.sqlite.SWEEP_ROWS",
        "store.runs._SUMMED_CELLS",
        "store.memtable.SORTED_MEMBERS",
        "repair.recount.PAGE_CELLS",
    ):
        monkeypatch.setattr(f"agent.{name}", 3)
    on_disk.reopen()
    return on_disk


def record(number, space=SPACE):
    slot = slot_of_key(Kind.RECORD, b"key-%d" % number, OTHER)
    return Row(space, b"player-%d" % (number % 7), slot, 1, 1, b"body", OTHER, 1)


def group_of(row):
    return (row.space, row.member, row.slot[:-8])


def write_runs(bench, space=SPACE):
    bench.store.index_keys([space], [])
    rows = [record(number, space) for number in range(20)]
    for start in range(0, 20, 4):
        bench.put(*rows[start : start + 4], records=4)
        bench.store.flush()
    return rows


def drop(bench, space):
    dropped = bench.store.drop_spaces([space])
    bench.begin_anew()
    return dropped


def count(bench, table):
    return bench.store._db.execute(f"SELECT count(*) FROM {table}").fetchone()[0]


def records_in(keys):
    return sum(key[2][0] == Kind.RECORD for key in keys)


def totals_in(plain, members):
    return {m: total_of((r.slot, r.value) for r in plain.values() if r[:2] == m) for m in members}


def check_loads(source, plain, asked):
    groups = {group_of(row) for row in asked} | {(*asked[0][:2], b"")}
    assert source.load(ReadSet(groups=groups)).groups == {
        g: tuple(sorted(r for r in plain.values() if r[:2] == g[:2] and r.slot.startswith(g[2])))
        for g in groups
    }
    members = {row[:2] for row in asked}
    loaded = source.load(ReadSet({row.key for row in asked}, members))
    assert loaded.cells == {row.key: plain.get(row.key) for row in asked}
    assert loaded.totals == totals_in(plain, members)


def check_snapshot(snapshot, plain):
    rows = sorted(plain.values())
    assert snapshot.spaces() == sorted({row.space for row in rows})
    assert [row for space in SPACES for row in snapshot.rows_in(space)] == rows
    for space in SPACES:
        page = snapshot.stored_after(space, (b"m1", b""), None, 4)
        assert [c.row for c in page] == [r for r in rows if r[0] == space and r[1] >= b"m1"][:4]
    assert sorted(row for _, row in log_of(snapshot)) == rows
    assert sorted(row for _, row, _ in snapshot.changes_after(0, 10**6) if row) == rows
    assert [snapshot.cell(row.key)[0] for row in rows] == rows
    assert snapshot.state.records == records_in(plain)
    assert snapshot.root in (0, reduce(xor, map(fingerprint, rows), 0))
    assert not recount(snapshot)


def random_row(chance, step):
    inc = chance.randint(1, 2)
    slot = slot_of_key(Kind.RECORD, b"%d" % chance.randrange(4), inc)
    slot = chance.choice([slot, slot, slot_of_replica(Kind.UP, inc)])
    return Row(chance.choice(SPACES), b"m%d" % chance.randrange(5), slot, step, 1, b"", inc, step)


@pytest.mark.parametrize("seed", range(6))
def test_random_histories_match_a_dictionary(bench, monkeypatch, seed):
    if seed % 2:  # most keys collide
        for module in ("key_index", "cell_writer", "working_set"):
            monkeypatch.setattr(f"agent.store.{module}.key_hash", lambda _, key: key[-1] % 2)
    chance, plain, snapshots = Random(seed), {}, []
    for step in range(1, 100):
        rows = {row.key: row for row in (random_row(chance, step) for _ in range(4))}
        asked, before = [*rows.values()], records_in(plain)
        gone = [plain.pop(key) for key in [*plain] if key not in rows and chance.random() < 0.02]
        plain.update(rows)
        members = {row[:2] for row in asked + gone if row.slot[0] == Kind.UP}
        totals = totals_in(plain, members)
        bench.put(*asked, dropped=gone, totals=totals, records=records_in(plain) - before)
        match chance.randrange(16):
            case 6 | 7:
                bench.store.index_keys(*[[space] for space in chance.sample(SPACES, 2)])
            case 0:
                space, size = chance.choice(SPACES), len(plain)
                plain = {key: row for key, row in plain.items() if key[0] != space}
                assert drop(bench, space) == size - len(plain)
            case 1 | 2 | 3:
                bench.store.flush()
            case 4 | 5:
                bench.store._seal()
        asked += [random_row(chance, step) for _ in range(10)]
        check_loads(bench.store, plain, asked)
        assert bench.store.cells == len(plain)
        if step % 4 == 0:
            snapshots.append((bench.snapshot(), dict(plain), asked))
    for snapshot, then, asked in snapshots:
        check_snapshot(snapshot, then)
        check_loads(snapshot, then, asked)
    bench.reopen()
    check_snapshot(bench.snapshot(), plain)
    check_loads(bench.store, plain, [*plain.values()])


def test_a_load_finds_the_runs_of_many_spaces_in_few_statements(bench):
    statements = []
    bench.store._reader.set_trace_callback(statements.append)
    bench.store.load(ReadSet(groups={(SPACE + b"%d" % n, b"ann", b"") for n in range(200)}))
    assert len(statements) == 1


def test_a_new_key_is_recognized_without_reading_cells(bench):
    rows = write_runs(bench)
    assert count(bench, "spaces") == 5
    statements = []
    bench.store._reader.set_trace_callback(statements.append)
    for row, reads in ((record(99), 0), (rows[5], 1)):
        bench.store.load(ReadSet(groups={group_of(row)}))
        assert sum("JOIN cells" in statement for statement in statements) == reads


@pytest.mark.parametrize(
    "damage",
    [
        "DELETE FROM run_keys",
        "UPDATE run_keys SET hashes = zeroblob(16)",
        "UPDATE run_keys SET hashes = 7, checksum = 'x'",
        "UPDATE run_keys SET (hashes, checksum) = (SELECT hashes, checksum FROM run_keys)",
        "UPDATE spaces SET records = 0",
    ],
)
def test_a_corrupt_key_index_forgets_no_key(bench, damage):
    rows = write_runs(bench)
    assert edit(bench.path, damage) == 5
    bench.reopen()
    check_loads(bench.store, {row.key: row for row in rows}, rows)


def test_a_corrupt_record_is_not_replicated_and_is_repaired_in_its_run(bench):
    rows = write_runs(bench)
    assert edit(bench.path, "UPDATE cells SET body = 'x' WHERE slot = ?", rows[9].slot) == 1
    with pytest.raises(DamagedCell):
        bench.store.load(ReadSet(groups={group_of(rows[9])}))
    with pytest.raises(DamagedCell):
        log_of(bench.snapshot())
    assert [cell.row.key for cell in recount(bench.snapshot()).damaged] == [rows[9].key]
    assert bench.store.repair([rows[9]]) == 1
    check_snapshot(bench.snapshot(), {row.key: row for row in rows})


def test_a_space_that_is_not_collected_is_not_dropped(bench):
    write_runs(bench)
    assert bench.run(DropSpaces((SPACE,))).records == bench.store.cells == 20


def test_flushes_alone_delete_expired_rows_as_fast_as_they_add_new_ones(bench):
    for bucket in range(4):
        write_runs(bench, b"\xff%d" % bucket)
        assert (count(bench, "cells"), len(bench.store._index)) == (20, 1)
        assert drop(bench, b"\xff%d" % bucket) == 20


def test_dropped_rows_reach_no_backup_and_do_not_survive_a_vacuum(bench, tmp_path):
    write_runs(bench)
    drop(bench, SPACE)
    write_backup(bench.path, tmp_path / "backup", 0)
    with opened(tmp_path / "backup") as (_, tables):
        assert not tables.connection.execute("SELECT 1 FROM cells").fetchall()
    assert count(bench, "cells") == 20
    assert bench.store.vacuum()
    assert b"player-" not in bytes_of(tmp_path.glob(f"{bench.path.name}*"))


def test_a_split_keeps_the_keys_of_its_members(bench):
    rows = write_runs(bench)
    bench.close()
    with closing(open_writer(bench.path)) as db:
        assert 0 < keep_shard(db, Cursor(1, 0), 0, 2) < 20
    bench.open()
    plain = {row.key: row for row in rows if row.key in cells(bench.path)}
    check_snapshot(bench.snapshot(), plain)
    check_loads(bench.store, plain, rows)


def test_a_recount_finishes_and_corrects_while_runs_come_and_go(bench):
    for space in SPACES:
        write_runs(bench, space)
    edit(bench.path, "UPDATE spaces SET print = ~print WHERE id IN (1, 7)")
    counting = Recounting(bench.snapshot())
    for step in range(30):
        counting.step(bench.snapshot())
        bench.put(record(100 + step, SPACES[1]), records=1)
        if step == 3:
            drop(bench, SPACE)
        bench.store.flush()
    assert counting.done
    assert [wrong.run for wrong in counting.result.sums] == [1, 7]
    bench.store.repair([], counting.result.fix())
    assert not recount(bench.snapshot())


def after_each_crash(path, identity, act, *connections):
    """Yields the store and a snapshot after a restart from every step of `act`."""
    images = []

    def note():
        if (files := files_in(path.parent)) not in images:
            images.append(files)

    with before_each_step(note, *connections):
        act()
    note()
    assert len(images) > 2
    for number, files in enumerate(images):
        folder = path.parent / f"crash-{number}"
        folder.mkdir()
        for name, data in files.items():
            (folder / name).write_bytes(data)
        with (
            closing(SqliteStore(folder / path.name, identity)) as store,
            closing(open_reader(store.path)) as reader,
            store.snapshot(reader) as snapshot,
        ):
            assert not store._journal_problem
            yield store, snapshot


def test_a_crash_at_any_step_drops_a_space_wholly_or_not_at_all(bench):
    expired, kept = write_runs(bench), [record(n, SPACES[1]) for n in range(2)]
    bench.put(*kept, records=2)

    def expire():
        drop(bench, SPACE)
        bench.store.flush()
        while bench.store.sweep():
            pass

    was_dropped = []
    for store, snapshot in after_each_crash(bench.path, IDENTITY, expire, bench.store._db):
        was_dropped.append(SPACE not in snapshot.spaces())
        plain = {row.key: row for row in (kept if was_dropped[-1] else kept + expired)}
        check_snapshot(snapshot, plain)
        check_loads(store, plain, kept + expired)
    assert was_dropped == sorted(was_dropped)
    assert {*was_dropped} == {False, True}


@pytest.fixture(params=["89f2fb8", "14b558d"])
def released(request, tmp_path):
    """The database of a released version, and its identity."""
    with tarfile.open(RELEASES / request.param / "stopped.tar.xz") as archive:
        archive.extractall(tmp_path / "all", filter="data")
    path = Path(shutil.copy(next(tmp_path.rglob("tallyring.db")), tmp_path))
    shutil.rmtree(tmp_path / "all")
    with closing(sqlite3.connect(path)) as db:
        return path, Identity(*db.execute("SELECT ring, agent, region, 1, 1 FROM state").fetchone())


def test_a_migration_logs_progress_and_survives_a_crash_at_any_step(released):
    path, identity = released
    before = cells(path)
    assert records_in(before)

    def migrate():
        with capture_logs() as events:
            SqliteStore(path, identity).close()
        percents = [event["percent"] for event in events if event.get("migration") == "runs"]
        assert 0 == percents[0] < percents[1] < percents[-1] == 100

    for store, snapshot in after_each_crash(path, identity, migrate):
        loaded = store.load(ReadSet({*before})).cells
        assert {key: row.value for key, row in loaded.items()} == before
        assert not recount(snapshot)


def test_a_migration_does_not_start_without_disk_space(released, monkeypatch):
    path, identity = released
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=1_000))
    with closing(sqlite3.connect(path)) as db:
        before = [*db.iterdump()]
        with pytest.raises(StoreError, match="disk space"):
            SqliteStore(path, identity)
        assert [*db.iterdump()] == before
