"""A busy agent commits a chunk in slices, with the same result as in one commit."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from agent.crdt.cell import Row
from agent.errors import Unavailable
from agent.replica import exchange
from agent.replica.catch_up import Transfer
from agent.replica.exchange import Chunk
from agent.replica.received import Merge
from agent.scheduling import pace
from agent.store import paced_merge
from agent.store.paced_merge import commit_merge
from tests.integration.fixtures import gossip_rig
from tests.integration.fixtures.gossip_rig import running, same_cells
from tests.virtual_time import idle

pytestmark = pytest.mark.virtual_time

LOG, INC = 8, 7
ROWS = tuple(Row(b"s", b"m%d" % seq, b"~", 1, 0, b"", INC, seq) for seq in range(1, 6))
MERGE = Merge("b", Chunk(LOG, 0, 5, True, ROWS), {INC: 5})


@pytest.fixture(autouse=True)
def busy(monkeypatch):
    monkeypatch.setattr(pace.requests, "per_s", lambda _now_s: 1_000)
    monkeypatch.setattr(paced_merge, "SLICE_ROWS", 2)
    monkeypatch.setattr(paced_merge, "time", SimpleNamespace(monotonic=lambda: 0.0))


def record_merges(monkeypatch, queue, fail_at=None):
    sizes, submit = [], queue.submit

    async def recording(operation):
        if isinstance(operation, Merge):
            sizes.append(len(operation.received))
            if len(sizes) == fail_at:
                raise Unavailable("busy", "the write queue is full")
        return await submit(operation)

    monkeypatch.setattr(queue, "submit", recording)
    return sizes


async def test_only_the_last_slice_moves_the_cursor_and_claims_the_vector(tmp_path, monkeypatch):
    async with running(tmp_path, "a", calls=False) as agent:
        queue, cells = agent.queue, agent.queue.cells
        sizes = record_merges(monkeypatch, queue, fail_at=3)
        with pytest.raises(Unavailable):
            await commit_merge(queue, MERGE)
        assert queue.cells == cells + 4
        assert (queue.state.cursors[LOG].lsn, queue.state.vv.get(INC)) == (0, None)
        assert await commit_merge(queue, MERGE)
        assert queue.cells == cells + 5
        assert (queue.state.cursors[LOG].lsn, queue.state.vv[INC]) == (5, 5)
        assert await commit_merge(queue, MERGE)  # a duplicate is not sliced
        assert sizes == [2, 2, 1, 2, 2, 1, 5]


async def test_a_slice_includes_all_windows_of_an_entry(tmp_path, monkeypatch):
    cells = [(b"all", b"a"), (b"all", b"b"), (b"day", b"b"), (b"week", b"b"), (b"all", b"c")]
    rows = tuple(Row(space, member, b"~", 1, 0, b"", INC, 1) for space, member in cells)
    async with running(tmp_path, "a", calls=False) as agent:
        sizes = record_merges(monkeypatch, agent.queue)
        assert await commit_merge(agent.queue, Merge("b", Chunk(LOG, 0, 5, True, rows), {INC: 1}))
        assert sizes == [4, 1]


async def test_a_chunk_behind_a_gap_is_ignored_at_its_first_slice(tmp_path, monkeypatch):
    async with running(tmp_path, "a", calls=False) as agent:
        cells, sizes = agent.queue.cells, record_merges(monkeypatch, agent.queue)
        assert not await commit_merge(agent.queue, Merge("b", Chunk(LOG, 3, 9, False, ROWS), None))
        assert (agent.queue.cells, sizes) == (cells, [2])


@pytest.mark.parametrize(("can_wait", "expected"), [(False, [2, 3]), (True, [2, 2, 1])])
async def test_slow_commits_end_the_slicing_early(tmp_path, monkeypatch, can_wait, expected):
    async with running(tmp_path, "a", calls=False) as agent:
        sizes = record_merges(monkeypatch, agent.queue)
        monkeypatch.setattr(paced_merge.time, "monotonic", lambda: 0.2 * len(sizes))
        assert await commit_merge(agent.queue, MERGE, can_wait=can_wait)
        assert sizes == expected


async def test_a_busy_agent_converges_with_its_peer(tmp_path):
    async with running(tmp_path, "a") as a:
        for number in range(20):
            await a.add(f"m{number}", number + 1)
        async with running(tmp_path, "b", seeds=[a.url]) as b:
            await idle()
            assert await same_cells(a, b)
            assert [await b.total(f"m{number}") for number in range(20)] == [*range(1, 21)]


@pytest.mark.parametrize(("requests_per_s", "reads_ahead"), [(0, True), (1_000, False)])
async def test_a_busy_agent_requests_a_backlog_one_chunk_at_a_time(
    tmp_path, monkeypatch, requests_per_s, reads_ahead
):
    config_of, build_request, requested = gossip_rig.config_of, exchange.build_request, []

    def small_chunks(*arguments):
        config = config_of(*arguments)
        return replace(config, gossip=replace(config.gossip, chunk_rows_max=2))

    def recording(*arguments):
        requested.append((request := build_request(*arguments)).chunks)
        return request

    monkeypatch.setattr(pace.requests, "per_s", lambda _now_s: requests_per_s)
    monkeypatch.setattr(Transfer, "can_wait", lambda _self, _now_s: True)
    monkeypatch.setattr(gossip_rig, "config_of", small_chunks)
    monkeypatch.setattr(exchange, "build_request", recording)
    async with running(tmp_path, "a", calls=False) as a:
        for number in range(40):
            await a.add(f"m{number}", 1)
        async with running(tmp_path, "b", seeds=[a.url]) as b:
            await idle()
            assert await same_cells(a, b)
    assert (max(requested) > 1) == reads_ahead


@pytest.mark.parametrize(("requests_per_s", "expected"), [(0, [5]), (30, [3, 2])])
async def test_few_requests_cause_larger_slices(tmp_path, monkeypatch, requests_per_s, expected):
    monkeypatch.setattr(pace.requests, "per_s", lambda _now_s: requests_per_s)
    monkeypatch.setattr(paced_merge, "LARGE_SLICE_ROWS", 3)
    async with running(tmp_path, "a", calls=False) as agent:
        sizes = record_merges(monkeypatch, agent.queue)
        assert await commit_merge(agent.queue, MERGE)
        assert sizes == expected
