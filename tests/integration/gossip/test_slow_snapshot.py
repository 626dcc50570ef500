"""A joining agent waits for a slow snapshot, but not for a stalled one. Time is simulated."""

import asyncio
import threading
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from agent.errors import ExchangeRefused
from agent.gossip import snapshots
from agent.gossip.frame import Call, Frame, Kind, frame
from agent.gossip.peer_connection import PeerConnection
from agent.startup import bootstrap
from agent.store.backup import write_backup
from agent.store.backup_format import verify
from tests.integration.fixtures.gossip_rig import now_ms, running
from tests.integration.fixtures.loops import running_loops

STEP_S, STEPS = 100, 36


class SlowSeed:
    """Passes calls to a snapshot server. Each of the first `STEPS` calls takes `STEP_S` longer."""

    def __init__(self, monkeypatch, *, progresses, lost_call):
        self.calls, self.lost_call, self._progresses = 0, lost_call, progresses
        self.finish, self._writing, self._skipped_s = threading.Event(), threading.Event(), 0
        loop = asyncio.get_running_loop()
        real_time = loop.time
        monkeypatch.setattr(loop, "time", lambda: real_time() + self._skipped_s)
        monkeypatch.setattr(snapshots, "write_backup", self._write)
        monkeypatch.setattr(bootstrap, "RETRY_S", 0.001)

    def _write(self, *arguments, progress, **options):
        self._progress = progress
        self._writing.set()
        self.finish.wait()
        return write_backup(*arguments, progress=progress, **options)

    async def send(self, _link, kind, *body):
        self.calls += 1
        if self.calls == self.lost_call:
            raise ExchangeRefused("unreachable", "connection reset")
        if 1 < self.calls <= STEPS:
            await asyncio.to_thread(self._writing.wait)
            self._skipped_s += STEP_S
            if self._progresses:
                self._progress("copy", self.calls, STEPS)
        elif self.calls > STEPS:
            self.finish.set()
        respond = self.server.offer if kind == Kind.SNAPSHOT else self.server.part
        payload = await respond(Call(kind, "test", 1, SimpleNamespace(agent="z"), body))
        head, payload = frame(payload)
        return Frame(head, b"", payload)


@asynccontextmanager
async def joining(seed, folder):
    async with running(folder, "a", calls=False) as agent:
        await agent.add("ann", 1)
        seed.server = snapshots.SnapshotServer(agent.peers, folder / "a/tallyring.db", now_ms, 0)
        async with running_loops({"snapshots": seed.server.run}):
            download, link = bootstrap._Download(folder), PeerConnection(agent.url)
            try:
                yield await bootstrap._fetch_snapshot(agent.config, seed, link, download, print)
            finally:
                seed.finish.set()


@pytest.mark.parametrize("lost_call", [None, 3])
async def test_snapshot_that_takes_an_hour_is_fetched(tmp_path, monkeypatch, lost_call):
    seed = SlowSeed(monkeypatch, progresses=True, lost_call=lost_call)
    async with joining(seed, tmp_path) as is_fetched:
        assert is_fetched
        assert seed.calls > STEPS
        assert verify(tmp_path / bootstrap.PART)[0].agent == "a"


async def test_stalled_snapshot_is_abandoned(tmp_path, monkeypatch):
    """An older seed responds in the same way: with no snapshot and a size of 0."""
    seed = SlowSeed(monkeypatch, progresses=False, lost_call=None)
    async with joining(seed, tmp_path) as is_fetched:
        assert not is_fetched
        assert bootstrap.STALLED_S / STEP_S < seed.calls < STEPS
