"""docs/operations/add-a-region.md extends a ring that has no ring folder, on loopback."""

import asyncio
import os
import re
import shutil
import sys
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from pathlib import Path

import pytest

from agent.config import load
from bench.rank_servers import start_server
from cluster.local_ring.agent import free_port
from tests.integration.docs.test_docs_proxies import CONFIG, CREDENTIALS
from tests.integration.docs.test_docs_recipes import Terminal
from tests.unit.documents import ROOT, fences, page
from tests.waiting import eventually

_, CHECK, ADD = (each.body for each in fences(page("docs/operations/add-a-region.md")))
ISSUE = "tallyring tls init ap=ap.example.com --dir ~/ring"
START = "tallyring agent --config /etc/tallyring/agent.toml"
PATH = f"{Path(sys.executable).parent}:{os.environ['PATH']}"


async def attempt(script):
    """The exit code and output of a script."""
    process = await asyncio.create_subprocess_exec(
        *("bash", "-euc", script),
        env=os.environ | {"PATH": PATH},
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    output, _ = await process.communicate()
    return process.returncode, output.decode()


async def until_succeeds(script, *parts):
    async def outcome():
        code, output = await attempt(script)
        return (code == 0 and all(part in output for part in parts)) or output

    await eventually(outcome, equals=True, poll_s=0.5)


async def stop(process):
    with suppress(ProcessLookupError):
        process.terminate()
    assert await process.wait() == 0


class Machines:
    """Stands in for the machines of `eu` and `ap`, each with its own folders, port and Redis."""

    def __init__(self, folder, stack, shards):
        self.folder, self._stack, self._terminal = folder, stack, Terminal(ROOT, "")
        self.ports = {region: free_port(count=shards) for region in ("eu", "ap")}
        self.redis_urls = {}
        (folder / "bucket").mkdir()

    async def start_redis(self, region, name):
        server = await start_server(self._stack, self.folder / name, "--save", "")
        self.redis_urls[region] = server.url

    def local(self, text, region="ap"):
        text = re.sub(r"(\w+)\.example\.com:7401", lambda m: f"127.0.0.1:{self.ports[m[1]]}", text)
        text = re.sub(r'rediss://[^" ]+', self.redis_urls[region], text)
        for shown, real in {
            "0.0.0.0:7401": f"127.0.0.1:{self.ports[region]}",
            "/etc/tallyring": self.folder / region,
            "/var/lib/tallyring": self.folder / f"{region}-var",
            "~/ring": self.folder / "ring",
            "s3://bucket/prefix": self.folder / "bucket",
        }.items():
            text = text.replace(shown, str(real))
        assert set(re.findall(r"://([^:/]+)", text)) <= {"127.0.0.1"}
        return text

    def command(self, region, arguments):
        login = CHECK.splitlines()[0]
        return self.local(f"{login}\ntallyring {arguments} --url https://{region}.example.com:7401")

    async def run(self, script):
        await self._terminal.run(self.local(script))

    async def start_agent(self, region):
        process = await self._terminal.start(f"exec {self.local(START, region)}")
        self._stack.push_async_callback(stop, process)
        return process


async def configure_ap(machines, config):
    """Only the files that the dry run lists are copied."""
    await machines.run(ISSUE)
    (ap := machines.folder / "ap").mkdir()
    (ap / "eu.toml").write_text(machines.local(config))
    listen = f"--listen 127.0.0.1:{machines.ports['ap']}"  # the test binds no wildcard
    add = f"{machines.local(ADD).strip()} {listen}"
    code, output = await attempt(add)
    missing = set(re.findall(rf"{ap}/([\w.]+\w)", output))
    assert (code, missing) == (1, {"ring.secret", "tokens.toml", "ca.pem", "ap.pem", "ap.key"})
    for name in missing:
        shutil.copy(machines.folder / "ring" / name, ap)
    code, output = await attempt(add)
    assert (code, "warning" in output, (ap / "agent.toml").exists()) == (0, False, False), output
    await machines.run(add.replace(" --dry-run", ""))
    return ap / "agent.toml"


@pytest.mark.timeout(300)
@pytest.mark.parametrize("shards", [1, 2])
async def test_a_new_region_replaces_the_first_and_keeps_its_backups(shards, tmp_path, monkeypatch):
    monkeypatch.delenv("TALLYRING_RING_SHARDS", raising=False)
    config = CONFIG.replace("[ring]", f"[ring]\nshards = {shards}")
    config += 'upload_every = "1s"\n[archive]\nenabled = true\n'
    async with AsyncExitStack() as stack:
        machines = Machines(tmp_path, stack, shards)
        for region in machines.ports:
            await machines.start_redis(region, f"redis-{region}")
        await machines.run(CREDENTIALS)
        shutil.copytree(tmp_path / "ring", tmp_path / "eu")
        (tmp_path / "eu/agent.toml").write_text(machines.local(config, "eu"))
        eu = await machines.start_agent("eu")
        await until_succeeds(machines.command("eu", "status"), "Healthy")
        await machines.run(machines.command("eu", "board define points --rule sum"))
        await machines.run(machines.command("eu", "add points ann 148"))

        file = await configure_ap(machines, config)
        old, new = load(tmp_path / "eu/agent.toml"), load(file)
        assert new.redis == replace(old.redis, url=machines.redis_urls["ap"])
        assert new.agent.data_dir == tmp_path / "ap-var/data"
        ap = await machines.start_agent("ap")
        lines = "Healthy: 2", "Backups: ap, eu\n", "Archive: ap, eu\n"
        await until_succeeds(machines.local(CHECK), *lines)

        await machines.run(machines.command("eu", "ring leave --force"))
        assert await eu.wait() == 0
        await machines.run(machines.command("ap", "add points ann 1004"))
        await until_succeeds(machines.command("ap", "status"), "all writes are uploaded")
        await until_succeeds(f"tallyring backups verify {new.backup.to} latest", "retired")

        await stop(ap)
        shutil.rmtree(new.agent.data_dir)
        await machines.start_redis("ap", "redis-empty")
        file.write_text(file.read_text().replace(new.redis.url, machines.redis_urls["ap"]))
        await machines.run(f"tallyring restore {new.backup.to} latest --config {file}")
        await machines.start_agent("ap")
        await until_succeeds(machines.command("ap", "rank points ann"), " 1152 ")
