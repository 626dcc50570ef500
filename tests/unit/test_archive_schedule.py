"""When a shard uploads and expires its archive. The child process is replaced by a list."""

import asyncio
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest

from agent.archive import archiver as module
from agent.archive.archiver import Archiver
from agent.archive.objects import HOUR_MS
from agent.archive.spool import Accepted
from agent.archive.upload import UploadTask, expire_results, upload
from agent.entry import Entry
from agent.replica.membership import Ring
from tests.unit.test_archive import MINUTE_MS, NOON_MS, configured
from tests.waiting import eventually


@asynccontextmanager
async def running(folder, monkeypatch):
    """An archiver whose loops take one turn per call of `turns[name]`."""
    rig = SimpleNamespace(ms=NOON_MS, is_confirmed=True, tasks=[], turns={}, store=asyncio.Event())

    class Loop:
        def __init__(self, name, turn, **_):
            rig.turns[name] = turn

        async def run(self):
            pass

    async def run_task(_name, function):
        rig.tasks.append(task := function.args[0] if function.func is upload else function.func)
        await rig.store.wait()
        for path in task.sealed.segments if isinstance(task, UploadTask) else ():
            await asyncio.to_thread(Path(path).unlink)
        return SimpleNamespace(gaps=[])

    monkeypatch.setattr(module, "BackgroundLoop", Loop)
    monkeypatch.setattr(module, "run_task", run_task)
    monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: rig.ms / 1_000))
    config = configured(folder, {"enabled": True})
    rig.archiver = Archiver(
        config, 1, lambda: rig.ms, lambda: rig.ms if rig.is_confirmed else None, Ring
    )
    rig.store.set()
    await rig.archiver.run()
    yield rig
    rig.archiver.spool.seal()


def write(rig):
    rig.archiver.spool.append([Accepted("b", None, [Entry("ann", score=1)], {})])


async def test_an_idle_shard_uploads_every_tenth_time(tmp_path, monkeypatch):
    async with running(tmp_path, monkeypatch) as rig:
        for minute in range(35):
            rig.ms = NOON_MS + minute * MINUTE_MS
            if minute in (22, 23):
                write(rig)
            await rig.turns["archive"]()
        minutes = [(task.sealed.at_ms - NOON_MS) // MINUTE_MS for task in rig.tasks]
        assert minutes == [0, 10, 20, 22, 23, 33]
        await rig.archiver.close()
        assert rig.tasks[-1].sealed.at_ms == rig.ms


async def test_the_last_upload_has_a_time_limit_and_keeps_the_spool(tmp_path, monkeypatch):
    monkeypatch.setattr(module, "LAST_UPLOAD_S", 0.05)
    async with running(tmp_path, monkeypatch) as rig:
        write(rig)
        rig.store.clear()
        await rig.archiver.close()
        assert len(rig.archiver.spool.seal().segments) == 1


@pytest.mark.parametrize("cause", ["slow store", "unconfirmed clock"])
async def test_an_expiry_is_late_after_an_hour(tmp_path, monkeypatch, cause):
    async with running(tmp_path, monkeypatch) as rig:
        rig.store.clear()
        rig.is_confirmed = cause == "slow store"
        turn = asyncio.create_task(rig.turns["archive_expiry"]())
        await eventually(lambda: bool(rig.tasks) or turn.done())
        rig.ms += HOUR_MS
        assert not rig.archiver.is_expiry_late()
        rig.ms += 1
        assert rig.archiver.is_expiry_late()
        rig.is_confirmed = True
        rig.store.set()
        await turn
        await rig.turns["archive_expiry"]()
        assert not rig.archiver.is_expiry_late()
        assert rig.tasks[-1] is expire_results
