"""Agent processes back up by themselves, and the manual's recipes restore them."""

import asyncio
import os
import shutil
import socket
import sys
from contextlib import AsyncExitStack, asynccontextmanager
from math import inf
from pathlib import Path

import aiohttp
import psutil
import pytest
from redis.asyncio import Redis

from agent.backups.bucket import Bucket
from agent.backups.catalog import complete_backups, finished_parts
from agent.backups.s3_store import PART_BYTES
from agent.errors import AccessDenied, StoreError
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import (
    SETTINGS,
    SUM,
    add,
    all_met,
    define,
    member_of,
    metric,
    ring_of,
    scores,
    show,
)
from tests.integration.fixtures.projection_rig import valkey
from tests.integration.fixtures.regions_rig import at
from tests.integration.fixtures.s3 import (
    KEY_ID,
    RING_ONLY_KEY_ID,
    SECRET,
    s3,  # noqa: F401
    s3_environment,
)
from tests.integration.shards.test_several_machines import BOARD, divided_regions
from tests.unit.documents import fences, page, sections
from tests.waiting import eventually

ALARM = 'tallyring_alarm_raised{alarm="backup"}'
AGE = "tallyring_backup_age_seconds"


@asynccontextmanager
async def running(*names, backup=None, **options):
    settings = SETTINGS | {"ring": SETTINGS["ring"] | {"shards": 1}, "backup": backup or {}}
    async with (
        LocalRing(names, settings=settings, **options) as ring,
        aiohttp.ClientSession() as session,
    ):
        yield ring, session


async def enable_backups(ring, name, url):
    await ring.stop(name)
    ring.change(name, "backup", "to", url)
    ring.change(name, "backup", "every", "14d")
    await ring.start(name)


async def back_up_once(ring, session, name, url):
    """Restart an agent with backups enabled, and return the time of its first one."""
    await enable_backups(ring, name, url)

    async def taken_at():
        return (await ring_of(session, ring[name]))["backup"]["taken_at"]

    await eventually(taken_at)
    return await taken_at()


def scripts(name, heading, replacements):
    for fence in fences(sections(page(f"docs/operations/{name}.md"), 2)[heading]):
        if fence.info != "sh":
            continue
        script = fence.body
        for shown, real in replacements.items():
            script = script.replace(shown, str(real))
        yield script


async def run(script, folder):
    """Run a recipe: `tallyring` in this process, and other commands in a shell."""
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    for line in script.splitlines():
        if line.startswith("tallyring "):
            await Cli().says(*line.split()[1:])
        else:
            shell = await asyncio.create_subprocess_shell(line, cwd=folder, env={"PATH": path})
            assert await shell.wait() == 0, line


