"""A bad deploy, a rewind during a partition, and then the loss of every disk, on three regions."""

import asyncio
import shlex
import time
from collections import Counter, defaultdict

import aiohttp

from agent.backups.bucket import Bucket
from agent.backups.catalog import complete_backups
from agent.entry import rfc3339
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import all_met
from tests.integration.fixtures.regions_rig import REGIONS, SETTINGS, Regions, path
from tests.integration.fixtures.s3 import s3_server
from tests.unit.documents import fences, page
from tests.waiting import eventually

# Backups follow the real clock, so the manual clock of the boards must be ahead of it.
DAY = "2090-01-01"
HOUR = f"hour:{DAY}T12"


async def next_backups(regions, url):
    """By region, backups with the same scheduled time that include every write so far."""
    await settled(regions.ring)
    now_ms, by_time = time.time_ns() // 1_000_000, defaultdict(dict)

    async def finished():
        for each in complete_backups(await asyncio.to_thread(Bucket(url).objects)):
            if each.scheduled_ms > now_ms:
                by_time[each.scheduled_ms][each.region] = each
        return next((each for each in by_time.values() if len(each) == len(REGIONS)), None)

    await eventually(finished, 40, poll_s=0.3)
    return await finished()


async def final_standings(regions, name):
    where = path("boards", "cup", "windows", HOUR, "final")

    async def status():
        return (await regions.ask(name, "GET", where))[0]

    await eventually(status, 60, equals=200, poll_s=0.2)
    final = await regions.send(name, "GET", where)
    rows = final["entries"]
    return final["certificate"]["hash"], [(row["member"], row["score"]) for row in rows]


async def play_the_day(regions, url):
    ring, totals = regions.ring, Counter()

    async def good_result(name, member, amount):
        await regions.write(name, "xp", member=member, add=amount)
        totals[member] += amount

    await regions.define("xp", rule="sum")
    await regions.define("cup", rule="sum", windows=[{"name": "hour", "grace": "1m"}])
    await regions.write("b", "cup", member="ann", add=3)
    await regions.write("c", "cup", member="bob", add=5)
    await good_result("a", "ann", 42)
    await good_result("c", "bob", 7)
    await settled(ring)
    await regions.set_clock(f"{DAY}T14:00:00Z")
    before = await next_backups(regions, url)
    final = await final_standings(regions, "a")
    assert final[1] == [("bob", 5), ("ann", 3)]

    await regions.write("b", "xp", member="ann", add=1_000_000)
    await regions.write("c", "xp", member="bot", add=500)
    after = await next_backups(regions, url)

    def arguments(fence, name):
        line = fence.body.replace("2026-11-30T14:05:00Z", rfc3339(before[name].taken_ms))
        line = line.replace("2026-11-30T14:55:00Z", rfc3339(after[name].scheduled_ms))
        return shlex.split(line)[1:]

    preview, output, command = fences(page("docs/guides/undo-a-bad-deploy.md"))
    async with regions.parted("c"):
        await good_result("a", "ann", 8)
        await good_result("c", "bob", 1)
        text = await Cli(ring["a"]).says(*arguments(preview, "a"))
        assert text.splitlines()[1:] == output.body.splitlines()[1:]
        for name in ("a", "c"):
            await Cli(ring[name]).says(*arguments(command, name))
        await good_result("c", "ann", 100)
    repeat = await Cli(ring["b"]).answers(*arguments(command, "b"))
    assert repeat["windows"][0]["counts"]["already_rewound"] == 2
    await regions.holds({"xp": {"all": dict(totals)}})

    await next_backups(regions, url)
    for name in REGIONS:
        await regions.kill(name)
        regions.lose_disk(name)
    for name in REGIONS:
        await Cli().says("restore", url, "latest", "--config", ring[name].config)
        await regions.start(name)
    await good_result("b", "ann", 1)
    await regions.holds({"xp": {"all": dict(totals)}})
    for name in REGIONS:
        assert await final_standings(regions, name) == final


async def test_totals_and_final_standings_survive_a_bad_day(tmp_path):
    with s3_server(tmp_path) as url:
        settings = SETTINGS | {"backup": {"to": url, "every": "5s"}}
        async with (
            aiohttp.ClientSession() as session,
            LocalRing(REGIONS, links=True, settings=settings) as ring,
        ):
            regions = Regions(ring, session)
            await regions.set_clock(f"{DAY}T12:00:00Z")
            await all_met(session, ring)
            await play_the_day(regions, url)
