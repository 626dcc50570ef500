"""The embedded server's saved copy: bad files, slow servers and erased names."""

import asyncio
import os
import signal
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from redis.exceptions import BusyLoadingError

from agent.boards.erasures import id_of, key_cell, tombstone_cell
from agent.boards.windows.spec import WindowSpec
from agent.crdt.cell import Row
from agent.errors import Unavailable
from agent.projection.backfill import Backfill
from agent.projection.yesterday import YesterdayCopies
from agent.ranks import embedded, saved_copy
from agent.replica.received import Import
from agent.startup import saved_ranks
from tests.integration.fixtures.projection_rig import KEYS, rig
from tests.waiting import eventually

SCORES = {"kept-name": 1, "erased-name": 2}


class Machine:
    """An agent and its server, which has a password."""

    def __init__(self, folder):
        self.folder, self.copy = folder, folder / "valkey" / "ranks.rdb"
        self.saved = self.server = None

    @asynccontextmanager
    async def running(self, **settings):
        """Start both, and stop them cleanly. The next start adopts the state at this stop."""
        server = self.server = embedded.EmbeddedValkey(self.folder, 0, guarded=True)
        await server.start()
        restarts = asyncio.create_task(server.run())
        try:
            assert not [*self.folder.rglob("*.rdb")]
            with pytest.MonkeyPatch.context() as patch:  # `SavedRanks` must come before `begin`
                patch.setattr("agent.store.sqlite.SqliteStore.begin", lambda *_: None)
                async with rig(self.folder, server.url, **settings) as agent:
                    patch.undo()
                    store = agent.async_store.store
                    self.saved = saved_ranks.SavedRanks(store, agent.client, "manual")
                    store.begin(1)
                    yield agent
                    store.end()
                    self.saved.projector = agent.projector
                    await self.saved.seal()
                    await saved_copy.save(agent.config, server.url)
        finally:
            await server.stop()
            await restarts

    async def serves(self, agent, scores=SCORES):
        """Adopt the copy and check the first ranks; returns the projector's counts."""
        await self.saved.adopt()
        async with agent.projecting():
            await agent.projected("points")
            assert await agent.scores("points") == scores
            await eventually(lambda: not agent.projector.has_leftovers)
        return agent.projector.status().counts


@pytest.fixture
async def machine(tmp_path):
    """A stopped machine with a copy."""
    machine = Machine(tmp_path)
    async with machine.running() as agent:
        agent.define("points", rule="sum")
        agent.add("points", SCORES)
        await machine.serves(agent)
        await agent.client.pipeline([("SET", f"tr:{{s0}}:pad:{n}", "x" * 1024) for n in range(500)])
    assert b"x" * 1024 in machine.copy.read_bytes(), "compression would hide names from the tests"
    return machine


def load_slowly(folder, monkeypatch, key_us=1_000):
    script = folder / "slow-server"
    options = f"--key-load-delay {key_us} --loading-process-events-interval-bytes 1024"
    script.write_text(f'#!/bin/sh\nexec {embedded.server_binary()} {options} "$@"\n')
    script.chmod(0o700)
    monkeypatch.setattr(embedded, "server_binary", lambda: str(script))


async def test_waits_for_a_slow_load_and_never_loads_again(machine, monkeypatch):
    load_slowly(machine.folder, monkeypatch)
    async with machine.running() as agent:
        counts = await machine.serves(agent)
        assert (counts.rebuilds, counts.take_overs, counts.refills, counts.failures) == (0, 0, 0, 0)
        await agent.redis.save()
        os.kill(machine.server.pid, signal.SIGKILL)
        await eventually(lambda: machine.server.restarts)
        assert await agent.client.existing([KEYS.watermark]) == [False]


