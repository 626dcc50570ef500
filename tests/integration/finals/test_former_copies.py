"""Which uncertified lists an agent deletes before it copies a window's standings again."""

import shutil

import pytest

from agent.errors import Unavailable
from agent.finals.making import ListMaker
from agent.replica.moderation import Erase
from agent.store.lock import DATABASE
from tests.integration.fixtures.finals_rig import (
    CLOSED,
    certified,
    final,
    space_of,
)
from tests.integration.fixtures.sharded_ring_rig import play, sharded_rings
from tests.waiting import eventually

pytestmark = pytest.mark.virtual_time(delay_seed=1)


@pytest.fixture
def failures(monkeypatch):
    """The agents that cannot make a list, each with the number of its attempts."""
    make, failures = ListMaker.make, {"a": 0}

    async def make_or_fail(maker, copy):
        if copy.state.agent in failures:
            failures[copy.state.agent] += 1
            raise Unavailable("busy", "a shard does not respond")
        return await make(maker, copy)

    monkeypatch.setattr(ListMaker, "make", make_or_fail)
    return failures


@pytest.fixture
async def ring(tmp_path, failures):
    """Shard 0. Both agents have the same digest, and only b has made its copy."""
    async with sharded_rings(tmp_path, ("a", "b"), 2) as rings:
        await play(rings, "a", ann=3, bob=2, cy=1)
        ring = rings[0]
        ring.clock.ms = CLOSED
        await eventually(lambda: failures["a"] and hashes(ring.agents["b"]))
        yield ring


def hashes(agent):
    return {*agent.async_store.store.lists.of(space_of(agent))}


async def test_rolled_back_agent_keeps_the_last_copy_of_a_certified_list(ring, failures):
    await ring.stop("a")
    saved = {path: path.read_bytes() for path in ring.folder.glob(f"a/{DATABASE}*")}
    failures.clear()
    await ring.start("a")
    certificate = await certified(ring)
    await ring.close()
    shutil.rmtree(ring.folder / "b/finals")
    for path in ring.folder.glob(f"a/{DATABASE}*"):
        path.unlink()
    for path, content in saved.items():
        path.write_bytes(content)

    failures["a"] = 0
    a = await ring.start("a")
    await eventually(lambda: failures["a"] > 1)
    assert (await final(a)).in_force is None
    assert hashes(a) == {certificate.hash}
    await ring.start("b")
    assert await certified(ring) == certificate


@pytest.mark.parametrize("restarts", [False, True])
async def test_copies_of_former_digests_do_not_accumulate(ring, failures, restarts):
    if restarts:
        await ring.stop("b")
        await ring.start("b")
    b = ring.agents["b"]
    for name in (b"ann", b"bob"):
        before = hashes(b)
        await ring.agents["a"].do(Erase(name, bytes(16)))
        await eventually(lambda before=before: hashes(b) - before)
        assert len(hashes(b)) == 1 + restarts
    failures.clear()
    certificate = await certified(ring)
    await eventually(lambda: hashes(b), equals={certificate.hash})
