"""The stored log against a plain dictionary: compaction, corruption, erasure and migration."""

import shutil
import sqlite3
import tarfile
from contextlib import closing
from random import Random

import pytest

from agent.errors import DamagedCell
from agent.replica.received import SumsFix
from agent.store import log_blocks
from agent.store.backup import opened, write_backup
from agent.store.identity import Identity
from agent.store.own_log import changes_in
from agent.store.schema import open_reader
from agent.store.sqlite import SqliteStore
from tests.integration.fixtures.file_damage import bytes_of, edit
from tests.integration.fixtures.store_rig import SPACE, cell, log_of
from tests.integration.store.test_runs import RELEASES, after_each_crash

OTHER_SPACE = SPACE + b"2"
BLOCK_LSNS = 16
NAME = "erased-player"


class Model:
    """A store, and the lsn and row that each of its cells should have."""

    def __init__(self, bench):
        self.bench, self.cells, self.value = bench, {}, 0

    def put(self, *members, space=SPACE):
        self.value += 1
        rows = [cell(member, self.value, space=space) for member in members]
        for lsn, row in enumerate(rows, self.bench.committer.state.lsn + 1):
            self.cells[row.key] = lsn, row
        self.bench.put(*rows)
        self.bench.store.flush()

    def delete(self, key):
        self.bench.put(dropped=[self.cells.pop(key)[1]])
        self.bench.store.flush()

    def drop(self, space):
        self.cells = {key: entry for key, entry in self.cells.items() if key[0] != space}
        self.bench.store.drop_spaces([space])
        self.bench.store.flush()
        while self.bench.store.sweep():
            pass

    def check(self, after=0, limit=7):
        """Read the log in pages, in each of the three ways."""
        snapshot = self.bench.snapshot()
        expected = sorted(entry for entry in self.cells.values() if entry[0] > after)
        for read in (snapshot.log_after, snapshot.changes_after):
            entries, lsn = [], after
            while page := [*read(lsn, limit)]:
                assert len(page) <= limit
                entries += [entry[:2] for entry in page if entry[1] is not None]
                lsn = page[-1][0]
            assert entries == expected
        rows, lsn, upto = [], after, snapshot.newest_lsn - 3
        while lsn < upto:
            lsn, page = changes_in(snapshot, [OTHER_SPACE], lsn, upto, limit)
            assert len(page) <= limit
            rows += page
        assert rows == [row for lsn, row in expected if lsn <= upto and row.space == OTHER_SPACE]
        self.bench.close_readers()

    def query(self, statement):
        with closing(open_reader(self.bench.path)) as db:
            return db.execute(statement).fetchone()[0]

    @property
    def stored_entries(self):
        return self.query("SELECT total(size) FROM log_blocks")


@pytest.fixture
def model(on_disk, monkeypatch):
    monkeypatch.setattr(log_blocks, "BLOCK_LSNS", BLOCK_LSNS)
    monkeypatch.setattr("agent.store.stored_log.LOOKED_UP_AT_ONCE", 5)
    monkeypatch.setattr("agent.store.own_log.SCANNED_STORED_MAX", 20)
    monkeypatch.setattr("agent.store.runs._SWEPT_CELLS", 3)
    return Model(on_disk)


def write_history(model):
    """Leave NAME in three blocks, of which none is due for compaction."""
    for number in range(3):
        model.put(NAME, *(f"m{number}-{n}" for n in range(BLOCK_LSNS)), space=OTHER_SPACE)
    assert model.query("SELECT count(*) FROM log_stale") == 2


def has_name(db):
    return any(NAME.encode() in row[0] for row in db.execute("SELECT entries FROM log_blocks"))


@pytest.mark.parametrize("seed", range(4))
def test_random_histories_match_a_dictionary_and_stay_compact(model, seed):
    random = Random(seed)
    for _ in range(80):
        members = random.sample([f"m{n}" for n in range(60)], random.randint(1, 25))
        model.put(*members, space=random.choice([SPACE, OTHER_SPACE]))
        match random.randrange(12):
            case 0:
                model.drop(random.choice([SPACE, OTHER_SPACE]))
            case 1 | 2 | 3:
                model.delete(random.choice([*model.cells]))
            case 4:
                model.bench.store.vacuum()
                assert model.stored_entries == len(model.cells)
        model.check(random.randrange(model.bench.committer.state.lsn), random.randint(1, 40))
        assert model.stored_entries <= 2 * len(model.cells)
    model.check()


CORRUPTIONS = {
    "a byte of a block": "UPDATE log_blocks SET entries = replace(entries, x'6d31', x'6d39')",
    "the type of a block": "UPDATE log_blocks SET entries = 7",
    "the size of a block": "UPDATE log_blocks SET size = 'x'",
    "the place of a block": "UPDATE log_blocks SET entries = (SELECT min(entries) FROM log_blocks)",
    "a bitmap": "UPDATE log_stale SET bitmap = x'00000000ffff'",
    "a missing bitmap": "DELETE FROM log_stale",
    "the type of an lsn": f"UPDATE cells SET lsn = 'x' WHERE member = x'{NAME.encode().hex()}'",
    "a high lsn": f"UPDATE cells SET lsn = 1 << 40 WHERE member = x'{NAME.encode().hex()}'",
}


