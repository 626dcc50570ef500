"""Large batches of rank reads queue for a real Valkey, apart from single reads and projection."""

import asyncio
from contextlib import asynccontextmanager

import pytest
import pytest_asyncio

from agent.ranks import places
from agent.ranks.client import READ_CONNECTIONS_MAX, RankClient
from agent.ranks.connection import Connection
from agent.ranks.scripts import RANKS
from agent.service.services import SMALL_BATCH_READS_MAX
from tests.integration.fixtures.api_rig import page, running_api
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")

BOARDS = [f"level.{number}" for number in range(2 * SMALL_BATCH_READS_MAX)]
RANK = f"/v1/boards/{BOARDS[-1]}/entries/ann"


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def api(tmp_path_factory):
    async with running_api(tmp_path_factory.mktemp("queue")) as api:
        await asyncio.gather(*(api.define(board, rule="sum") for board in (*BOARDS, "other")))
        entry = {"member": "ann", "add": 1}
        await asyncio.gather(*(api.post(f"/v1/boards/{board}/entries", entry) for board in BOARDS))
        await asyncio.gather(*(page(api, board) for board in BOARDS))
        yield api


async def read_batch(api, boards=BOARDS, **options):
    reads = [{"board": board, "member": "ann", **options} for board in boards]
    response = await api.post("/v1/ranks", {"reads": reads})
    if response.status != 200:
        return response.code
    return [read.get("code") or read["rank"] for read in response.body["reads"]]


async def read_levels(api):
    response = await api.get("/v1/ranks/ann?prefix=level.")
    if response.status != 200:
        return response.code
    return [row["entry"]["rank"] for row in response.body["boards"]]


async def read_neighbors(api):
    return await read_batch(api, neighbors=1)


class Valve:
    """Counts rank reads, and holds them on their connections until `permits` are released."""

    def __init__(self):
        self.requested = 0
        self.permits = asyncio.Semaphore(0)

    async def has_requests(self, count):
        await eventually(lambda: self.requested >= count)


@asynccontextmanager
async def held_reads():
    valve, command, send = Valve(), RankClient.command, Connection.send

    def counted(client, *parts):
        valve.requested += RANKS.digest in parts
        return command(client, *parts)

    async def held(connection, commands, *limit):
        if RANKS.digest in commands[0]:
            await valve.permits.acquire()
        return await send(connection, commands, *limit)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(RankClient, "command", counted)
        patch.setattr(Connection, "send", held)
        patch.setattr(places, "HUNG_S", 600)
        try:
            yield valve
        finally:
            for _ in range(1_000):
                valve.permits.release()


@pytest.mark.parametrize("read", [read_batch, read_levels, read_neighbors])
async def test_single_read_and_projection_do_not_wait_behind_a_batch(api, read):
    async with held_reads() as valve:
        batch = asyncio.create_task(read(api))
        await valve.has_requests(len(BOARDS))
        await api.post("/v1/boards/other/entries", {"member": "bob", "add": 1})
        assert await api.services.projector.wait_for("other", "all", 60, lsn=api.queue.state.lsn)

        single = asyncio.create_task(api.get(RANK))
        await valve.has_requests(len(BOARDS) + 1)
        for _ in range(READ_CONNECTIONS_MAX + 2):  # those in flight, and one from each queue
            valve.permits.release()
        assert (await asyncio.wait_for(single, 30)).body["rank"] == 1
        assert not batch.done()
    assert await batch == [1] * len(BOARDS)


async def test_long_queue_of_batches_rejects_only_new_large_batches(api, monkeypatch):
    async with held_reads() as valve:
        admitted = asyncio.create_task(read_batch(api))
        await valve.has_requests(len(BOARDS))
        monkeypatch.setattr("agent.region.overload.BATCH_WAIT_FACTOR", 0)
        assert [await read_batch(api), await read_levels(api)] == ["busy", "busy"]
        assert api.services.ranks.backlog_s() == 0
        small = asyncio.create_task(read_batch(api, BOARDS[:SMALL_BATCH_READS_MAX]))
        await valve.has_requests(len(BOARDS) + SMALL_BATCH_READS_MAX)
        await eventually(lambda: api.services.ranks.backlog_s() > 0)
    assert await admitted == [1] * len(BOARDS)
    assert await small == [1] * SMALL_BATCH_READS_MAX
    assert await read_batch(api) == [1] * len(BOARDS)


async def test_read_that_waits_too_long_is_busy(api, monkeypatch):
    async with held_reads() as valve:
        batch = asyncio.create_task(read_batch(api))
        await valve.has_requests(len(BOARDS))
        monkeypatch.setattr(api.services.ranks.sets._client._places, "wait_s", 0)
        for _ in range(READ_CONNECTIONS_MAX):
            valve.permits.release()
        results = await batch
    assert results == [1] * READ_CONNECTIONS_MAX + ["busy"] * (len(BOARDS) - READ_CONNECTIONS_MAX)
