"""Exchanges read the newest log entries on the event loop, and anything else on a thread."""

import threading

from agent.replica.exchange import ChunkLimits, build_chunk
from agent.store import snapshot
from agent.store.async_store import AsyncStore
from tests.integration.fixtures.gossip_rig import running


def reader_from(lsn):
    def read(log):
        chunk = build_chunk(log, 1, lsn, {}, {}, ChunkLimits())
        return threading.current_thread(), (chunk, log.vv, log.root)

    return read


async def test_only_short_reads_of_unflushed_entries_run_on_the_event_loop(tmp_path, monkeypatch):
    async def never_flush(*_):
        pass

    monkeypatch.setattr(AsyncStore, "flush_when_quiet", never_flush)
    loop_thread = threading.current_thread()
    async with running(tmp_path, "a", calls=False) as agent:
        async_store, read = agent.async_store, reader_from(agent.queue.state.lsn)
        for member in ("ann", "bob", "ann"):
            await agent.add(member, 1)
        _, expected = await async_store.read(read)
        assert [row.member for row in expected[0].rows] == [b"bob", b"ann"]
        assert await async_store.read_log(read) == (loop_thread, expected)

        with monkeypatch.context() as patch:
            patch.setattr(snapshot, "SHORT_ROWS", 2)
            thread, result = await async_store.read_log(read)
        assert (thread is loop_thread, result) == (False, expected)

        await async_store.flush()
        thread, (_, _, root) = await async_store.read_log(reader_from(agent.queue.state.lsn))
        assert thread is not loop_thread
        assert root != 0  # peers compare it to detect divergence
