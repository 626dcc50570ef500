"""Regions with different shard counts keep replicating, on real processes."""

from contextlib import asynccontextmanager
from functools import partial

import aiohttp
import pytest
from playwright.async_api import expect

from agent.config import load
from agent.errors import ExchangeRefused
from agent.gossip.client import Client
from agent.gossip.frame import Call, Kind, pack_call
from agent.gossip.peer_connection import SUSPECT_S, PeerConnection
from agent.gossip.ring_secret import read_secrets
from agent.replica.exchange import Boot, Sender
from agent.shards import shard_of
from bench.local_reader import LocalReader
from cluster.local_ring.agent import free_port
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.console_rig import CHROMIUM, running_browser
from tests.integration.fixtures.local_ring_rig import all_met, ask
from tests.integration.fixtures.projection_rig import valkey
from tests.integration.fixtures.regions_rig import SETTINGS
from tests.integration.fixtures.sharded_finals_rig import Finals, ranked, rows
from tests.integration.shards.test_split import audited, split
from tests.waiting import eventually

MEMBERS = [f"m{number}" for number in range(12)]
assert {shard_of(member.encode(), 4) for member in MEMBERS} == {0, 1, 2, 3}


@asynccontextmanager
async def splittable(names, shards, redis_urls=None, **gossip):
    ports = {name: free_port(count=4) for name in names}
    settings = SETTINGS | {
        "ring": {**SETTINGS["ring"], "shards": shards},
        "gossip": {**SETTINGS["gossip"], "replicated_s": 0.5, **gossip},
    }
    async with (
        aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=60)) as session,
        LocalRing(names, settings=settings, ports=ports, redis_urls=redis_urls) as ring,
    ):
        regions = Finals(ring, session)
        await regions.set_clock(regions.now)
        await all_met(session, ring)
        yield regions


async def split_region(regions, name, shards):
    old_files = regions.ring[name].databases
    await split(regions.ring, name, shards)
    for database in old_files:
        for file in database.parent.glob(f"{database.name}*"):
            file.unlink()
    await regions.set_clock(regions.now, name)


async def shows(regions, board, expected, query="window=all"):
    async def scores(name):
        _, page = await regions.ask(name, "GET", f"/v1/boards/{board}/entries?{query}")
        return {row["member"]: row["score"] for row in page.get("entries", ())}

    for name in regions.running:
        await eventually(partial(scores, name), equals=expected)


async def until_status(regions, name, *parts):
    outputs = []

    async def matches():
        outputs.append((await Cli().call("status", "--url", regions.ring[name].url)).output)
        return all(part in outputs[-1] for part in parts) or outputs[-1]

    await eventually(matches, equals=True, poll_s=0.1)
    return outputs[-1]


async def assert_consistent(regions):
    await all_met(regions.session, regions.ring)
    for name in regions.running:
        await until_status(regions, name, "Healthy")
        audit = await audited(regions.session, regions.ring[name].url)
        assert (audit["found"], audit["error"]) == (0, ""), audit


