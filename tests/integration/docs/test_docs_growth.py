"""The recipe that grows a ring of one region, run as written under continuous writes."""

import asyncio
import os
import sys
import time
from collections import Counter
from itertools import count
from pathlib import Path

import pytest
from tallyring import AsyncClient, Entry

from cluster.local_ring.agent import free_port
from tests.integration.fixtures.command_rig import Cli
from tests.unit.documents import fences, page, sections
from tests.waiting import eventually

MEMBERS = [f"m{number}" for number in range(20)]
NOW = time.time()
SECTION = sections(page("docs/operations/shards.md"), 2)["Grow a ring of one region"]


class Operator:
    def __init__(self, folder, ports):
        self._folder, self._ports = folder, ports
        self._variables = os.environ | {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        }
        self.agents = {}

    async def _spawn(self, line, **options):
        for shown, port in self._ports.items():
            line = line.replace(shown, str(port))
        return await asyncio.create_subprocess_exec(
            "bash", "-c", f"exec {line}", cwd=self._folder, env=self._variables, **options
        )

    async def run(self, script):
        for line in script.strip().splitlines():
            if line.startswith("tallyring agent"):
                self.agents[line.split()[-1]] = await self._spawn(line)
            else:
                assert await (await self._spawn(line)).wait() == 0, line

    async def stop(self, config):
        process = self.agents.pop(config)
        if process.returncode is None:
            process.terminate()
        assert await process.wait() == 0

    async def start_with_four_shards(self, config):
        file = self._folder / config
        lines = [line for line in file.read_text().splitlines() if not line.startswith("shards")]
        lines.insert(lines.index("[ring]") + 1, "shards = 4")
        file.write_text("\n".join(lines))
        await self.run(f"tallyring agent --config {config}")


async def until_status(url, text):
    async def output():
        shown = (await Cli().call("status", "--url", url)).output
        return text in shown or shown

    await eventually(output, equals=True, poll_s=0.2)


async def keeps_backing_up(url, store):
    async def newest_backup_shards():
        listed = await Cli().answers("backups", "list", store, "--region=eu2")
        return listed["backups"][-1]["shards"]

    await until_status(url, "Backups: eu2\nArchive: eu2\n")
    await eventually(newest_backup_shards, equals=4, poll_s=0.2)


def prepare_first_agent(folder, port):
    (folder / "ring.secret").write_text("a secret of at least thirty-two characters")
    (folder / "ring.secret").chmod(0o600)
    (folder / "store").mkdir()
    (folder / "eu.toml").write_text(
        f'[agent]\nname = "eu"\nregion = "eu"\nlisten = "127.0.0.1:{port}"\n'
        'data_dir = "eu"\n[ring]\nname = "game"\nsecret_file = "ring.secret"\n'
        '[redis]\nurl = "embedded"\n[backup]\nto = "store"\n[archive]\nenabled = true\n'
    )


@pytest.mark.timeout(400)
async def test_one_region_grows_without_a_failed_write(tmp_path, monkeypatch):
    monkeypatch.delenv("TALLYRING_RING_SHARDS", raising=False)
    add, split_new, compare, split_old, retire = (fence.body for fence in fences(SECTION))
    ports = {"7401": free_port(count=4), "7411": free_port(count=4)}
    old, new = (f"http://127.0.0.1:{port}" for port in ports.values())
    prepare_first_agent(tmp_path, ports["7401"])
    operator, expected, is_over = Operator(tmp_path, ports), Counter(), asyncio.Event()

    async def write(clients):
        for number in count():
            if is_over.is_set():
                return
            entries = [Entry("xp", member, add=1) for member in MEMBERS[number % 4 :: 4]]
            await clients[0].write(*entries)
            expected.update(entry.member for entry in entries)
            await asyncio.sleep(0.02)

    try:
        await operator.run("tallyring agent --config eu.toml")
        await until_status(old, "Healthy: 1 region")
        async with (
            AsyncClient([old], timeout_s=60) as before,
            AsyncClient([new, old], timeout_s=60) as after,
            asyncio.TaskGroup() as tasks,
        ):
            windows = [{"name": "all"}, {"name": "day", "grace": "3d", "keep": "7d"}]
            await before.define("xp", rule="sum", windows=windows, key_retention="2d")
            for days in (0, 1):  # `previous:day` has entries, also after midnight
                at = round(1_000 * (NOW - days * 86_400))
                await before.write(*(Entry("xp", member, add=1, at=at) for member in MEMBERS))
                expected.update(MEMBERS)
            tasks.create_task(write(clients := [before]))

            await operator.run(add)
            await until_status(new, "Healthy: 2 regions")
            await operator.stop("eu2.toml")
            await operator.run(split_new)
            await operator.start_with_four_shards("eu2.toml")
            await until_status(old, "the next region may stop")
            await operator.run(compare)
            assert len((tmp_path / "new.csv").read_text().splitlines()) == 1 + len(MEMBERS)

            clients[0], written = after, expected.total()
            await eventually(lambda: expected.total() > written + len(MEMBERS))
            await operator.stop("eu.toml")
            await operator.run(split_old)
            await operator.start_with_four_shards("eu.toml")
            await until_status(new, "Healthy: 2 regions")
            await operator.run(retire)
            assert await operator.agents["eu.toml"].wait() == 0
            is_over.set()

        async def scores():
            async with AsyncClient([new]) as game:
                top = await game.top("xp", limit=100, window="all")
            return {row.member: row.score for row in top.entries}

        await eventually(scores, equals=expected)
        await until_status(new, "Healthy: 1 region")
        await keeps_backing_up(new, tmp_path / "store")
    finally:
        for config in [*operator.agents]:
            await operator.stop(config)
