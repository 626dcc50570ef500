"""Both clients can wait for a second region, and the TypeScript README's example runs."""

import aiohttp
import pytest
import pytest_asyncio
from tallyring import AsyncClient, Entry, NotReplicated, Unreachable

from cluster.local_ring.agent import free_port
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.local_ring_rig import all_met
from tests.integration.fixtures.node_rig import needs_node, node
from tests.unit.documents import fences, page

pytestmark = pytest.mark.asyncio(loop_scope="module")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def urls():
    """An agent with a second region, one without, and a closed port."""
    async with (
        LocalRing(("eu", "us"), settings={"gossip": {"replicated_s": 60}}) as ring,
        LocalRing(("ap",), settings={"gossip": {"replicated_s": 0.05}}) as alone,
        aiohttp.ClientSession() as session,
    ):
        await all_met(session, ring)
        await settled(ring)
        async with AsyncClient(alone["ap"].url, timeout_s=60) as game:
            await game.define("hot", rule="trend", members="players")
        yield ring["eu"].url, alone["ap"].url, f"http://127.0.0.1:{free_port()}"


async def test_an_unconfirmed_write_raises_and_counts_once(urls, tmp_path):
    _, alone, closed = urls
    async with AsyncClient([alone, closed], outbox=tmp_path / "outbox", timeout_s=3) as game:
        with pytest.raises(NotReplicated) as raised:
            await game.count("python", 2, ack="replicated")
    assert not raised.value.definite
    async with AsyncClient(alone, timeout_s=60) as game:
        assert (await game.write(raised.value.entries[0])).duplicate
        assert await game.counter("python") == 2


async def test_an_unconfirmed_write_fails_over(urls):
    connected, alone, _ = urls
    async with AsyncClient([alone, connected], timeout_s=60) as game:
        assert (await game.count("failover", ack="replicated")).region == connected


async def test_an_unconfirmed_write_without_a_key_is_not_repeated(urls):
    connected, alone, _ = urls
    async with AsyncClient([alone, connected], timeout_s=60) as game:
        with pytest.raises(NotReplicated):  # the other ring would return UnknownBoard
            await game.add("hot", "python", ack="replicated")


async def test_a_replicated_unlike_does_not_overtake_the_outbox(urls, tmp_path):
    async with AsyncClient(urls[2], outbox=tmp_path / "outbox", timeout_s=0.1) as game:
        await game.send_later(Entry("clips", "c", actor="ann"))
        with pytest.raises(Unreachable, match="flush"):
            await game.unlike("clips", "c", "ann", ack="replicated")


@needs_node
async def test_typescript(urls):
    await node("test/ack.test.js", *urls)


@needs_node
async def test_typescript_readme_example(urls, tmp_path):
    (example,) = (each for each in fences(page("client/typescript/README.md")) if each.info == "js")
    script = example.body.replace("results.outbox", str(tmp_path / "outbox"))
    for shown in ("http://127.0.0.1:7401", "http://127.0.0.1:7402"):
        script = script.replace(shown, urls[0])
    assert "ann" in await node("--input-type=module", "--eval", script)