@pytest.mark.parametrize("corruption", CORRUPTIONS)
def test_corruption_loses_no_entry_and_keeps_no_erased_name(model, corruption):
    write_history(model)
    assert edit(model.bench.path, CORRUPTIONS[corruption])
    model.check()
    model.put("m1-1", "m2-15", "new", space=OTHER_SPACE)
    model.delete((OTHER_SPACE, NAME.encode(), b"M"))
    model.check()
    assert model.bench.store.vacuum()
    model.check()
    assert model.stored_entries == len(model.cells)
    assert NAME.encode() not in bytes_of([model.bench.path])


@pytest.mark.parametrize("change", ["member = x'6e'", "slot = x'4e'", "space = space - 1"])
def test_a_cell_with_a_corrupt_key_is_reported_instead_of_skipped(model, change):
    model.put("first")
    write_history(model)
    assert edit(model.bench.path, f"UPDATE cells SET {change} WHERE member = ?", b"m1-1") == 1
    with pytest.raises(DamagedCell) as raised:
        [*model.bench.snapshot().log_after(0, 10**6)]
    model.bench.close_readers()
    model.bench.store.repair([], SumsFix(dropped=(raised.value.key,)))
    del model.cells[OTHER_SPACE, b"m1-1", b"M"]
    model.check()


@pytest.mark.parametrize("column", ["inc", "seq"])
def test_cell_with_a_corrupt_stamp_is_reported_instead_of_sent(model, column):
    write_history(model)
    assert edit(model.bench.path, f"UPDATE cells SET {column} = 'x' WHERE member = ?", b"m1-1") == 1
    with pytest.raises(DamagedCell) as raised:
        [*model.bench.snapshot().log_after(0, 10**6)]
    assert raised.value.key == (OTHER_SPACE, b"m1-1", b"M")


def test_a_deleted_name_is_in_no_backup_and_leaves_the_file_with_a_vacuum(model, tmp_path):
    write_history(model)
    model.delete((OTHER_SPACE, NAME.encode(), b"M"))
    with closing(open_reader(model.bench.path)) as db:
        assert has_name(db)
    write_backup(model.bench.path, tmp_path / "backup", 0)
    with opened(tmp_path / "backup") as (_, tables):
        assert not has_name(tables.connection)
    assert model.bench.store.vacuum()
    assert NAME.encode() not in bytes_of([model.bench.path])
    model.check()


def test_repairs_move_cells_to_the_end_of_the_log(model):
    write_history(model)
    repaired, lost = (OTHER_SPACE, b"m0-1", b"M"), (OTHER_SPACE, b"m0-2", b"M")
    edit(model.bench.path, "UPDATE cells SET major = 99 WHERE member IN (?, ?)", b"m0-1", b"m0-2")
    row = model.cells[repaired][1]
    assert model.bench.store.repair([row], SumsFix(dropped=(lost,))) == 1
    model.cells[repaired] = model.bench.store.state().lsn, row
    del model.cells[lost]
    model.check()
    assert len([*model.bench.snapshot().log_after(0, 10**6)]) == len(model.cells)


def test_the_format_is_frozen(on_disk):
    on_disk.put(cell("a", 1), cell("b", 1), cell("c", 1))
    on_disk.store.flush()
    on_disk.put(dropped=[cell("b", 1)])
    on_disk.store.flush()
    with closing(open_reader(on_disk.path)) as db:
        block = db.execute("SELECT number, size, hex(entries) FROM log_blocks").fetchall()
        bitmap = db.execute("SELECT number, hex(bitmap) FROM log_stale").fetchall()
    assert block == [(0, 3, "F4BB088E93940101C40161C4014D940201C40162C4014D940301C40163C4014D")]
    assert bitmap == [(0, "0D572E5104" + "00" * 127)]


@pytest.mark.parametrize("release", ["14b558d", "a3704085"])
def test_the_index_of_a_release_becomes_blocks_after_a_crash_at_any_step(release, tmp_path):
    with tarfile.open(RELEASES / release / "stopped.tar.xz") as archive:
        archive.extractall(tmp_path / "all", filter="data")
    path = tmp_path / "tallyring.db"
    shutil.copy(next((tmp_path / "all").rglob("tallyring.db")), path)
    shutil.rmtree(tmp_path / "all")
    with closing(sqlite3.connect(path)) as db:
        identity = Identity(*db.execute("SELECT ring, agent, region, 1, 1 FROM state").fetchone())
        indexed = db.execute(
            "SELECT lsn, s.space, member, slot, major FROM cells AS c INDEXED BY log"
            " JOIN spaces AS s ON s.id = c.space ORDER BY lsn"
        ).fetchall()
    assert indexed
    for _, snapshot in after_each_crash(
        path, identity, lambda: SqliteStore(path, identity).close()
    ):
        assert [(lsn, *row[:4]) for lsn, row in log_of(snapshot)] == indexed
        names = {name for (name,) in snapshot.connection.execute("SELECT name FROM sqlite_master")}
        assert "log" not in names
