"""Flushes in a process of their own, and what goes wrong beside them."""

from __future__ import annotations

import asyncio
import os
import resource
import signal
import sqlite3
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import structlog

from agent.boards.definition import COUNTERS
from agent.boards.rules.counting import BoardEntries
from agent.entry import Entry
from agent.errors import StoreError
from agent.replica.entries import Write
from agent.replica.final_marks import MarkUnchanged
from agent.store import async_store as async_store_module
from agent.store import rewriter, tables_writer
from agent.store import sqlite as sqlite_module
from agent.store.async_store import AsyncStore
from agent.store.commit_queue import CommitQueue
from agent.store.committer import Committer
from agent.store.flush import flush
from agent.store.journal import UNUSED, opened
from agent.store.schema import BUSY_MS, open_flusher, open_reader
from agent.store.snapshot import SqliteSnapshot
from agent.store.sqlite import SqliteStore
from tests.integration.fixtures.store_rig import IDENTITY, NOW_MS, SqliteBench, cell, log_of
from tests.simulator.file_steps import files_in
from tests.waiting import eventually


@pytest.fixture
def beside(on_disk: SqliteBench, monkeypatch: pytest.MonkeyPatch) -> Iterator[SqliteStore]:
    """A store whose flushes all run in another process, with one cell that is not flushed."""
    monkeypatch.setattr(tables_writer, "SMALL_BYTES_MAX", -1)
    assert isinstance(on_disk.store, SqliteStore)
    on_disk.store.begin(7)
    on_disk.begin_anew()
    on_disk.put(cell("a", 1))
    yield on_disk.store
    on_disk.close_readers()


def in_tables(path: Path) -> list[bytes]:
    """The members in a file's tables."""
    with closing(open_reader(path)) as reader:
        return [row.member for _, row in log_of(SqliteSnapshot(reader))]


def test_the_tables_are_written_by_another_process(
    beside: SqliteStore, on_disk: SqliteBench
) -> None:
    for member in "bc":
        beside.flush()
        assert beside._tables._flusher.process is not None
        assert beside._tables._flusher.process.poll() is None
        on_disk.put(cell(member, 1))
    assert in_tables(beside.path) == [b"a", b"b"]


def test_the_flusher_yields_to_the_agent(beside):
    """Linux compares priorities only within a session."""
    beside.flush()
    pid = beside._tables._flusher.process.pid
    assert os.getpriority(os.PRIO_PROCESS, pid) == min(19, os.nice(0) + 5)
    assert (os.getsid(pid), os.getpgid(pid)) == (os.getsid(0), pid)


def test_the_flusher_runs_where_its_priority_may_not_change(beside, monkeypatch):
    monkeypatch.setattr(os, "setpriority", denied := Mock(side_effect=PermissionError))
    monkeypatch.setattr(beside._tables, "_flush_in_thread", None)  # no fallback
    beside.flush()
    assert denied.called
    assert in_tables(beside.path) == [b"a"]


def can_raise_priority():
    code = "import os; os.nice(5); os.nice(-1)"
    return not subprocess.run([sys.executable, "-c", code], check=False).returncode


@pytest.mark.skipif(not can_raise_priority(), reason="needs CAP_SYS_NICE or RLIMIT_NICE")
async def test_a_routine_flush_that_makes_no_progress_leaves_the_idle_class(
    beside, on_disk, monkeypatch
):
    beside.flush()
    pid, policies, set_policy = beside._tables._flusher.process.pid, [], os.sched_setscheduler

    def record(*arguments):
        set_policy(*arguments)
        policies.append(os.sched_getscheduler(pid))

    monkeypatch.setattr(os, "sched_setscheduler", record)
    monkeypatch.setattr(sqlite_module, "IDLE_SHARE", 1e9)
    monkeypatch.setattr(sqlite_module, "IDLE_S_MAX", 0.5)
    on_disk.put(cell("b", 1))
    beside.flush()
    assert not policies  # its caller waits for it
    on_disk.put(cell("c", 1))
    os.kill(pid, signal.SIGSTOP)
    flushing = asyncio.create_task(asyncio.to_thread(beside.flush, is_routine=True))
    try:
        await eventually(lambda: policies == [os.SCHED_IDLE, os.SCHED_OTHER])
    finally:
        os.kill(pid, signal.SIGCONT)
        await flushing
    assert (beside._tables._flusher.process.pid, in_tables(beside.path)) == (
        pid,
        [b"a", b"b", b"c"],
    )
    assert os.getpriority(os.PRIO_PROCESS, pid) == min(19, os.nice(0) + 5)


