"""Partitioned or misconfigured agents wait or raise an alarm instead of serving wrong results."""

import json
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

import aiohttp
import pytest

from agent.boards.windows.zones import zone_of
from agent.gossip import zone_check
from agent.gossip.seeds import OWNERS_FILE
from cluster.local_ring.agent import free_port
from cluster.local_ring.ring import SHARDS, LocalRing
from tests.alarms import alarms_of, following_advice
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.gossip_rig import running
from tests.integration.fixtures.local_ring_rig import all_met
from tests.integration.fixtures.regions_rig import SETTINGS, Regions, at, path
from tests.waiting import eventually

pytestmark = pytest.mark.skipif(SHARDS > 1, reason="counts alarms and peers of a single shard")

DAY = "day:2026-11-30"
WINDOW = path("boards", "b", "windows", DAY)
DAYS = [{"name": "day", "keep": "2d"}]
CLOSED = at(hours=13)


@asynccontextmanager
async def stopped_agents(*names, links=False):
    async with (
        aiohttp.ClientSession() as session,
        LocalRing((), links=links, settings=SETTINGS) as ring,
    ):
        for name in names:
            await ring.add(name, start=False)
        yield Regions(ring, session)


async def final(regions, name, **expected):
    """Wait for final standings with the expected fields."""
    document = {}

    async def matches():
        nonlocal document
        status, document = await regions.ask(name, "GET", f"{WINDOW}/final")
        return status == 200 and all(document[key] == value for key, value in expected.items())

    await eventually(matches)
    return document


async def restart_from_before_the_join(regions, seeds, rule="sum"):
    """Leave `a` partitioned, unaware of `b` and with 1 of 21 members, after the day has ended."""
    ring, amount = regions.ring, {"add" if rule == "sum" else "score": 1}
    await regions.start("a")
    await regions.define("b", rule=rule, windows=DAYS)
    await regions.write("a", "b", member="ann", **amount)
    await ring.stop("a")
    regions.put_away("a")
    await regions.start("a")
    await regions.start("b")
    await all_met(regions.session, ring)
    await ring.stop("a")
    for number in range(20):
        await regions.write("b", "b", member=f"m{number}", **amount)
    regions.bring_back("a")
    ring.change("a", "ring", "seeds", seeds)
    ring.cut_off("a")
    await regions.start("a")
    await regions.set_clock(CLOSED)


async def test_partitioned_agent_waits_for_its_seed():
    async with stopped_agents("a", "b", links=True) as regions:
        seed = regions.ring["b"].advertise
        await restart_from_before_the_join(regions, [seed])
        read = regions.alarm_reader("a")
        async with following_advice("seeds_unreachable", "restore connectivity", read):
            status, problem = await regions.ask("a", "GET", f"{WINDOW}/final")
            assert (status, problem["code"]) == (404, "not_certified")
            assert seed in problem["detail"]
            regions.ring.heal()
        for name in "ab":
            standings = await final(regions, name)
            assert (standings["total"], standings["conflict"]) == (21, False)


@pytest.mark.parametrize("is_obsolete", [False, True])
async def test_agent_with_peers_waits_for_an_unknown_seed(is_obsolete):
    async with stopped_agents("a", "b", "c") as regions:
        ring = regions.ring
        await regions.start("a")
        ring.change("b", "ring", "seeds", [ring[name].url for name in "ac"])
        await regions.start("b")
        await regions.define("b", rule="sum", windows=DAYS)
        await regions.write("b", "b", member="ann", add=1)
        await regions.set_clock(CLOSED)
        advice = "restore connectivity, or remove obsolete URLs from ring.seeds and restart"
        async with following_advice("seeds_unreachable", advice, regions.alarm_reader("b")):
            assert await regions.metric("b", "tallyring_finals_certified_total") == 0
            if is_obsolete:
                ring.change("b", "ring", "seeds", [ring["a"].url])
                await ring.stop("b")
            await regions.start("b" if is_obsolete else "c")
        standings = await final(regions, "b", total=1)
        assert standings["certificate"]["agents"] == regions.running