async def test_a_region_on_two_machines_is_restored_from_s3(s3, tmp_path, monkeypatch):  # noqa: F811
    url, cli = s3, Cli()
    final = f"{BOARD}/windows/day:{at()[:10]}/final"
    async with divided_regions(tmp_path, "eu") as machines:
        ring = machines.ring
        await machines.play_a_day()
        _, standings = await machines.ask("eu-1", "GET", final)
        entries = [{"member": each["member"], "add": 7} for each in standings["entries"]]
        await machines.succeeds("eu-1", "POST", f"{BOARD}/entries", {"entries": entries})

        await enable_backups(ring, "eu-2", url)
        await eventually(lambda: finished_parts(Bucket(url).objects()), poll_s=0.1)
        assert await cli.answers("backups", "list", url) == {"backups": []}
        async with aiohttp.ClientSession() as session:
            taken_at = await back_up_once(ring, session, "eu-1", url)
        (listed,) = (await cli.answers("backups", "list", url))["backups"]
        assert (listed["taken_at"], listed["shards"], len(listed["agents"])) == (taken_at, 2, 2)
        assert "Last good backup of eu-1: " in (await Cli(ring["eu-1"]).call("status")).output
        restore = ("restore", url, "latest", "--config", ring["eu-1"].config)
        assert "stop it first" in await cli.fails(*restore)

        for name, agent in ring.agents.items():
            ring.kill(name)
            shutil.rmtree(agent.data_dir)
            ring.change(name, "backup", "to", "")
        async with Redis.from_url(agent.redis_url) as client:
            await client.flushall()
        with monkeypatch.context() as patch:  # sudo passes on no keys
            keys = f"AWS_ACCESS_KEY_ID={KEY_ID}\nAWS_SECRET_ACCESS_KEY='{SECRET}'\n"
            patch.delenv("AWS_ACCESS_KEY_ID")
            patch.delenv("AWS_SECRET_ACCESS_KEY")
            # Without keys, the library must not turn to a cloud's metadata service.
            patch.setenv("AWS_METADATA_ENDPOINT", os.environ["AWS_ENDPOINT_URL"])
            for agent in ring.agents.values():
                agent.config.with_name("backup.env").write_text(keys)
                real = {"s3://bucket/prefix": url, "/etc/tallyring/agent.toml": agent.config}
                for heading in ("List and verify", "Restore"):
                    (script,) = scripts("backups", heading, real | {"sudo ": ""})
                    await run(script, ring.folder)
        await machines.start(*ring.agents)
        await machines.set_clocks()
        kept = {field: standings[field] for field in ("certificate", "entries")}
        await machines.succeeds("eu-2", "GET", final, **kept)
        await machines.succeeds("eu-2", "GET", f"{BOARD}/entries", total=len(entries))
        _, shown = await machines.ask("eu-2", "GET", f"{BOARD}/entries")
        assert {row["score"] for row in shown["entries"]} == {7}

        monkeypatch.setenv("AWS_ACCESS_KEY_ID", RING_ONLY_KEY_ID)
        assert "--ring" in await cli.fails("backups", "list", url)
        assert await cli.answers("backups", "list", url, "--ring", "local") == {"backups": [listed]}
        await ring.stop("eu-1")
        await cli.says(*restore)


@pytest.mark.parametrize("folder", ["_journal/local", "_archive/local", "other-ring"])
def test_the_s3_server_enforces_the_policy(s3, folder):  # noqa: F811
    with pytest.raises(AccessDenied):
        Bucket(s3).folders(folder)
    with pytest.raises(AccessDenied):
        Bucket(s3).write(f"{folder}/key", b"x")


def test_s3_transfers_an_object_of_several_parts(s3, tmp_path):  # noqa: F811
    bucket, content = Bucket(f"{s3}/local/large"), os.urandom(PART_BYTES + 1_000)
    (tmp_path / "file").write_bytes(content)
    with (tmp_path / "file").open("rb") as file:
        bucket.write("a/b", file)
    assert b"".join(bucket.read("a/b")) == content
    bucket.delete(["a/b", "a/b"])
    assert bucket.objects() == {}


def test_s3_errors_name_the_cause_without_credentials(s3):  # noqa: F811
    with (
        s3_environment(os.environ["AWS_ENDPOINT_URL"], secret="wrong-secret"),
        pytest.raises(StoreError, match="SignatureDoesNotMatch") as raised,
    ):
        Bucket(s3).objects()
    assert not any(word in str(raised.value) for word in (KEY_ID, "wrong-secret"))