def test_a_flush_is_not_idle_where_that_cannot_be_undone(beside, on_disk, monkeypatch):
    beside.flush()
    monkeypatch.setattr(os, "setpriority", denied := Mock(side_effect=PermissionError))
    monkeypatch.setattr(os, "sched_setscheduler", set_policy := Mock())
    monkeypatch.setattr(sqlite_module, "IDLE_SHARE", 1e9)
    on_disk.put(cell("b", 1))
    beside.flush(is_routine=True)
    assert (denied.called, set_policy.called) == (True, False)
    assert in_tables(beside.path) == [b"a", b"b"]


@pytest.mark.parametrize(("requests_per_s", "is_separate"), [(0, False), (20, True)])
def test_a_small_flush_leaves_the_process_once_requests_arrive(
    beside, on_disk, monkeypatch, requests_per_s, is_separate
):
    monkeypatch.setattr(tables_writer, "SMALL_BYTES_MAX", 2 * on_disk.store._memtable.size)
    monkeypatch.setattr("agent.scheduling.pace.requests.per_s", lambda _: requests_per_s)
    beside.flush()
    assert (beside._tables._flusher.process is not None) == is_separate


def test_without_another_process_this_one_writes_the_tables(
    beside: SqliteStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "executable", "/nowhere/python")
    beside.flush()
    assert in_tables(beside.path) == [b"a"]


def test_a_flush_that_a_full_memtable_starts_is_logged(
    beside: SqliteStore, on_disk: SqliteBench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sqlite_module, "MEMTABLE_BYTES_MAX", 0)
    with structlog.testing.capture_logs() as logs:
        on_disk.put(cell("b", 1))
        beside._tables.thread.submit(lambda: None).result()
    assert [entry["changes"] for entry in logs if entry["event"] == "flushed"] == [1]


def test_it_answers_also_where_an_agent_has_very_many_connections(beside: SqliteStore) -> None:
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limits[1], limits[1]))
    connections = [os.dup(0) for _ in range(1_024)]  # `select` takes no descriptor above 1,023
    try:
        beside.flush()
    finally:
        for connection in connections:
            os.close(connection)
    assert in_tables(beside.path) == [b"a"]


def test_a_vacuum_ends_where_writes_would_have_to_wait_for_it(
    beside: SqliteStore, on_disk: SqliteBench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sqlite_module, "MEMTABLE_BYTES_MAX", 0)
    runs, waited_for = threading.Event(), threading.Event()
    submit = beside._tables.thread.submit

    def flush_later(job: Callable[[], None]) -> Future[None]:
        waited_for.set()
        return submit(job)

    def hold() -> int:
        if beside._rewriter.is_running:
            runs.set()
            assert waited_for.wait(30)
        return 0

    beside._db.set_progress_handler(hold, 1)
    with ThreadPoolExecutor(1) as others:
        vacuum = others.submit(beside.vacuum)
        assert runs.wait(30)
        monkeypatch.setattr(beside._tables.thread, "submit", flush_later)
        for member in "bcd":
            on_disk.put(cell(member, 1))
        with pytest.raises(sqlite3.OperationalError, match="interrupted"):
            vacuum.result()


def test_writes_are_slowed_down_for_the_retry_of_an_interrupted_vacuum(
    beside, on_disk, monkeypatch
):
    pauses = []
    clock = SimpleNamespace(monotonic=lambda: 10, sleep=pauses.append)
    monkeypatch.setattr(sqlite_module, "time", clock)
    monkeypatch.setattr(rewriter, "time", clock)
    monkeypatch.setattr(sqlite_module, "MEMTABLE_BYTES_MAX", 5_000)
    beside._rewriter.is_running = True  # for 10 s so far
    on_disk.put(*(cell(f"m{number}", 1) for number in range(100)))
    assert not any(pauses)
    on_disk.put(cell("interrupts", 1))
    assert pauses[-1] == pytest.approx(40 * beside._memtable.size / 5_000)
    assert beside.vacuum()
    pauses.clear()
    on_disk.put(cell("afterwards", 1))
    assert not pauses


def test_no_flush_starts_ahead_of_a_final_that_waited_for_the_tables(beside, on_disk, monkeypatch):
    monkeypatch.setattr(sqlite_module, "MEMTABLE_BYTES_MAX", beside._memtable.size - 1)
    monkeypatch.setattr(sqlite_module, "RESERVED_S", 600)
    beside.tables_written().result()
    on_disk.put(cell("b", 1))
    beside.mark_unchanged(MarkUnchanged(b"s", b"hash", 0, 0, beside.state().bans))
    assert in_tables(beside.path) == []
    on_disk.put(cell("c", 1))
    beside.flush_sealed()
    assert in_tables(beside.path) == [b"a", b"b"]


