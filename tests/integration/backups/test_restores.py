"""Restores and rewinds use what a backup records about its origin and its gaps."""

import asyncio
import json
import shutil
import time
from contextlib import asynccontextmanager
from itertools import count

import aiohttp
import pytest

from agent.backups.bucket import Bucket
from agent.backups.catalog import complete_backups
from agent.backups.erasure_list import download_erasures
from agent.entry import rfc3339
from cluster.local_ring.agent import free_port
from cluster.local_ring.ring import LocalRing
from tests.integration.backups.test_backup_rings import ALARM
from tests.integration.fixtures.backups import has_all_writes
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import (
    SETTINGS,
    SUM,
    add,
    all_met,
    answer,
    define,
    metric,
    send,
    show,
)
from tests.waiting import eventually

pytestmark = pytest.mark.parametrize("shards", [1, 2])


async def fails_with(session, agent, text):
    """Whether the backup alarm gives this cause. A slow first attempt is reported as overdue."""
    status = await Cli(agent).call("status")
    return text in status.output and await metric(session, agent, ALARM)


class Site:
    """A ring with scheduled backups in a folder."""

    def __init__(self, ring, session, store):
        self.ring, self.session, self.store = ring, session, store

    def backups(self, region, after_ms=0):
        stored = complete_backups(Bucket(str(self.store)).objects())
        return [each for each in stored if each.region == region and each.taken_ms > after_ms]

    async def next_backup(self, region, *, is_complete=True):
        """The first one that is scheduled after now."""
        now_ms = time.time_ns() // 1_000_000

        def later():
            return [
                each
                for each in self.backups(region)
                if each.scheduled_ms > now_ms
                and has_all_writes(self.store, each.parts) == is_complete
            ]

        await eventually(later, poll_s=0.1)
        return later()[0]

    async def restart_for_a_backup(self, *names):
        """With a long interval that has just begun, so that no other backup follows."""
        for name in (names := names or [*self.ring.agents]):
            await self.ring.stop(name)
        now_ms = time.time_ns() // 1_000_000
        begin_s, every_s = next(
            (begin_s, every_s)
            for begin_s in count(now_ms // 1_000 + 1)
            for every_s in range(600, 9_999)
            if begin_s % every_s == 0
        )
        await eventually(lambda: time.time() > begin_s)
        for name in names:
            self.ring.change(name, "backup", "every", f"{every_s}s")
        await asyncio.gather(*map(self.ring.start, names))
        for name in names:
            await eventually(lambda name=name: self.backups(name, now_ms), poll_s=0.1)

    async def start(self):
        await asyncio.gather(*map(self.ring.start, self.ring.agents))

    async def stop(self):
        for name in self.ring.agents:
            await self.ring.stop(name)

    async def restore(self, name, when, *options):
        shutil.rmtree(self.ring[name].data_dir)
        config = self.ring[name].config
        return await Cli().says("restore", self.store, when, "--config", config, *options)

    async def abandoned(self):
        listed = (await Cli().answers("backups", "list", self.store))["backups"]
        return {(each["region"], each["taken_at"]) for each in listed if each["abandoned"]}


@asynccontextmanager
async def site_of(names, shards, tmp_path, every, extra=None, **options):
    (store := tmp_path / "store").mkdir()
    settings = SETTINGS | {
        "ring": SETTINGS["ring"] | {"shards": shards},
        "backup": {"to": str(store), "every": every},
    }
    for section, values in (extra or {}).items():
        settings[section] = settings.get(section, {}) | values
    async with (
        LocalRing(names, settings=settings, **options) as ring,
        aiohttp.ClientSession() as session,
    ):
        await all_met(session, ring)
        await define(session, ring, SUM)
        yield Site(ring, session, store)


async def bad_day(site):
    """Ann has 42 in one backup of each region, and 1,000,042 in the next."""
    ring, session = site.ring, site.session
    await add(session, ring["eu"], "ann", 42)
    await settled(ring)
    for name in ring.agents:
        await site.next_backup(name)
    await site.stop()
    good_ms = time.time_ns() // 1_000_000
    for name in ring.agents:
        ring.change(name, "backup", "to", "")
    await site.start()
    await add(session, ring["us"], "ann", 1_000_000)
    await settled(ring)
    for name in ring.agents:
        ring.change(name, "backup", "to", str(site.store))
    await site.restart_for_a_backup()
    await site.stop()
    bad = {(name, rfc3339(site.backups(name)[-1].taken_ms)) for name in ring.agents}
    return rfc3339(good_ms), bad


async def test_discarded_writes_do_not_return_with_latest(shards, tmp_path):
    async with site_of(("eu", "us"), shards, tmp_path, "2s") as site:
        ring, session = site.ring, site.session
        good_at, bad = await bad_day(site)
        assert await site.abandoned() == set()

        await site.restore("eu", good_at)
        assert await site.abandoned() >= bad
        now = rfc3339(time.time_ns() // 1_000_000)
        verified = await Cli().answers("backups", "verify", site.store, now, "--region", "eu")
        assert verified["backups"][0]["taken_at"] <= good_at
        line = ("restore", site.store, "latest", "--config", ring["us"].config)
        assert "--region eu" in await Cli().fails(*line)
        await site.restore("us", good_at)
        assert "is abandoned" in await site.restore("eu", "latest")  # before any new backup

        restored_ms = time.time_ns() // 1_000_000
        await site.start()
        await show(session, ring, {"ann": 42})
        for name in ring.agents:
            await eventually(lambda name=name: site.backups(name, restored_ms), poll_s=0.1)
        assert await site.abandoned() >= bad
        await ring.stop("us")
        assert "abandoned" not in await site.restore("us", "latest")
        await ring.start("us")
        await settled(ring)
        await show(session, ring, {"ann": 42})


async def test_restoring_one_agent_abandons_nothing_once_it_has_caught_up(shards, tmp_path):
    async with site_of(("eu", "us"), shards, tmp_path, "2s") as site:
        good_at, _ = await bad_day(site)
        await site.restore("eu", good_at)
        await site.ring.start("us")
        await site.ring.start("eu")
        await show(site.session, site.ring, {"ann": 1_000_042})
        await eventually(site.abandoned, equals=set(), poll_s=0.2)


@pytest.mark.parametrize("source", ["scheduled", "file", "file, then split"])
async def test_erasures_are_repeated_before_serving(shards, source, tmp_path):
    async with site_of(("eu",), shards, tmp_path, "14d") as site:
        ring, session, eu = site.ring, site.session, site.ring["eu"]
        for member in ("ann", "eve", "mallory"):
            await add(session, eu, member, 1)
        await site.restart_for_a_backup()
        await Cli().says("backup", file := tmp_path / "file", "--config", eu.config)
        receipts = {}
        for member in ("eve", "mallory"):
            receipts[member] = await send(session, eu, "DELETE", f"/v1/members/{member}")

        def stored():
            bucket = Bucket(str(site.store))
            return len([*download_erasures(bucket, bucket.objects(), "local").entries()])

        await eventually(stored, equals=2, poll_s=0.1)
        ring.kill("eu")
        shutil.rmtree(eu.data_dir)
        replaced = eu.databases
        arguments = [site.store, "latest"] if source == "scheduled" else [file]
        await Cli().says("restore", *arguments, "--config", eu.config)
        if source == "file, then split":
            eu.port = free_port(count=2 * shards)
            ring.change("eu", "agent", "listen", f"127.0.0.1:{eu.port}")
            ring.change("eu", "ring", "advertise", eu.url)
            ring.change("eu", "ring", "machines", [eu.url])
            ring.change("eu", "ring", "shards", 2 * shards)
            await Cli().says("ring", "split", "--config", eu.config)
            for database in replaced:
                for path in database.parent.glob(f"{database.name}*"):
                    path.unlink()
        restored_ms = time.time_ns() // 1_000_000
        await ring.start("eu")
        for member, receipt in receipts.items():
            path = f"/v1/members/{member}"
            assert (await send(session, eu, "GET", path))["erased_at"] == receipt["erased_at"]
            entry = {"member": member, "add": 1}
            _, problem = await answer(session, eu, "POST", "/v1/boards/b/entries", entry)
            assert problem["code"] == "member_erased"
        await show(session, ring, {"ann": 1})
        await eventually(lambda: site.backups("eu", restored_ms), poll_s=0.1)

        async def is_purged():
            return (await send(session, eu, "GET", "/v1/members/mallory"))["purged"]

        await eventually(is_purged, poll_s=0.1)
        await ring.stop("eu")
        assert not any(b"mallory" in database.read_bytes() for database in eu.databases)
        (stored_list,) = site.store.glob("*/*/erasures/*")
        assert b"mallory" not in stored_list.read_bytes()
        stored_list.write_bytes(stored_list.read_bytes()[:-1])
        line = ("restore", site.store, "latest", "--config", eu.config)
        assert "erasures/eu is corrupt" in await Cli().fails(*line)


async def test_a_receipt_shows_whether_the_hash_is_stored(shards, tmp_path):
    async with site_of(("eu",), shards, tmp_path, "2s") as site:
        session, eu = site.session, site.ring["eu"]

        async def is_backed_up(member):
            return (await send(session, eu, "GET", f"/v1/members/{member}"))["backed_up"]

        await send(session, eu, "DELETE", "/v1/members/eve")
        await eventually(lambda: is_backed_up("eve"), poll_s=0.1)
        folder = site.store / "local/eu/erasures"
        folder.rename(tmp_path / "erasures")
        folder.touch()  # uploads fail
        assert (await send(session, eu, "DELETE", "/v1/members/mallory"))["backed_up"] is False
        await eventually(lambda: metric(session, eu, ALARM))
        assert (await is_backed_up("eve"), await is_backed_up("mallory")) == (True, False)
        assert "backed up: not yet" in await Cli(eu).says("erase", "mallory", "--receipt")
        folder.unlink()
        await eventually(lambda: is_backed_up("mallory"), poll_s=0.1)
        bucket = Bucket(str(site.store))
        assert len([*download_erasures(bucket, bucket.objects(), "local").entries()]) == 2

        await site.ring.stop("eu")
        site.ring.change("eu", "backup", "to", "")
        await site.ring.start("eu")
        assert await is_backed_up("eve") is None


async def test_changes_to_send_count_every_shard(shards, tmp_path):
    """A rollback relies on this number to drain a region."""
    async with site_of(("eu", "us"), shards, tmp_path, "14d") as site:
        ring, session, eu = site.ring, site.session, site.ring["eu"]

        async def to_send():
            members = (await send(session, eu, "GET", "/v1/ring"))["members"]
            return next(it["contact"]["rows_behind"] for it in members if it["name"] == "us")

        await settled(ring)
        await ring.stop("us")
        before = await to_send()
        for number in range(20):
            await add(session, eu, f"p{number}", 1)
        assert await to_send() >= before + 20


async def test_an_empty_ring_replaces_no_backup_and_can_restore_itself(shards, tmp_path):
    async with site_of(("eu",), shards, tmp_path, "2s") as site:
        ring, session, eu = site.ring, site.session, site.ring["eu"]
        await add(session, eu, "ann", 42)
        await site.next_backup("eu")
        ring.kill("eu")
        shutil.rmtree(eu.data_dir)
        ring.change("eu", "backup", "restore", "")
        await ring.start("eu")
        started_ms = time.time_ns() // 1_000_000
        await eventually(lambda: fails_with(session, eu, "this ring started empty"))
        assert site.backups("eu", started_ms) == []

        ring.kill("eu")
        shutil.rmtree(eu.data_dir)
        ring.change("eu", "backup", "restore", "latest")
        await ring.start("eu")
        await show(session, ring, {"ann": 42})
        await add(session, eu, "ann", 8)
        await ring.stop("eu")
        await ring.start("eu")  # the setting applies only without a database
        await show(session, ring, {"ann": 50})
        await site.next_backup("eu")


async def test_an_empty_agent_prefers_a_peer_to_a_backup(shards, tmp_path):
    async with site_of(("eu", "us"), shards, tmp_path, "14d") as site:
        ring, us = site.ring, site.ring["us"]
        await add(site.session, ring["eu"], "ann", 42)
        await eventually(lambda: site.backups("us"))
        ring.kill("us")
        shutil.rmtree(us.data_dir)
        await ring.start("us")
        await show(site.session, ring, {"ann": 42})
        assert "started_from_backup" not in us.log.read_text()


@pytest.mark.parametrize("source", ["scheduled", "file"])
async def test_a_rewind_rejects_a_backup_from_a_partition(shards, source, tmp_path):
    async with site_of(("eu", "us"), shards, tmp_path, "3s", links=True) as site:
        ring, session, cli = site.ring, site.session, Cli(site.ring["eu"])

        async def back_up(name):
            """The values of --from and --to that select a new backup of `eu`."""
            if source == "file":
                await Cli().says("backup", tmp_path / name, "--config", ring["eu"].config)
                return tmp_path / name, tmp_path / name
            backup = await site.next_backup("eu", is_complete=name != "during")
            return rfc3339(backup.taken_ms), rfc3339(backup.scheduled_ms)

        async def rewind(start, end, *options):
            line = ("board", "rewind", "b", "--from", start, "--to", end, "--json", *options)
            result = await cli.call(*line)
            return result.exit_code, json.loads(result.stdout)

        await add(session, ring["us"], "ann", 42)
        start, _ = await back_up("before")
        ring.cut_off("us")
        await add(session, ring["eu"], "ann", 1_000)
        await add(session, ring["us"], "ann", 2_000)
        during = await back_up("during")
        ring.heal()
        await settled(ring)
        _, end = await back_up("after")

        code, document = await rewind(start, during[1])
        assert (code, document["error"]["lacks"]) == (1, ["us"])
        if source == "scheduled":
            assert during[1] < document["error"]["alternative"] <= end
            end = document["error"]["alternative"]
        code, document = await rewind(during[0], end)
        assert (code, document["error"]["lacks"]) == (1, ["us"])
        await show(session, ring, {"ann": 3_042})
        _, preview = await rewind(start, during[1], "--allow-incomplete", "--dry-run")
        assert preview["windows"][0]["largest"][0]["score"] == 2_042
        assert (await rewind(start, end))[0] == 0
        await show(session, ring, {"ann": 42})