async def test_a_stalled_or_rejecting_store_raises_the_alarm_and_writes_continue():
    """The store repeats the request in its response, as S3 does for a wrong signature."""
    stalled, released = asyncio.Event(), asyncio.Event()

    async def respond(reader, writer):
        request = await reader.readuntil(b"\r\n\r\n")
        stalled.set()
        await released.wait()
        body = b"%b %b<Error><Code>QuotaExceeded</Code>" % (KEY_ID.encode(), request)
        writer.write(b"HTTP/1.1 403 Forbidden\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))
        writer.close()

    async with AsyncExitStack() as stack:
        server = await stack.enter_async_context(await asyncio.start_server(respond, "127.0.0.1"))
        stack.callback(released.set)
        stack.enter_context(
            s3_environment(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}")
        )
        backup = {"to": "s3://bucket", "every": "1s", "restore": ""}
        ring, session = await stack.enter_async_context(running("eu", backup=backup))
        agent = ring["eu"]
        await stalled.wait()
        await define(session, ring, SUM)
        await add(session, agent, "ann", 1)
        await eventually(lambda: metric(session, agent, ALARM))
        assert await metric(session, agent, AGE) == inf
        assert "overdue" in (await Cli(agent).call("status")).output

        released.set()
        await eventually(lambda: "QuotaExceeded" in agent.log.read_text())
        await add(session, agent, "ann", 2)
        await show(session, ring, {"ann": 3})
        status = (await Cli(agent).call("status")).output
        assert "QuotaExceeded" in status
        assert not any(word in status + agent.log.read_text() for word in (KEY_ID, SECRET))


async def test_the_backup_process_does_not_outlive_a_killed_agent():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.setblocking(False)
        with s3_environment(f"http://127.0.0.1:{silent.getsockname()[1]}"):
            async with running("eu", backup={"to": "s3://bucket", "restore": ""}) as (ring, _):
                connection, _ = await asyncio.get_running_loop().sock_accept(silent)
                with connection:
                    children = psutil.Process(ring["eu"].process.pid).children()
                    assert any("agent.backups.upload" in each.cmdline() for each in children)
                    ring.kill("eu")
                    while await asyncio.get_running_loop().sock_recv(connection, 65_536):
                        pass


async def test_backups_resume_repeat_and_expire(tmp_path):
    (store := tmp_path / "store").touch()
    backup = {"to": str(store), "every": "2s", "keep": "2s", "restore": ""}
    async with running("eu", backup=backup) as (ring, session):
        agent = ring["eu"]
        await eventually(lambda: "background_loop_failed" in agent.log.read_text())
        assert await metric(session, agent, ALARM) == 1
        store.unlink()

        def stored():
            return complete_backups(Bucket(str(store)).objects()) if store.exists() else []

        await eventually(stored)
        first = stored()[0]
        await eventually(lambda: first not in stored())
        assert stored()
        assert await metric(session, agent, AGE) < inf
        await eventually(lambda: metric(session, agent, ALARM), equals=0)


async def test_the_runbook_restores_a_whole_ring_behind_a_new_secret(tmp_path):
    """`us` is out of reach at first, and the Redis of `eu` keeps the bad ranks."""
    url = str(tmp_path / "store")
    async with (
        valkey(tmp_path) as redis,
        running("eu", "us", redis_urls={"eu": redis.url}) as (ring, session),
    ):
        eu, us = ring["eu"], ring["us"]

        async def restore(agent, *options):
            await ring.stop(agent.name)
            ring.change(agent.name, "ring", "secret_file", "../new.secret")
            agent.data_dir.rename(f"{agent.data_dir}.old")
            await Cli().says("restore", url, taken_at, "--config", agent.config, *options)
            await ring.start(agent.name)

        await all_met(session, ring)
        await define(session, ring, SUM)
        await add(session, eu, "ann", 40)
        await add(session, us, "ann", 2)
        await settled(ring)
        taken_at = await back_up_once(ring, session, "eu", url)
        await add(session, us, "ann", 1_000_000)
        await add(session, eu, "bot", 1_000_000)
        await show(session, ring, {"ann": 1_000_042, "bot": 1_000_000})

        (ring.folder / "new.secret").write_text("a new secret for the restored ring")
        await restore(eu)

        async def rejection():
            return (await member_of(session, us, "eu"))["contact"]["last_error_code"]

        await eventually(rejection, equals="unauthorized")
        await eventually(lambda: scores(session, eu), equals={"ann": 42})
        await add(session, eu, "ann", 8)
        await restore(us, "--region", "eu")
        await all_met(session, ring)
        await settled(ring)
        await show(session, ring, {"ann": 50})
        async with Redis.from_url(redis.url) as client:
            assert await client.zrange(eu.keys("b:all")[0], 0, -1) == [b"ann"]