@pytest.mark.parametrize("is_corrupt", [False, True])
def test_a_large_journal_is_replayed_by_another_process(
    beside, on_disk, tmp_path, monkeypatch, is_corrupt
):
    for member in ("second", "third"):
        on_disk.put(cell(member, 1))
    files, crashed = files_in(tmp_path), tmp_path / "crashed" / beside.path.name
    crashed.parent.mkdir()
    for name, data in files.items():
        crashed.with_name(name).write_bytes(
            data.replace(b"second", b"sec0nd") if is_corrupt else data
        )
    if not is_corrupt:
        monkeypatch.delattr("agent.store.flush.write")
    with closing(SqliteStore(crashed, IDENTITY)) as store:
        assert bool(store.state().retired_because) == is_corrupt
    assert in_tables(crashed) == ([b"a"] if is_corrupt else [b"a", b"second", b"third"])


def test_a_killed_one_is_replaced_and_nothing_is_missing(
    beside: SqliteStore, on_disk: SqliteBench
) -> None:
    beside.flush()
    first = beside._tables._flusher.process
    assert first is not None
    first.kill()
    on_disk.put(cell("b", 1))
    beside.flush()
    first.wait()  # its pipes close before it can be reaped
    on_disk.put(cell("c", 1))
    beside.flush()
    assert in_tables(beside.path) == [b"a", b"b", b"c"]
    assert beside._tables._flusher.process is not first


@pytest.mark.parametrize("is_replaced", [True, False])
def test_it_writes_to_no_other_file_where_the_database_was_removed(
    beside: SqliteStore, on_disk: SqliteBench, tmp_path: Path, *, is_replaced: bool
) -> None:
    beside.flush()
    copy = beside.path.read_bytes()
    assert beside._tables._flusher.process is not None
    beside._tables._flusher.process.kill()
    beside._tables._flusher.process.wait()
    on_disk.put(cell("b", 1))
    beside.path.unlink()
    if is_replaced:
        beside.path.write_bytes(copy)
    beside.flush()
    assert beside.path.exists() == is_replaced
    if is_replaced:
        assert beside.path.read_bytes() == copy
    beside.copy_to(tmp_path / "all.db")
    assert in_tables(tmp_path / "all.db") == [b"a", b"b"]


def test_a_vacuum_removes_journals_that_were_set_aside(beside: SqliteStore) -> None:
    unused = beside.path.with_name(f"{beside.path.name}{UNUSED}1")
    unused.write_bytes(b"a name")
    beside.vacuum()
    assert not unused.exists()


def test_a_vacuum_holds_up_no_writer(beside: SqliteStore, monkeypatch: pytest.MonkeyPatch) -> None:
    """Only commits go on without the tables; what needs them is refused, and tried again later."""
    beside._rewriter.is_running = True
    monkeypatch.setattr(beside, "flush", lambda: pytest.fail("this would wait for the vacuum"))
    with pytest.raises(sqlite3.OperationalError, match="VACUUM"):
        beside.repair([])
    with pytest.raises(sqlite3.OperationalError, match="VACUUM"):
        beside.mark_unchanged(MarkUnchanged(b"s", b"hash", 0, 0, beside.state().bans))
    monkeypatch.undo()
    beside._rewriter.is_running = False
    assert beside.repair([]) == 0


def test_a_vacuum_waits_for_no_reader(beside: SqliteStore) -> None:
    """What writes the tables would wait as well, and then all writes."""
    with closing(open_reader(beside.path)) as reader:
        reader.execute("BEGIN")
        reader.execute("SELECT 1 FROM state").fetchone()
        with ThreadPoolExecutor(1) as others:
            assert not others.submit(beside.vacuum).result(BUSY_MS / 2_000)
    assert beside.vacuum()


async def test_a_copy_of_a_final_holds_up_no_writer_while_a_flush_runs(
    beside: SqliteStore,
) -> None:
    async_store = AsyncStore(beside)
    committer = Committer(beside, lambda _now_ms, inc: (inc + 1, inc + 1))
    queue = CommitQueue(committer, lambda: NOW_MS, lambda _: None, async_store)
    queue.start()
    flushed = threading.Event()
    flush_running = beside._tables.thread.submit(flushed.wait)
    mark = MarkUnchanged(b"s", b"hash", 0, queue.state.lsn, queue.state.bans)
    async with asyncio.TaskGroup() as tasks:
        kept = tasks.create_task(queue.submit(mark))
        for _ in range(5):  # turns, in which the writer thread would get it
            await asyncio.sleep(0)
        try:
            async with asyncio.timeout(30):
                await queue.submit(Write((BoardEntries(COUNTERS, [Entry("m", add=1)], [0]),)))
        finally:
            flushed.set()
    assert flush_running.result()
    assert kept.result().answer is True
    await queue.stop()
    async_store.close()