@pytest.mark.parametrize(("before", "after"), [(1, 4), (2, 4)])
async def test_every_kind_of_write_crosses_in_both_directions(before, after):
    async with splittable(("eu", "us"), before) as regions:
        await regions.board("cup", groups=[{"name": "country"}], key_retention="1d")
        await regions.define("likes", "eu", rule="distinct", members="players")
        await regions.play("eu", "cup", {"ann": 10, "cheat": 99, "gone": 5})
        await shows(regions, "cup", {"ann": 10, "cheat": 99, "gone": 5})
        await regions.ring.stop("eu")
        await regions.play("us", "cup", {"ann": 100})
        await regions.send("us", "PUT", "/v1/boards/cup/bans/cheat", {"reason": "cheats"})
        await split_region(regions, "eu", after)
        await shows(regions, "cup", {"ann": 110, "gone": 5})

        expected = {"ann": 110}
        await regions.send("eu", "DELETE", "/v1/members/gone")
        for name, other in (("eu", "us"), ("us", "eu")):
            await regions.define(f"by-{name}", name, rule="best")
            for member in MEMBERS:
                entry = {"member": member, "add": 1, "groups": {"country": name}}
                await regions.write(name, "cup", **entry)
                await regions.write(name, "cup", member=member, add=7, key="once", at=regions.now)
                await regions.write(name, "likes", member=member, actor=name)
            await regions.send(name, "PUT", f"/v1/profiles/{name}", {"name": name})

            async def profile(name=name, other=other):
                return (await regions.ask(other, "GET", f"/v1/profiles/{name}"))[1].get("name")

            await eventually(profile, equals=name)
            await shows(regions, "likes", dict.fromkeys(MEMBERS, 1 + (name == "us")))
        expected |= dict.fromkeys(MEMBERS, 9)
        await shows(regions, "cup", expected)
        await shows(regions, "cup", dict.fromkeys(MEMBERS, 9), "window=all&group=country:us")

        for name in ("eu", "us"):  # each continues from its stored cursors
            await regions.kill(name)
            await regions.play({"eu": "us", "us": "eu"}[name], "cup", dict.fromkeys(MEMBERS, 1))
            await regions.start(name)
        await shows(regions, "cup", expected := expected | dict.fromkeys(MEMBERS, 11))
        await split_region(regions, "us", after)
        await shows(regions, "cup", expected)
        await assert_consistent(regions)

        async def erasure():
            return (await regions.send("us", "GET", "/v1/members/gone"))["complete"]

        await eventually(erasure)


async def test_what_waits_for_the_end_of_a_split_says_why():
    async with splittable(("eu", "us", "ap"), 1) as regions:
        await regions.board("cup", window={"certify_after": "1m"})
        await regions.play("us", "cup", {"ann": 1})
        await split_region(regions, "eu", 2)
        await regions.play("eu", "cup", {"bob": 2})
        for name in regions.running:
            parts = "In progress: split in progress (shards:", "eu 2", "the next region may stop"
            assert "remove" not in await until_status(regions, name, *parts)

        entry = {"member": "cy", "add": 3}
        _, problem = await regions.ask("eu", "POST", "/v1/boards/cup/entries?ack=replicated", entry)
        assert problem["code"] == "not_replicated"
        assert "split is in progress" in problem["detail"]
        _, problem = await regions.read("eu", "/v1/boards/cup/entries?max_lag_ms=1000")
        assert (problem["code"], "split" in problem["hint"]) == ("too_stale", True)

        day = await regions.next_day()

        async def is_overdue():  # without the bridge, us and ap would now exclude eu
            ring = await regions.send("us", "GET", "/v1/ring")
            eu = next(member for member in ring["members"] if member["name"] == "eu")
            return eu["lag_ms"] > 2_000 * SUSPECT_S and eu["contact"]["state"] == "ok"

        await eventually(is_overdue)
        for name in regions.running:
            _, problem = await regions.get(name, "cup", day)
            assert problem["code"] == "not_certified"
            assert "split is in progress" in problem["detail"]

        await regions.ring.stop("us")
        await until_status(regions, "eu", "stop no region yet")
        await split_region(regions, "us", 2)
        for name in regions.running:
            await until_status(regions, name, "the next region may stop")
        await split_region(regions, "ap", 2)
        final = await regions.final("us", "cup", day)
        assert rows(final) == ranked({"ann": 1, "bob": 2, "cy": 3})
        await assert_consistent(regions)


async def test_a_new_shard_seats_league_players_during_a_split():
    async with splittable(("eu", "us"), 1) as regions:
        tiers = [{"name": "bronze", "promote": 1}, {"name": "gold", "relegate": 1}]
        league = {"name": "league", "size": 20, "tiers": tiers}
        await regions.define("xp", "eu", rule="sum", windows=[{"name": "week"}], groups=[league])
        await split_region(regions, "eu", 2)
        await regions.play("eu", "xp", dict.fromkeys(MEMBERS, 5))

        async def is_seated(name, member):
            where = f"/v1/boards/xp/entries/{member}?group=league"
            return (await regions.ask(name, "GET", where))[0] == 200

        for name in regions.running:
            for member in MEMBERS:
                await eventually(partial(is_seated, name, member))


