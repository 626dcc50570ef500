"""A region catches up through real links, and the CLI and the console show its progress."""

import asyncio
import re
from dataclasses import replace

import aiohttp
import pytest
from playwright.async_api import async_playwright, expect

from agent.crdt.cell import Row
from agent.replica.exchange import Boot, Chunk, Sender
from agent.replica.operation import Merged
from agent.replica.received import Merge
from agent.replica.ring_changes import Fence
from bench.faulty_proxy import FaultyProxy
from cluster.commands.ring.tables import verdict, whole_ring
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.console_rig import CHROMIUM, QUIET
from tests.integration.fixtures.gossip_rig import running
from tests.waiting import eventually

pytestmark = pytest.mark.slow

MEMBERS = 1_500
SETTINGS = {"ring": {"shards": 1}, "gossip": {"interval_s": 0.2, "chunk_rows_max": 2}}


@pytest.mark.virtual_time
async def test_a_chunk_that_waited_while_its_sender_was_fenced_is_ignored(tmp_path):
    sender = Sender("b", 7, 8, Boot(1, 1))
    chunk = Chunk(8, 0, 1, False, (Row(b"s", b"m", b"~", 1, 0, b"", 7, 1),))
    async with running(tmp_path, "a", calls=False) as agent:
        await agent.do(Fence(7, Boot(2, 1)))
        assert await agent.do(Merge("b", chunk, None, sender=sender)) == Merged(False, 0)
        newer = replace(sender, boot=Boot(2, 1))
        assert await agent.do(Merge("b", chunk, None, sender=newer)) == Merged(True, 1)


@pytest.mark.skipif(CHROMIUM is None, reason="needs Chromium")
async def test_a_backlog_is_read_from_one_peer_and_survives_its_death():
    async with (
        LocalRing(
            ("eu", "us", "ap"), links=True, proxy_type=FaultyProxy, settings=SETTINGS
        ) as ring,
        aiohttp.ClientSession(raise_for_status=True) as session,
        async_playwright() as playwright,
    ):

        async def get(name, path="/v1/ring"):
            async with session.get(ring[name].url + path) as response:
                return await response.json()

        async def contacts(name):
            return {m["name"]: m["contact"] for m in (await get(name))["members"] if m["contact"]}

        async def has_all(name):
            async with session.get(
                f"{ring[name].url}/v1/counters/last", raise_for_status=False
            ) as response:
                return (await response.json()).get("value") == 1

        async def knows_peers():
            return [c["rows_left"] for c in (await contacts("ap")).values()] == [0, 0]

        async def is_probing():
            return all(c["failures"] >= 2 for c in (await contacts("ap")).values())

        async def deferred():
            fetching = {name: c["fetching"] for name, c in (await contacts("ap")).items()}
            return all(fetching.values()) and any(f["waits_for"] for f in fetching.values())

        browser = await playwright.chromium.launch(executable_path=CHROMIUM, args=QUIET)
        page = await browser.new_page()
        await eventually(knows_peers)
        ring.cut_off("ap")
        entries = [{"member": f"m{n}", "add": n + 1} for n in range(MEMBERS)]
        for batch in (entries, [{"member": "last", "add": 1}]):
            url = f"{ring['eu'].url}/v1/boards/counters/entries"
            (await session.post(url, json={"entries": batch})).release()
        await eventually(lambda: has_all("us"))
        await eventually(is_probing)
        for name in ("eu", "us"):
            ring[name].proxy.delay(0.3, ring["ap"].source)
        ring.heal()
        await eventually(deferred)
        await page.goto(ring["ap"].url)
        progress = r"\d+% done, about [\d.]+\s\w+ remaining"
        await expect(page.get_by_role("progressbar", name=re.compile(progress))).to_be_visible(
            timeout=30_000
        )
        answer, peers = await asyncio.gather(get("ap"), contacts("ap"))
        (source,) = (name for name, c in peers.items() if not c["fetching"]["waits_for"])
        (other,) = peers.keys() - {source}
        await expect(page.get_by_text(f"ap from {other}: after {source}")).to_be_visible()
        await browser.close()
        assert re.search(progress, verdict(answer))
        assert re.search(progress, "\n".join(whole_ring(answer, 100)))
        assert (await contacts(source))["ap"]["serving"] is not None

        async def source_is_ahead():
            left = {name: contact["rows_left"] for name, contact in (await contacts("ap")).items()}
            return left[other] > left[source] > 0

        await eventually(source_is_ahead)

        ring.kill(source)
        ring[other].proxy.delay(0, ring["ap"].source)
        await eventually(lambda: has_all("ap"))
        for n in range(0, MEMBERS, 50):
            assert (await get("ap", f"/v1/counters/m{n}"))["value"] == n + 1
