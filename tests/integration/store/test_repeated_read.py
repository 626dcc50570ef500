"""A periodic read is skipped only while its result cannot have changed."""

from agent.store import repeated_read
from agent.store.repeated_read import RepeatedRead
from tests.integration.fixtures.gossip_rig import running


async def test_read_repeats_after_a_write_a_deletion_or_new_arguments(tmp_path, monkeypatch):
    monkeypatch.setattr(repeated_read, "REUSE_S", 600)
    calls = []

    def cells_of(snapshot, member):
        calls.append(member)
        space = snapshot.state.catalog.board("counters").space
        return {(space, member, slot): value for slot, value in snapshot.slots_of(space, member)}

    async with running(tmp_path, "a", calls=False) as agent:
        read = RepeatedRead(agent.async_store)
        await agent.add("ann", 1)
        first = await read.run(cells_of, b"ann")
        assert await read.run(cells_of, b"ann") == first
        assert calls == [b"ann"]

        await agent.add("ann", 1)
        second = await read.run(cells_of, b"ann")
        assert second.keys() == first.keys()
        assert second != first
        assert await read.run(cells_of, b"bob") == {}
        assert await read.run(cells_of, b"ann") == second

        assert agent.async_store.store.drop_spaces([key[0] for key in second]) == 1
        assert await read.run(cells_of, b"ann") == {}