async def test_positions_work_at_both_counts():
    async with splittable(("eu", "us"), 2) as regions:
        await regions.board("cup")

        async def write(name, member):
            body = {"member": member, "add": 1}
            return (await regions.send(name, "POST", "/v1/boards/cup/entries", body))["position"]

        async def score_after(name, member, position):
            async def read():
                where = f"/v1/boards/cup/entries/{member}?window=all&after={position}"
                responses.append((await regions.read(name, where))[1])
                return responses[-1].get("code") != "too_stale"

            responses = []
            await eventually(read)
            return responses[-1].get("score", responses[-1])

        await split_region(regions, "eu", 4)
        for member in MEMBERS[:6]:
            assert await score_after("eu", member, await write("us", member)) == 1
            assert await score_after("us", member, await write("eu", member)) == 2


async def test_a_position_is_reached_only_with_the_last_chunk():
    async with splittable(("eu", "us"), 1, chunk_rows_max=4) as regions:
        await regions.board("cup")
        await split_region(regions, "eu", 2)
        await regions.ring.stop("eu")
        await regions.play("us", "cup", {f"p{number}": 1 for number in range(600)})
        body = {"member": "last", "add": 1}
        position = (await regions.send("us", "POST", "/v1/boards/cup/entries", body))["position"]
        await regions.start("eu")

        async def is_served():
            _, page = await regions.read(
                "eu", f"/v1/boards/cup/entries?window=all&after={position}"
            )
            pages.append(page)
            return "total" in page

        pages = []
        await eventually(is_served)
        assert pages[-1]["total"] == 601


async def test_a_bridge_call_is_accepted_once_and_only_from_the_same_ring():
    async with splittable(("eu",), 1) as regions:
        config = load(regions.ring["eu"].config)
        client, link = Client.for_agent(config), PeerConnection(regions.ring["eu"].url)
        secrets = tuple(read_secrets(config.ring.secret_file))

        async def call(ring, number):
            request = Call(Kind.BRIDGE, ring, number, Sender("us", 5, 6, Boot(1, 7)), [[], None])
            try:
                await client.call(link, secrets, pack_call(request))
            except ExchangeRefused as error:
                return error.reason
            return "accepted"

        calls = [("local~1.2", 1), ("local~1.2", 1), ("other~1.2", 2)]
        assert [await call(*each) for each in calls] == ["accepted", "replay", "other_ring"]
        await client.close()


@pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed")
async def test_the_console_shows_a_split():
    async with splittable(("eu", "us"), 1) as regions, running_browser() as browser:
        await split_region(regions, "eu", 2)
        page = await browser.new_page()
        await page.goto(regions.ring["us"].url)
        heading = page.get_by_role("heading", level=1)
        await expect(heading).to_contain_text("2 regions, split in progress", timeout=60_000)
        await expect(page.get_by_text("the next region may stop")).to_be_visible(timeout=60_000)
        await expect(page.locator(".problem")).to_have_count(0)


async def test_a_reader_with_the_old_count_is_not_ready(tmp_path):
    async with (
        valkey(tmp_path / "redis") as redis,
        splittable(("eu",), 1, {"eu": redis.url}) as regions,
        LocalReader(regions.ring["eu"]) as reader,
    ):
        await split_region(regions, "eu", 2)
        readiness = partial(ask, regions.session, "GET", f"{reader.url}/readyz")
        reason = "ring.shards is 1, but the region has 2; restart the reader"
        await eventually(readiness, equals=(503, {"ready": False, "reasons": [reason]}))
        await reader.stop()
        await reader.start()
        assert (await readiness())[0] == 200