async def test_an_endless_load_blocks_neither_start_nor_stop(machine, monkeypatch):
    load_slowly(machine.folder, monkeypatch, key_us=100_000)
    async with machine.running() as agent:
        adopting = asyncio.create_task(machine.saved.adopt(agent.projector.report_loading))
        await eventually(lambda: agent.projector.status().phase, equals="rebuilding")
        adopting.cancel()
        monkeypatch.setattr(saved_ranks, "LOAD_S", 0.05)
        await machine.saved.adopt()
        with pytest.raises(BusyLoadingError):
            await agent.watermark()
        with pytest.raises(Unavailable) as refusal:
            await agent.scores("points")
        assert refusal.value.code == "rebuilding"
    assert not machine.copy.exists()


@pytest.mark.parametrize("damage", ["truncated", "flipped", "version"])
async def test_a_bad_file_costs_a_rebuild(machine, monkeypatch, damage):
    content = machine.copy.read_bytes()
    damaged = {
        "truncated": content[:-100],
        "flipped": content.replace(b"kept-name", b"kept-fame"),
        "version": b"REDIS9999" + content[9:],
    }
    machine.copy.write_bytes(damaged[damage])
    if damage == "flipped":  # the server exits only after its start
        load_slowly(machine.folder, monkeypatch)
    async with machine.running() as agent:
        assert (await machine.serves(agent)).rebuilds == 1


async def test_a_window_whose_keys_expired_is_refilled(machine):
    async with machine.running() as agent:
        await machine.serves(agent)
        for key in (KEYS.board("points", "all"), KEYS.meta("points", "all")):
            await agent.redis.pexpire(key, 100)
    await asyncio.sleep(0.1)
    async with machine.running() as agent:
        counts = await machine.serves(agent)
        assert (counts.rebuilds, counts.refills) == (0, 1)


@pytest.mark.parametrize("obstacle", ["disk", "frozen", "slow", "unprojected erasure"])
async def test_no_copy_is_saved(machine, monkeypatch, obstacle):
    async with machine.running() as agent:
        await machine.serves(agent)
        if obstacle == "disk":
            section = replace(agent.config.agent, disk_free_min_bytes=2**60)
            agent.config = replace(agent.config, agent=section)
        elif obstacle == "frozen":
            monkeypatch.setattr(saved_ranks, "RESPONSE_S", 0.05)
            monkeypatch.setattr(saved_copy, "RESPONSE_S", 0.05)
            os.kill(machine.server.pid, signal.SIGSTOP)
        elif obstacle == "slow":
            monkeypatch.setattr(saved_copy, "SAVE_S", 0.1)
            await agent.redis.config_set("rdb-key-save-delay", 900_000)
        else:
            agent.erase("erased-name")
    assert not [*machine.folder.rglob("*.rdb")]


@pytest.mark.parametrize("pending", ["refill", "purge", "counters"])
async def test_a_name_that_awaits_removal_is_not_saved(machine, monkeypatch, pending):
    async def idle(_self):
        return False

    if pending != "counters":  # their refill alone would prevent the copy
        monkeypatch.setattr(saved_ranks, "COUNTERS", None)
    async with machine.running() as agent:
        await machine.saved.adopt()
        async with agent.projecting():
            if pending == "purge":
                agent.define(
                    "points", rule="sum", windows=(WindowSpec("all", keep_yesterday=True),)
                )
            await agent.projected("points")
            await agent.projector.wait_for_copies(100)
            await eventually(lambda: not agent.projector.has_leftovers)
            monkeypatch.setattr(Backfill, "fill", idle)
            monkeypatch.setattr(YesterdayCopies, "purge", idle)
            cell, value = key_cell(key := b"k" * 16)
            nameless = Row(*tombstone_cell(id_of(b"erased-name", key)), 2, 1, b"", 0, 0)
            agent.run(Import((Row(*cell, *value, 0, 0), nameless)))
            await eventually(lambda: agent.projector.status().lsn == agent.committer.state.lsn)
        assert await agent.redis.zscore(KEYS.board("points", "all"), "erased-name")
    monkeypatch.undo()
    assert machine.copy.exists() == (pending == "refill")
    assert pending != "refill" or b"erased-name" not in machine.copy.read_bytes()
    async with machine.running() as agent:
        await machine.serves(agent, {"kept-name": 1})