async def test_a_full_disk_ends_no_agent_and_a_damaged_table_does(
    beside: SqliteStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    async_store = AsyncStore(beside)
    full, torn = OSError(28, "No space left on device"), sqlite3.DatabaseError("malformed")
    torn.sqlite_errorcode = sqlite3.SQLITE_CORRUPT
    for error in (full, torn):

        def fail(error: Exception = error) -> None:
            raise error

        monkeypatch.setattr(beside, "flush", fail)
        with pytest.raises(StoreError):
            await async_store.flush()
        assert async_store._damaged.is_set() == (error is torn)
    with pytest.raises(StoreError, match="corrupt"):
        await async_store.watch()
    monkeypatch.undo()
    async_store.close()


async def test_the_tables_follow_also_where_it_is_never_quiet(
    on_disk: SqliteBench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(async_store_module, "FLUSH_CHECKS_MAX", 3)
    assert isinstance(on_disk.store, SqliteStore)
    async_store = AsyncStore(on_disk.store)
    async with asyncio.TaskGroup() as group:
        flushing = group.create_task(async_store.flush_when_quiet(0.001))

        def goes_on() -> bool:
            on_disk.add("m", 1)
            return len(in_tables(on_disk.path)) > 0

        await eventually(goes_on, steady=True)
        flushing.cancel()
    async_store.close()


def test_one_that_outlives_its_agent_does_not_write_for_the_next(
    on_disk: SqliteBench, tmp_path: Path
) -> None:
    """The file was put back in place meanwhile: the next commits have the same numbers."""
    store = on_disk.store
    assert isinstance(store, SqliteStore)
    store.begin(7)
    on_disk.begin_anew()
    on_disk.put(cell("a", 1))
    store.flush()
    earlier = tmp_path / "earlier.db"
    store.copy_to(earlier)
    for member in "bc":
        on_disk.put(cell(member, 1))
    assert store._journal is not None
    told = opened(store._journal.segment.path)  # by the process that flushes
    on_disk.close_readers()
    store.close()
    (first, *_) = [changes.number for changes in told.changes()]
    with closing(open_flusher(earlier)) as db:
        db.execute("UPDATE state SET boot = boot + 1, nonce = 8, commits = ?", (first - 1,))
        db.commit()
        with pytest.raises(StoreError, match="another process"):
            flush(db, told.changes(), told.boot)
    assert in_tables(earlier) == [b"a"]


def test_the_database_file_alone_has_a_finished_flush(beside, tmp_path, monkeypatch):
    monkeypatch.setattr(
        beside._tables, "_flush_in_thread", lambda _: pytest.fail("the process failed")
    )
    beside.flush()
    subprocess.run(["/bin/cp", beside.path, tmp_path / "alone.db"], check=True)  # keeps our locks
    assert in_tables(tmp_path / "alone.db") == [b"a"]


@pytest.mark.parametrize("by_recovery", [False, True])
def test_a_flush_that_died_before_its_sync_is_synced(beside, monkeypatch, by_recovery):
    dies = (
        "import os; from agent.store import writeback; writeback.write_out = lambda _: os._exit(9)"
    )
    beside._tables._flusher.run(partial(exec, dies, {}))
    process = beside._tables._flusher.process
    segment, wal, sizes = beside._journal.segment, Path(f"{beside.path}-wal"), []
    flush_beside = beside._tables._flush_in_child

    def observed(*arguments):
        is_durable = flush_beside(*arguments)
        assert (process.wait(), in_tables(beside.path)) == (9, [b"a"])
        sizes.append(wal.stat().st_size)
        return is_durable

    monkeypatch.setattr(beside._tables, "_flush_in_child", observed)
    if by_recovery:
        observed([segment], segment.first)
        flush(beside._db, segment.changes())
    else:
        beside.flush()
    # The log grew by a commit of a connection that syncs every commit.
    assert wal.stat().st_size > sizes[0]
    assert beside._db.execute("PRAGMA synchronous").fetchone() == (2,)
    monkeypatch.undo()
