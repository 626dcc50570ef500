"""A bad deploy, a rewind during a partition, and then the loss of every disk, in three regions.

Each region has two shards.
"""

import asyncio
import shlex
import time
from collections import Counter, defaultdict
from functools import partial

import aiohttp

from agent.backups.bucket import Bucket
from agent.backups.catalog import complete_backups, read_manifest
from agent.entry import rfc3339
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.backups import has_all_writes
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import all_met
from tests.integration.fixtures.regions_rig import REGIONS, SETTINGS, Regions, path
from tests.integration.fixtures.s3 import s3_server
from tests.unit.documents import fences, page, sections
from tests.waiting import eventually

# Backups follow the real clock, so the manual clock of the boards must be ahead of it.
DAY = "2090-01-01"
HOUR = f"hour:{DAY}T12"
ERASED = "eve-to-be-erased"


async def next_backups(regions, url):
    """By region, backups with the same scheduled time that include every write so far."""
    await settled(regions.ring)
    now_ms, by_time = time.time_ns() // 1_000_000, defaultdict(dict)

    async def finished():
        for each in complete_backups(await asyncio.to_thread(Bucket(url).objects)):
            if each.scheduled_ms > now_ms and await asyncio.to_thread(
                has_all_writes, url, each.parts
            ):
                by_time[each.scheduled_ms][each.region] = each
        return next((each for each in by_time.values() if len(each) == len(REGIONS)), None)

    await eventually(finished, 40, poll_s=0.3)
    return await finished()


def stored_list(url, backup):
    """The key of a backup's only list of final standings, and whether it has the erased name."""
    bucket, part = Bucket(url), backup.parts[0]
    (key,) = map(part.list_key, read_manifest(bucket, part).lists)
    return key, ERASED.encode() in b"".join(bucket.read(key))


def is_listed(agent):
    (file,) = agent.data_dir.glob("finals/*.list")
    return ERASED.encode() in file.read_bytes()


async def erase(regions):
    await regions.send("a", "DELETE", path("members", ERASED))

    async def is_purged():
        return (await regions.send("a", "GET", path("members", ERASED)))["purged"]

    await eventually(is_purged, 60, poll_s=0.2)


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
        await regions.write(name, "gold", member=member, add=amount)
        totals[member] += amount

    await regions.define("gold", rule="sum")
    await regions.define("cup", rule="sum", windows=[{"name": "hour", "grace": "1m"}])
    await regions.write("b", "cup", member="ann", add=3)
    await regions.write("c", "cup", member="bob", add=5)
    await regions.write("c", "cup", member=ERASED, add=1)
    await good_result("a", "ann", 42)
    await good_result("c", "bob", 7)
    await settled(ring)
    await regions.set_clock(f"{DAY}T14:00:00Z")
    before = await next_backups(regions, url)
    digest, rows = await final_standings(regions, "a")
    assert rows == [("bob", 5), ("ann", 3), (ERASED, 1)]

    await regions.write("b", "gold", member="ann", add=999_995)
    await regions.write("a", "gold", member="ann", add=5)  # good, and resent after the rewind
    await regions.write("c", "gold", member="bot", add=500)
    after = await next_backups(regions, url)

    def arguments(fence, name):
        line = fence.body.replace("2026-11-30T14:05:00Z", rfc3339(before[name].taken_ms))
        line = line.replace("2026-11-30T14:55:00Z", rfc3339(after[name].scheduled_ms))
        return shlex.split(line)[1:]

    preview, output, command = fences(
        sections(page("docs/guides/corrections.md"), 3)["Rewind a board"]
    )
    async with regions.parted("c"):
        await good_result("a", "ann", 8)
        await good_result("c", "bob", 1)
        text = await Cli(ring["a"]).says(*arguments(preview, "a"))
        assert text.splitlines()[1:] == output.body.splitlines()[1:]
        for name in ("a", "c"):
            await Cli(ring[name]).says(*arguments(command, name))
        await good_result("c", "ann", 100)
        await good_result("a", "ann", 5)
    repeat = await Cli(ring["b"]).answers(*arguments(command, "b"))
    assert repeat["windows"][0]["counts"]["already_rewound"] == 2
    await regions.holds({"gold": {"all": dict(totals)}})

    await erase(regions)
    last = await next_backups(regions, url)
    key, is_named = stored_list(url, last["a"])
    assert is_named  # until its weekly upload, so the restore must repeat a finished purge
    assert Bucket(url).objects(key.rpartition("/")[0]).keys() == {key}
    final = await final_standings(regions, "a")
    assert (final[0], final[1][:2]) == (digest, rows[:2])

    for name in REGIONS:
        await regions.kill(name)
        regions.lose_disk(name)
    for name in REGIONS:
        await Cli().says("restore", url, "latest", "--config", ring[name].config)
        await regions.start(name)
    await good_result("b", "ann", 1)
    await regions.holds({"gold": {"all": dict(totals)}})
    for name in REGIONS:
        assert await final_standings(regions, name) == final
        await eventually(partial(is_listed, ring[name]), 60, equals=False)


async def test_totals_and_final_standings_survive_a_bad_day(tmp_path):
    with s3_server(tmp_path) as url:
        settings = SETTINGS | {"backup": {"to": url, "every": "5s"}}
        settings["ring"] = SETTINGS["ring"] | {"shards": 2}
        async with (
            aiohttp.ClientSession() as session,
            LocalRing(REGIONS, links=True, settings=settings) as ring,
        ):
            regions = Regions(ring, session)
            await regions.set_clock(f"{DAY}T12:00:00Z")
            await all_met(session, ring)
            await play_the_day(regions, url)