async def test_former_url_of_a_known_agent_blocks_nothing():
    async with stopped_agents("a", "b") as regions:
        ring = regions.ring
        for name in "ab":
            await regions.start(name)
        await regions.define("b", rule="sum", windows=DAYS)
        await regions.write("b", "b", member="ann", add=1)
        await eventually(lambda: [*ring["b"].data_dir.rglob(OWNERS_FILE)])
        for name in "ab":
            await ring.stop(name)
        former_url, ring["a"].port = ring["a"].url, free_port(count=ring["a"].shards)
        ring.change("a", "agent", "listen", f"127.0.0.1:{ring['a'].port}")
        ring.change("a", "ring", "advertise", ring["a"].url)
        for name in "ab":
            await regions.start(name)
        assert ring["b"].settings["ring"]["seeds"] == [former_url]
        await regions.set_clock(CLOSED)
        assert (await final(regions, "b"))["certificate"]["agents"] == ["a", "b"]
        _, status = await regions.ask("b", "GET", "/v1/ring")
        assert status["alarms"] == []


async def certify_without_a_writer(regions, rule):
    await restart_from_before_the_join(regions, [], rule)
    await final(regions, "a", total=1, conflict=False)
    regions.ring.heal()
    for name in "ab":
        await final(regions, name, total=1, conflict=True, late=20)


async def test_certificate_that_omits_a_writer_is_a_conflict_until_revised():
    async with stopped_agents("a", "b", links=True) as regions:
        await certify_without_a_writer(regions, "sum")
        advice = "run 'tallyring certify --revise' for each window named in a finals_conflict log"
        async with (
            following_advice("final_conflict", advice, regions.alarm_reader("a")),
            following_advice("final_conflict", advice, regions.alarm_reader("b")),
        ):
            lines = regions.ring["b"].log.read_text().splitlines()
            (event,) = [json.loads(line) for line in lines if '"finals_conflict"' in line]
            await Cli(regions.ring["b"]).says(
                "certify", event["board"], event["window"], "--revise"
            )
        await final(regions, "a", total=21, conflict=False)


async def test_conflict_outlives_the_entries_until_it_is_settled():
    async with stopped_agents("a", "b", links=True) as regions:
        await certify_without_a_writer(regions, "best")
        await regions.set_clock(at(days=5))
        await final(regions, "a", late=0)
        await regions.ring.stop("a")
        await regions.start("a")
        assert (await final(regions, "a"))["conflict"]
        advice = "run 'tallyring approve --as-is'"
        async with (
            following_advice("final_conflict", advice, regions.alarm_reader("a")),
            following_advice("final_conflict", advice, regions.alarm_reader("b")),
        ):
            assert "expired" in await Cli(regions.ring["a"]).fails("certify", "b", DAY, "--revise")
            await Cli(regions.ring["a"]).says("approve", "b", DAY, "--as-is")
        assert (await final(regions, "a"))["conflict"]


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
async def test_agent_that_is_its_only_seed_certifies_and_expires_keys(host):
    async with stopped_agents("a") as regions:
        regions.ring.change("a", "ring", "seeds", [f"http://{host}:{regions.ring['a'].port}/"])
        await regions.start("a")
        await regions.define("b", rule="sum", windows=DAYS)
        await regions.write("a", "b", member="ann", add=1, key="k", at=at())
        assert await regions.records() == {"a": 1}
        await regions.set_clock(CLOSED)
        await final(regions, "a", total=1)
        await eventually(regions.records, equals={"a": 0})


async def test_replicated_retry_in_the_same_region_times_out_again():
    async with stopped_agents("a", "a2", "b") as regions:
        ring = regions.ring
        ring.change("a2", "agent", "region", "a")
        for name in ring.agents:
            ring.change(name, "gossip", "replicated_s", 0.3)
            await regions.start(name)
        await all_met(regions.session, ring)
        await regions.define("b", rule="sum")
        url = path("boards", "b", "entries") + "?ack=replicated"

        async def write(name, key):
            entry = {"member": "ann", "add": 1, "key": key, "at": at()}
            return (await regions.ask(name, "POST", url, entry))[0]

        async def replicated(key):
            return await write("a2", key) == 200

        await eventually(lambda: replicated("first"))
        await regions.kill("b")
        assert await write("a", "second") == 504
        await regions.holds({"b": {"all": {"ann": 2}}})
        assert await write("a2", "second") == 504
        await regions.start("b")
        await eventually(lambda: replicated("second"))
        await regions.holds({"b": {"all": {"ann": 2}}})


