"""production.md and add-a-region.md run as typed, and the ring survives faults."""

import asyncio
import json
import re
import ssl
import time
from contextlib import suppress
from functools import partial
from pathlib import Path

import psutil
import pytest
from tallyring import Client, Refused

from agent.service.tokens import CHECK_AGAIN_S
from tests.integration.docs.test_docs_screen import DEFINE, SCREEN, WRITE
from tests.integration.machines.fleet import blocks, installation
from tests.integration.machines.game import url_of
from tests.integration.machines.guide import (
    ADD,
    AWS_VARIABLES,
    CHECK,
    CHECK_ADDED,
    CHECK_FILES,
    INSTALL,
    NEW_TOKEN,
    PREPARE,
    REVOKE,
    follow_guide,
    until_backed_up,
)
from tests.waiting import eventually, has_exited

pytestmark = pytest.mark.timeout(900)
(RENEW,) = blocks("security", "Renew certificates")
PORTS = {"agent": 7401, "reader": 7501}


def test_two_regions_take_nine_commands():
    commands = PREPARE + INSTALL + CHECK
    assert len(commands.splitlines()) == 9
    assert not set(commands) & set(";&|<>")
    assert installation("eu", "us") == INSTALL


def with_role(machine, role):
    def matches(process):
        with suppress(psutil.Error):
            if role == "uploader":
                return "piece_upload" in " ".join(process.cmdline())
            if role == "valkey":
                return process.name().endswith("-server")
            return listens(process, PORTS[role])

    processes = machine.processes()
    return processes[:1] if role == "supervisor" else [*filter(matches, processes)]


def listens(process, port):
    """psutil would look at this process's network instead of the machine's."""
    folder = Path(f"/proc/{process.pid}")
    with suppress(OSError):
        rows = [line.split() for line in (folder / "net/tcp").read_text().splitlines()]
        inodes = [row[9] for row in rows if row[1].endswith(f":{port:04X}") and row[3] == "0A"]
        files = {str(descriptor.readlink()) for descriptor in (folder / "fd").iterdir()}
        return any(f"socket:[{inode}]" in files for inode in inodes)
    return False


async def lose_process(game, machine, url, role, *, is_main):
    await eventually(lambda: with_role(machine, role), poll_s=0.2)
    restarts, before = int((await machine.service())["NRestarts"]), with_role(machine, role)
    lost = machine.processes() if is_main else before[-1:]
    before[-1].kill()
    await eventually(lambda: all(map(has_exited, lost)))
    await eventually(lambda: set(with_role(machine, role)) - set(before), poll_s=0.2)
    await game.until_serves(url)
    assert int((await machine.service())["NRestarts"]) == restarts + is_main


async def build_screen(game):
    """Run the screen guide as a game server, which leaves only `create` to the deployment."""
    lines, define = [], re.sub(r"(?m)^game = Client.*", "", DEFINE)
    names = {"print": lambda *words: lines.append(words)}

    async def run(token_name, script):
        token, kind = game.token_of(token_name), partial(Client, after_s=30)
        with game.connect(game.urls[0], token, kind) as names["game"]:
            await asyncio.to_thread(exec, script, names)

    for token_name, script in (("game", define), ("deploy", WRITE)):
        with pytest.raises(Refused) as rejection:
            await run(token_name, script)
        assert rejection.value.code == "forbidden"
    await run("deploy", define)
    await run("game", WRITE + SCREEN)
    assert lines[1] == ("  1. Ann Lee: 30 (winner)",)


async def replace_token(workstation, game):
    old, game.token = game.token, (await workstation.run(NEW_TOKEN)).split()[-1]
    await workstation.run(CHECK_FILES + INSTALL)
    await asyncio.sleep(CHECK_AGAIN_S)  # each shard and reader reloads the file by itself
    await game.until_exact()
    for url in game.urls:
        assert await game.scores(url, old) == game.totals
    async with game.playing():
        assert "restart" not in await workstation.run(REVOKE + INSTALL)
        for url in game.urls:
            await eventually(partial(game.scores, url, old), equals="unauthorized", poll_s=0.2)


async def renew_certificates(workstation, game):
    ports = [("eu", 7401), ("us", 7401), ("ap", 7401), ("ap", 7501)]

    def served():
        return [ssl.get_server_certificate((f"{name}.example.com", port)) for name, port in ports]

    old = await asyncio.to_thread(served)
    await workstation.run(RENEW.replace("eu us", "eu us ap") + installation("eu", "us", "ap"))
    new = [(game.ring / f"{name}.pem").read_text() for name, _ in ports]
    assert not set(old) & set(new)
    await eventually(partial(asyncio.to_thread, served), equals=new, poll_s=0.2)


async def test_the_guides_ring_keeps_exact_totals_through_faults(fleet):
    workstation, eu, us, game = await follow_guide(fleet)
    await build_screen(game)
    async with game.connect(game.urls) as match_server:
        with pytest.raises(Refused) as rejection:
            await match_server.merge_member("guest", into="ann")
    assert rejection.value.code == "forbidden"
    await replace_token(workstation, game)

    (ap,) = await fleet.boot("ap")
    async with game.playing():
        await workstation.run(ADD.replace("ring add", "ring add --readers 2") + INSTALL)
        game.urls.append(url_of("ap", PORTS["reader"]))
        await workstation.until_succeeds(AWS_VARIABLES + CHECK_ADDED, "Healthy: 3", "ap, eu, us")
        assert await game.scores(game.urls[2], game.token_of("match")) == "unauthorized"
        await renew_certificates(workstation, game)

    for machine, url, roles in (
        (eu, game.urls[0], ("uploader", "valkey", "agent")),
        (ap, game.urls[2], ("uploader", "valkey", "reader", "agent", "supervisor")),
    ):
        async with game.playing():
            for role in roles:
                await lose_process(game, machine, url, role, is_main=role == roles[-1])

    async with game.playing():  # every machine reboots, two of them without a clean stop
        await asyncio.gather(us.shut_down(), eu.power_off(), ap.power_off())
        await asyncio.gather(eu.boot(), us.boot(), ap.boot())
        for url in game.urls:
            await game.until_serves(url)
    await workstation.until_succeeds(AWS_VARIABLES + CHECK + CHECK_ADDED, "Healthy: 3")


async def test_the_journal_has_warnings_for_an_outage_but_not_for_a_restart(fleet):
    ring = await follow_guide(fleet)
    _, eu, us, game = ring

    async def warnings(machine):
        lines = await machine.journal(f"-p warning -t tallyring --since @{since}")
        return [json.loads(line) for line in lines.splitlines()]

    await until_backed_up("s3://bucket/prefix", eu)  # an earlier stop rightly warns
    since = time.time()
    async with game.playing():
        await eu.run("sudo systemctl restart tallyring")
    await ring.until_healthy()
    assert await warnings(eu) + await warnings(us) == []

    await us.power_off()
    await eventually(partial(warnings, eu), poll_s=1)
    for warning in await warnings(eu):
        assert (next(iter(warning)), warning["level"]) == ("event", "warning")
