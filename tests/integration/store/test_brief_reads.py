"""Brief reads block the event loop only briefly, however slow the disk is."""

import asyncio
import os
import sqlite3
import threading
import time

import psutil
import pytest

from agent.errors import StoreError
from agent.store import brief_reader
from agent.store.snapshot import SqliteSnapshot
from tests.integration.fixtures.api_rig import is_ready, running_api
from tests.waiting import eventually


@pytest.fixture
async def api(tmp_path):
    async with running_api(tmp_path) as running:
        await eventually(lambda: is_ready(running))
        yield running


class HungDisk:
    """Blocks every call until it is released."""

    def __init__(self):
        self.released = threading.Event()
        self.threads = []

    def wait(self):
        self.threads.append(threading.current_thread())
        assert self.released.wait(60), "the event loop never released the disk"

    async def has_blocked(self, count):
        async def calls():
            return len(self.threads)

        await eventually(calls, equals=count)


async def test_requests_are_served_while_a_rank_read_waits_for_the_disk(api, monkeypatch):
    await api.define("cup", rule="best")
    entries = [{"member": "ann", "score": 5, "data": {"car": 7}}]
    written = await api.call("POST", "/v1/boards/cup/entries", {"entries": entries})
    path = "/v1/boards/cup/entries/ann"
    assert (await api.call("GET", f"{path}?after={written.body['position']}")).status == 200
    disk, values_of = HungDisk(), SqliteSnapshot.values_of

    def slow(snapshot, keys):
        disk.wait()
        return values_of(snapshot, keys)

    monkeypatch.setattr(SqliteSnapshot, "values_of", slow)
    reading = asyncio.create_task(api.call("GET", path))
    try:
        await disk.has_blocked(1)
        assert (await api.call("GET", f"{path}?details=false")).body["rank"] == 1
        assert not reading.done()
    finally:
        disk.released.set()
    assert (await reading).body["data"] == {"car": 7}
    assert threading.current_thread() not in disk.threads


async def test_other_reads_bypass_a_slow_one_and_a_cancelled_result_is_dropped(api, monkeypatch):
    monkeypatch.setattr(brief_reader, "PAUSE_S", 0.0)
    async_store, disk = api.services.async_store, HungDisk()
    slow = asyncio.create_task(async_store.read_briefly(lambda _: disk.wait()))
    try:
        await disk.has_blocked(1)
        other = await async_store.read_briefly(lambda _: threading.current_thread())
        assert other is not disk.threads[0]
        slow.cancel()
        await asyncio.wait([slow])
    finally:
        disk.released.set()

    async def thread():
        return await async_store.read_briefly(lambda _: threading.current_thread())

    await eventually(thread, equals=disk.threads[0])


async def test_errors_reach_the_caller(api):
    async_store = api.services.async_store
    with pytest.raises(ZeroDivisionError):
        await async_store.read_briefly(lambda _: 1 / 0)
    with pytest.raises(StoreError) as raised:
        await async_store.read_briefly(
            lambda snapshot: snapshot.connection.execute("SELECT nothing")
        )
    assert isinstance(raised.value.__cause__, sqlite3.Error)


async def test_a_lookup_that_is_overtaken_by_a_flush_sees_one_state(api):
    await api.define("cup", rule="sum")
    async_store, disk = api.services.async_store, HungDisk()
    keys = [(api.services.window("cup", None).space, name) for name in (b"ann", b"bob")]

    async def add_to_both():
        entries = [{"member": name, "add": 1} for name in ("ann", "bob")]
        assert (
            await api.call("POST", "/v1/boards/cup/entries", {"entries": entries})
        ).status == 200
        await async_store.flush()

    def scores(snapshot):
        first = snapshot.totals_of(keys[:1])
        disk.wait()
        return [total.score for total in (first | snapshot.totals_of(keys[1:])).values()]

    await add_to_both()
    reading = asyncio.create_task(async_store.read_briefly(scores))
    try:
        await disk.has_blocked(1)
        await add_to_both()
    finally:
        disk.released.set()
    first, second = await reading
    assert first == second


async def test_many_moderately_slow_reads_do_not_add_up_in_one_turn(api, monkeypatch):
    monkeypatch.setattr(brief_reader, "WAIT_S", 60.0)
    monkeypatch.setattr(brief_reader, "PAUSE_S", 0.0)

    def read(_):
        time.sleep(brief_reader.TURN_S / 4)
        return threading.current_thread().name

    async def blocking_reads():
        reads = [api.services.async_store.read_briefly(read) for _ in range(30)]
        return (await asyncio.gather(*reads)).count("tallyring-brief")

    for _ in range(2):
        assert 1 <= await blocking_reads() <= 4


async def lookup_thread(async_store, action=lambda: None):
    return await async_store.read_briefly(lambda _: (action(), threading.current_thread())[1])


@pytest.fixture
def blocks(monkeypatch):
    """The number of blocks that every thread reports as read; None if it is unknown."""
    count = [0]
    monkeypatch.setattr(brief_reader, "blocks_read", lambda: count[0])
    for limit in ("WAIT_S", "TURN_S", "SLOW_S"):
        monkeypatch.setattr(brief_reader, limit, 60.0)
    monkeypatch.setattr(brief_reader, "CACHED_MIN", 3)
    return count


@pytest.mark.parametrize("cause", ["disk read", "slow lookup"])
async def test_lookups_run_on_the_event_loop_only_while_they_are_cached(
    api, blocks, monkeypatch, cause
):
    async_store, loop = api.services.async_store, threading.current_thread()

    def miss():
        if cause == "disk read":
            blocks[0] += 8
        else:
            monkeypatch.setattr(brief_reader, "SLOW_S", 0.0)

    for _ in range(2):
        assert [await lookup_thread(async_store) is loop for _ in range(5)] == [0, 0, 0, 1, 1]
        await lookup_thread(async_store, miss)
        monkeypatch.setattr(brief_reader, "SLOW_S", 60.0)


async def test_lookups_never_run_on_the_event_loop_if_disk_reads_are_not_reported(api, blocks):
    blocks[0] = None
    threads = {await lookup_thread(api.services.async_store) for _ in range(5)}
    assert threading.current_thread() not in threads


def test_a_read_that_misses_the_page_cache_is_counted(tmp_path):
    if brief_reader.blocks_read() is None:
        pytest.skip("this system does not count disk reads per thread")
    with (tmp_path / "file").open("w+b", buffering=0) as file:
        file.write(os.urandom(2**16))
        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        before, io_before = brief_reader.blocks_read(), psutil.Process().io_counters().read_bytes
        os.pread(file.fileno(), 4096, 0)
    if psutil.Process().io_counters().read_bytes == io_before:
        pytest.skip("the temporary folder is not on a disk")
    assert brief_reader.blocks_read() > before