async def test_unreachable_peer_has_a_last_success_metric_after_a_restart():
    async with stopped_agents("a", "b") as regions:
        for name in "ab":
            await regions.start(name)
        await all_met(regions.session, regions.ring)
        for name in "ba":
            await regions.ring.stop(name)
        await regions.start("a")
        assert await regions.metric("a", 'tallyring_peer_last_success_ms{peer="b"}') == 0


def peer_in_this_process(ring, seeds=None, **options):
    secret = (ring.folder / "ring.secret").read_bytes()
    return running(ring.folder, "peer", seeds, ring="local", secret=secret, **options)


async def test_wildcard_address_warns_and_raises_an_alarm_once_there_are_peers():
    async with stopped_agents("a") as regions:
        ring = regions.ring
        ring.change("a", "agent", "listen", f"0.0.0.0:{ring['a'].port}")
        ring.change("a", "ring", "advertise", "")
        ring.change("a", "tls", "allow_plaintext", True)
        await regions.start("a")
        assert "advertise_missing" in ring["a"].log.read_text()
        read = regions.alarm_reader("a")
        assert "advertise_missing" not in (await read()).names
        await ring.stop("a")
        async with peer_in_this_process(ring, calls=False) as peer:
            ring.change("a", "ring", "seeds", [peer.url])
            await regions.start("a")
            async with following_advice(
                "advertise_missing", "set ring.advertise and restart", read
            ):
                ring.change("a", "ring", "advertise", ring["a"].url)
                await ring.stop("a")
                await regions.start("a")

            def urls_known_to_peer():
                return [agent.url for agent in peer.peers.others()]

            await eventually(urls_known_to_peer, equals=[ring["a"].url])
            assert "advertise_missing" not in (await read()).names
            await ring.stop("a")


@pytest.fixture
def install_other_tzdata(monkeypatch):
    """Gives the agents in this process other rules for two zones, or with False the right ones."""
    other_rules = {"America/Vancouver": "America/Phoenix", "Europe/Paris": "Africa/Lagos"}

    def install(differs=True):
        rules = other_rules if differs else {}
        monkeypatch.setattr(zone_check, "zone_of", lambda name: zone_of(rules.get(name, name)))

    return install


async def start_with_zones(regions):
    await regions.start("a")
    for board, zone in (("b", "Europe/Paris"), ("c", "Asia/Tokyo")):
        await regions.define(board, rule="sum", windows=[{"name": "hour", "zone": zone}])


async def test_alarm_names_only_zones_in_use_whose_rules_differ(install_other_tzdata):
    install_other_tzdata()
    async with stopped_agents("a") as regions:
        ring = regions.ring
        raised = partial(regions.metric, "a", 'tallyring_alarm_raised{alarm="tzdata_differs"}')
        await start_with_zones(regions)
        async with peer_in_this_process(ring, [ring["a"].url]):
            await eventually(raised, equals=1)
            await ring.stop("a")
            await regions.start("a")
            await eventually(raised, equals=1)
            alarms = (await regions.send("a", "GET", "/v1/ring"))["alarms"]
            assert any("peer (Europe/Paris)" in text for text in alarms)
            await regions.send("a", "DELETE", path("boards", "b"))
            await eventually(raised, equals=0)
            await ring.stop("a")


async def test_tzdata_alarm_clears_when_the_peer_restarts_with_the_same_rules(install_other_tzdata):
    install_other_tzdata()
    async with stopped_agents("a") as regions, AsyncExitStack() as peer_running:
        ring, read = regions.ring, regions.alarm_reader("a")
        await start_with_zones(regions)
        await peer_running.enter_async_context(peer_in_this_process(ring, [ring["a"].url]))
        advice = "install the same tzdata package on every agent and restart"
        async with following_advice("tzdata_differs", advice, read):
            await peer_running.aclose()
            install_other_tzdata(differs=False)
            peer = await peer_running.enter_async_context(
                peer_in_this_process(ring, [ring["a"].url])
            )
        await regions.send("a", "POST", "/v1/counters/x", {"by": 3})
        await eventually(partial(peer.total, "x"), equals=3)
        assert "tzdata_differs" not in (await read()).names | alarms_of(peer.services).names
        await ring.stop("a")
