"""A blocked erasure reports its cause, does not fill the disk, and finishes once it can."""

from __future__ import annotations

import re
import sqlite3
from contextlib import closing
from functools import partial
from types import SimpleNamespace

import pytest

from agent.replica.moderation import Erase
from agent.service.admin.alarms import raised
from agent.service.admin.ring_changes import RemoveRequest, remove
from agent.store.sqlite import SqliteStore
from tests.alarms import alarms_at, following_advice
from tests.integration.fixtures.api_rig import running_api
from tests.integration.fixtures.file_damage import bytes_of
from tests.integration.fixtures.operator_rig import alarm_reader, call
from tests.integration.fixtures.ring_rig import ring_of, same_state
from tests.waiting import eventually

NAME, MB = "the-name-of-somebody-9f31", 1_000_000


@pytest.fixture
async def api(tmp_path, monkeypatch):
    monkeypatch.setattr("agent.retention.waits.GRACE_S", 0.2)
    monkeypatch.setattr("agent.scheduling.pace.SCAN_REST_TIMES", 0)
    monkeypatch.setattr("agent.store.schema.CHECKPOINT_WAIT_MS", 10)
    async with running_api(tmp_path, keeps=True, stopped=["disk_room"]) as api:
        await api.define("b", rule="sum")
        assert (await api.post("/v1/boards/b/entries", {"member": NAME, "add": 1})).status == 200
        await api.async_store.flush()
        yield api


@pytest.fixture
def rewrites(monkeypatch):
    """Counts the rewrites, and calls `before` ahead of each."""
    spy, vacuum = SimpleNamespace(count=0, before=lambda: None), SqliteStore.vacuum

    def counted(store):
        spy.count += 1
        spy.before()
        return vacuum(store)

    monkeypatch.setattr(SqliteStore, "vacuum", counted)
    return spy


async def erase(api):
    """Erase the name, and return the `read` of `following_advice`."""
    await api.queue.submit(Erase(NAME.encode(), bytes(16)))
    return partial(alarms_at, api.session, api.url)


async def is_purged(api):
    return (await api.get(f"/v1/members/{NAME}")).body["purged"]


async def wait_until_purged(api):
    await eventually(partial(is_purged, api))
    assert not raised(api.services)["erasure_waits"]
    assert NAME.encode() not in bytes_of(api.async_store.store.path.parent.glob("tallyring.db*"))


@pytest.mark.parametrize("is_reading_first", [True, False])
async def test_outside_reader_causes_no_repeated_rewrite(api, rewrites, is_reading_first):
    path = api.async_store.store.path
    with closing(sqlite3.connect(path, check_same_thread=False, isolation_level=None)) as reader:

        def read():
            rewrites.before = lambda: None
            reader.execute("BEGIN")
            reader.execute("SELECT count(*) FROM cells").fetchone()

        if is_reading_first:
            read()
            await api.post("/v1/boards/b/entries", {"member": "other", "add": 1})
            await api.async_store.flush()
        else:
            rewrites.before = read
        advice = f"transaction open on {path}; close any SQLite tool that reads this file"
        async with following_advice("erasure_waits", advice, await erase(api)):
            assert not await is_purged(api)
            assert rewrites.count == (0 if is_reading_first else 1)
            assert api.services.collector.status().purging == 1
            reader.close()
        await wait_until_purged(api)


async def test_rewrite_keeps_the_disk_reserve(api, rewrites, monkeypatch):
    reserve = 100 * MB + api.services.config.agent.disk_free_min_bytes
    disk = SimpleNamespace(total=1_000 * MB, free=reserve + 1)
    monkeypatch.setattr(
        "agent.store.disk_reserve.shutil", SimpleNamespace(disk_usage=lambda _: disk)
    )
    advice = "disk reserve; free or add"
    async with following_advice("erasure_waits", advice, await erase(api)) as message:
        assert (await is_purged(api), rewrites.count) == (False, 0)
        disk.free += int(re.search(r"([\d,]+) bytes", message)[1].replace(",", ""))
    await wait_until_purged(api)


async def test_older_copy_is_reported(api):
    copy = api.async_store.store.path.with_name("tallyring.db.before-restore-1")
    copy.write_text(NAME)
    advice = "delete those that a restore left"
    async with following_advice("erasure_waits", advice, await erase(api)) as message:
        assert str(copy) in message
        assert not await is_purged(api)
        copy.unlink()
    await wait_until_purged(api)


async def test_redis_that_lags_is_reported(api, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(api.services.collector.eraser, "_shown", lambda _: False)
        advice = "Redis has not applied them; check Redis"
        async with following_advice("erasure_waits", advice, await erase(api)):
            assert not await is_purged(api)
            patch.undo()
    await wait_until_purged(api)


@pytest.mark.virtual_time
@pytest.mark.parametrize("remedy", ["restore", "remove"])
async def test_unreachable_peer_is_reported(tmp_path, monkeypatch, remedy):
    monkeypatch.setattr("agent.gossip.peer_connection.DOWN_S", 0.2)
    async with ring_of(tmp_path, ("a", "b")) as ring:
        a = ring.agents["a"]
        await same_state(ring)
        await ring.stop("b")
        await eventually(lambda: [link.state for link in a.peers.status()] == ["down"])
        assert not any("erasures" in alarm for alarm in a.peers.region_alarms())
        await a.do(Erase(NAME.encode(), bytes(16)))
        advice = "cannot reach b; restore or remove b"
        async with following_advice("erasure_waits", advice, alarm_reader(a)):
            await eventually(lambda: any(advice in each for each in a.peers.region_alarms()))
            if remedy == "restore":
                await ring.start("b")
            else:
                await call(a, remove, name="b", options=RemoveRequest(force=True))
        await eventually(lambda: not a.queue.state.erased.named)
        assert len(a.queue.state.erased) == 1
