"""Erasures that change a list in place: bytes written, remnants, kills and concurrent readers."""

import random
import signal
import sqlite3
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from threading import Event

import pytest

from agent.store.list_changes import open_unchanging, overwrite
from agent.store.lists import list_file
from agent.store.lists.folder import ListFolder, read_list
from tests.unit.test_list_folder import add, erase, lists, names_in

__all__ = ["lists"]

NAMES = [b"player-%d" % number for number in range(6_000)]
# The kernel kills it at its first write beyond a file offset.
KILLED_WRITER = """
import pathlib, resource, signal, sys
from agent.store.list_changes import overwrite
signal.signal(signal.SIGXFSZ, signal.SIG_DFL)
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
resource.setrlimit(resource.RLIMIT_FSIZE, (int(sys.argv[2]),) * 2)
overwrite(pathlib.Path(sys.argv[1]), {0: bytes(30_000), 5: bytes(30_000)}, {})
"""


def without(*erased):
    return [None if name in erased else name for name in NAMES]


def written_bytes():
    return int(Path("/proc/thread-self/io").read_text().split()[3])


def bodies(path):
    with closing(sqlite3.connect(path)) as db:
        rows = db.execute("SELECT body FROM chunks UNION ALL SELECT body FROM entries")
        return {body for (body,) in rows}


def remnants(path, old):
    """The fragments of replaced bodies that the file has more often than its rows explain."""
    current, content = bodies(path), path.read_bytes()
    live = b"".join(current)
    fragments = (
        body[at : at + 16] for body in old - current for at in range(0, len(body) - 16, 64)
    )
    return [each for each in fragments if content.count(each) > live.count(each)]


def kill_writer(path, limit_bytes):
    command = [sys.executable, "-c", KILLED_WRITER, path, str(limit_bytes)]
    assert subprocess.run(command, check=False).returncode == -signal.SIGXFSZ
    assert Path(f"{path}-journal").exists()


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_erasure_writes_a_twentieth_of_a_large_list(lists, record_property):
    held = add(lists, b"monday", names := [b"player-%d" % number for number in range(100_000)])
    size, written = lists.size_bytes(b"monday"), []
    for name in names[::4_200]:
        before = written_bytes()
        erase(lists, name)
        written.append(written_bytes() - before)
    record_property("figures", (size, sum(written) // len(written), max(written)))
    assert 0 < max(written) <= 0.05 * size
    assert names_in(lists, held).count(None) == len(written)


def test_erasure_leaves_no_old_bytes(lists, monkeypatch):
    def create_insecurely(db, create=list_file._create):
        db.execute("PRAGMA secure_delete = OFF")  # the default depends on the build of SQLite
        create(db)

    monkeypatch.setattr(list_file, "_create", create_insecurely)
    path = lists.path(held := add(lists, b"monday", NAMES))
    inode = path.stat().st_ino
    for name in NAMES[::1_000]:
        old = bodies(path)
        erase(lists, name)
        assert (len(old - bodies(path)), remnants(path, old), path.stat().st_ino) == (2, [], inode)
    assert names_in(lists, held) == without(*NAMES[::1_000])
    assert [*lists.folder.glob("*.list*")] == [path]


def test_rows_that_move_between_pages_leave_no_old_bytes(lists):
    path, rng = lists.path(add(lists, b"monday", [b"ann"])), random.Random(1)
    with closing(sqlite3.connect(path)) as db, db:
        db.executemany("REPLACE INTO chunks VALUES (?, ?)", [(n, b"") for n in range(30)])
    for _ in range(60):
        chunks = {n: rng.randbytes(rng.randrange(50, 900)) for n in rng.sample(range(30), 20)}
        old = bodies(path)
        assert overwrite(path, chunks, {})
        assert (remnants(path, old), bodies(path) >= {*chunks.values()}) == ([], True)


@pytest.mark.parametrize(("limit_bytes", "is_torn"), [(20_000, False), (100_000, True)])
def test_killed_erasure_is_rolled_back_before_a_copy(lists, limit_bytes, is_torn):
    path = lists.path(held := add(lists, b"monday", NAMES))
    intact = bodies(path)
    copy, header = lists.folder / "copy", path.read_bytes()[:100]
    kill_writer(path, limit_bytes)
    assert (path.read_bytes()[:100] != header) == is_torn
    with open_unchanging(path) as file:
        copy.write_bytes(file.read())
    assert (bodies(copy), [*lists.folder.glob("*-journal")]) == (intact, [])
    assert names_in(lists, held) == NAMES


@pytest.mark.parametrize("action", ["erase", "replace", "delete"])
def test_journal_of_a_killed_erasure_does_not_outlive_its_list(lists, action):
    held = add(lists, b"monday", NAMES)
    kill_writer(lists.path(held), 100_000)
    with closing(ListFolder(lists.folder, lambda _: 0)) as restarted:
        if action == "erase":
            erase(restarted, NAMES[0])
            assert names_in(restarted, held) == without(NAMES[0])
        elif action == "replace":
            add(restarted, b"monday", NAMES)
        else:
            restarted.keep_only(b"monday", ())
    assert [*lists.folder.glob("*-journal")] == []


def test_long_read_neither_blocks_an_erasure_nor_sees_it(lists):
    path = lists.path(held := add(lists, b"monday", NAMES))
    with read_list(path) as reader:
        erase(lists, NAMES[0])
        assert [row.member for row in reader.rows()] == NAMES
    assert names_in(lists, held) == without(NAMES[0])


def test_concurrent_reads_with_cached_connections_are_consistent(lists):
    held, done = add(lists, b"monday", NAMES), Event()

    def read():
        with closing(ListFolder(lists.folder, lambda _: 0)) as other:
            while not done.wait(0.001):
                with other.open(held) as reader:
                    assert reader.find(NAMES[999]).rank == 1_000
            return names_in(other, held)

    with ThreadPoolExecutor(1) as thread:
        reading = thread.submit(read)
        try:
            for name in NAMES[:20]:
                erase(lists, name)
        finally:
            done.set()
    assert reading.result() == without(*NAMES[:20])


def test_no_corrupt_page_of_a_large_list_protects_a_name(lists):
    path = lists.path(held := add(lists, b"monday", NAMES[:2_100]))
    intact, chunk = path.read_bytes(), lists.chunk(held, 2)
    assert chunk[100:132] in intact
    for start in range(0, len(intact), 4_096):
        path.write_bytes(intact[:start] + b"\x05" * 4_096 + intact[start + 4_096 :])
        erase(lists, *NAMES[2_000:2_100])
        assert chunk[100:132] not in path.read_bytes(), start
