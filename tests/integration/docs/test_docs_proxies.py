"""The production layout of 0.7.0 keeps working: a reader's own unit, nginx and an external Redis.

It runs on loopback, with the recipes of proxies.md and the one for moving to another Redis.
"""

import asyncio
import json
import re
import shlex
import shutil
import ssl
from contextlib import AsyncExitStack, suppress
from functools import partial

import aiohttp
import pytest

from agent.ranks.embedded import as_agent
from bench.rank_servers import start_server
from cluster.local_ring.agent import free_port
from tests.integration.docs.test_docs_recipes import Terminal, scripts
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.proxy_rig import DEBIAN_LIMITS, NGINX_BUILDS, reverse_proxy
from tests.unit.documents import ROOT, fences, page, sections
from tests.waiting import eventually

PAGE = "docs/operations/proxies.md"
CREDENTIALS = """mkdir -m 700 ~/ring
sh deploy/secrets.sh ~/ring
tallyring tls init eu=eu.example.com --dir ~/ring
"""
CONFIG = """[agent]
region = "eu"
listen = "0.0.0.0:7401"
data_dir = "/var/lib/tallyring/data"
[ring]
name = "production"
secret_file = "ring.secret"
advertise = "https://eu.example.com:7401"
seeds = ["https://eu.example.com:7401"]
[redis]
url = "rediss://tallyring:PASSWORD@redis.internal:6379/0"
details = true
[auth]
tokens_file = "tokens.toml"
[tls]
cert_file = "eu.pem"
key_file = "eu.key"
ca_file = "ca.pem"
[backup]
to = "s3://bucket/prefix"
continuous = true
restore = "latest"
"""
CHECK = """export TALLYRING_TOKEN="$(cat ~/ring/operator.token)" TALLYRING_CA_FILE=~/ring/ca.pem
tallyring status --url https://eu.example.com:7401
tallyring board define points --rule sum --url https://eu.example.com
tallyring add points ann 30 --url https://eu.example.com
tallyring backups verify s3://bucket/prefix latest
"""
ANN = "/v1/boards/points/entries/ann"


async def stop(process):
    if process.returncode is None:
        process.terminate()
    assert await process.wait() == 0


def service_commands():
    for name in ("tallyring", "tallyring-reader"):
        unit = f"deploy/{name}.service"
        yield name, re.search("ExecStart=/opt/tallyring/bin/(.*)", page(unit))[1]


async def served_certificate(port):
    return await asyncio.to_thread(ssl.get_server_certificate, ("127.0.0.1", port))


def counts_as_agent(metrics):
    """Whether the dashboard's first panel selects a scrape, apart from its `instance`."""
    expression = json.loads(page("deploy/grafana.json"))["panels"][0]["targets"][0]["expr"]
    name, selector = re.search(r"(\w+){(.*)}", expression).groups()
    required = re.findall(r'(\w+)="(.*?)"', selector)
    samples = re.findall(rf"(?m)^{name}{{(.*)}}", metrics)
    assert samples
    labels = (dict(re.findall(r'(\w+)="(.*?)"', sample)) for sample in samples)
    return any(all(each.get(key, "") == value for key, value in required) for each in labels)


class Layout:
    """A region, with loopback ports and folders in place of the manual's names and paths."""

    def __init__(self, folder):
        self.folder, self.ring, self.terminal = folder, folder / "ring", Terminal(ROOT, "")
        self.ports = {("eu", shown): free_port() for shown in ("7401", "7501", None)}
        self.commands, self._processes = dict(service_commands()), {}
        self.session = None

    def local(self, text, region="eu"):
        ports, bucket = self.ports, str(self.folder / "bucket")
        text = re.sub(
            r"//(\w+)\.example\.com(?::(\d+))?", lambda m: f"//127.0.0.1:{ports[m.groups()]}", text
        )
        text = re.sub(r"0\.0\.0\.0:(\d+)", lambda m: f"127.0.0.1:{ports[region, m[1]]}", text)
        text = re.sub("/(etc|var/lib)/tallyring", str(self.folder / region), text)
        text = text.replace("~/ring", str(self.ring)).replace("s3://bucket/prefix", bucket)
        assert set(re.findall(r"://(?:[^/@\s]*@)?([^:/]+)", text)) <= {"127.0.0.1"}
        return text

    async def start(self, unit, region="eu"):
        command = self.local(self.commands[unit], region)
        self._processes[region, unit] = await self.terminal.start(f"exec {command}")

    async def stop(self, unit, region="eu"):
        await stop(self._processes[region, unit])

    async def get(self, port, path):
        async with self.session.get(f"https://127.0.0.1:{port}{path}") as response:
            return await response.text()

    async def field(self, port, path, *names):
        with suppress(aiohttp.ClientConnectionError, KeyError):
            value = json.loads(await self.get(port, path))
            for name in names:
                value = value[name]
            return value


async def renew_certificates(layout, nginx):
    (renew,) = fences(sections(page("docs/operations/security.md"), 3)["Renew certificates"])
    (reload, show), port = scripts(PAGE, "Reload")[0].splitlines(), layout.ports["eu", None]
    old = await served_certificate(port)
    assert reload in await Cli().says(*shlex.split(layout.local(renew.body))[1:])
    new = (layout.ring / "eu.pem").read_text()
    await Terminal(layout.ring, "").run(layout.local("cp eu.pem eu.key /etc/tallyring/"))
    for shown in ("7401", "7501"):
        served = partial(served_certificate, layout.ports["eu", shown])
        await eventually(served, equals=new, poll_s=0.2)
    assert await served_certificate(port) == old != new
    await layout.terminal.run(reload.replace("nginx", shlex.join(map(str, nginx.args))))
    await eventually(partial(served_certificate, port), equals=new, poll_s=0.2)
    assert "eu.example.com:443" in show
    await layout.terminal.run(show.replace("eu.example.com:443", f"127.0.0.1:{port}"))


async def move_to_another_redis(layout, redis):
    (recipe,) = scripts("docs/operations/redis.md", "Move to another Redis")
    ready, *steps = layout.local(recipe).splitlines()
    steps.append("systemctl restart tallyring-reader")
    agent, reader = layout.ports["eu", "7401"], layout.ports["eu", "7501"]
    score = partial(layout.field, reader, ANN, "score")

    async def stale_shards():
        metrics = await layout.get(reader, "/metrics")
        return {*map(float, re.findall(r"(?m)^tallyring_reader_stale_shards\S* (.*)", metrics))}

    file = layout.folder / "eu/agent.toml"
    file.write_text(re.sub(r'redis://[^"]+', as_agent(redis.url), file.read_text()))
    for step in steps:
        unit = step.removeprefix("systemctl restart ")
        if unit == "tallyring-reader":
            url = f"https://127.0.0.1:{agent}/v1/boards/points/entries"
            async with layout.session.post(url, json={"member": "ann", "add": 5}) as response:
                assert response.status == 200
            await eventually(stale_shards, equals={1}, poll_s=0.2)
            assert await score() == 30
        if unit in layout.commands:
            await layout.stop(unit)
            await layout.start(unit)
        else:
            await layout.terminal.run(f"{ready}\n{step}")
    await eventually(score, equals=35, poll_s=0.2)
    await eventually(stale_shards, equals={0}, poll_s=0.2)
    assert await redis.ask("ZCARD", "lb:{s0}:points:all") == 1


async def start_proxy(stack, layout, program, routing, region):
    folder = layout.folder / region
    (folder / "nginx.conf").write_text(DEBIAN_LIMITS)
    install, reload = re.sub(r"/etc/nginx(/conf\.d)?", str(folder), routing).strip().rsplit("\n", 1)
    assert reload == "nginx -s reload"
    install = install.replace("tallyring/eu", f"tallyring/{region}")
    await layout.terminal.run(layout.local(install, region))
    site, limits = (folder / "tallyring.conf").read_text(), (folder / "nginx.conf").read_text()
    streams, connections, files = (
        int(re.search(rf"(?m)^\s*{name} (\d+);", limits + site)[1])
        for name in (r"limit_conn \w+", "worker_connections", "worker_rlimit_nofile")
    )
    assert 4 * streams <= connections < files
    shown = {"port": None, "agent_port": "7401", "reader_port": "7501"}
    ports = {name: layout.ports[region, port] for name, port in shown.items()}
    proxy = reverse_proxy(program, None, site=site, limits=limits, reloads=True, **ports)
    return stack.enter_context(proxy)


@pytest.mark.parametrize("proxy", NGINX_BUILDS)
async def test_separate_services_behind_nginx(proxy, tmp_path):
    layout, (routing,) = Layout(tmp_path), scripts(PAGE, "Set up nginx")
    ring, ports, field = layout.ring, layout.ports, layout.field
    (tmp_path / "bucket").mkdir()

    await layout.terminal.run(layout.local(CREDENTIALS))
    async with AsyncExitStack() as stack:
        redis = await start_server(stack, tmp_path / "redis", "--save", "")
        shutil.copytree(ring, tmp_path / "eu")
        config = re.sub(r'rediss://[^"]+', as_agent(redis.url), CONFIG)
        (tmp_path / "eu/agent.toml").write_text(layout.local(config))
        for unit in layout.commands:
            await layout.start(unit)
            stack.push_async_callback(layout.stop, unit)
        nginx = await start_proxy(stack, layout, proxy, routing, "eu")

        token = (ring / "operator.token").read_text().strip()
        session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(ssl=ssl.create_default_context(cafile=ring / "ca.pem")),
            headers={"Authorization": f"Bearer {token}"},
        )
        layout.session = await stack.enter_async_context(session)

        for port in ports.values():
            await eventually(partial(field, port, "/readyz?for=ranks", "ready"), poll_s=0.2)
        status = partial(field, ports["eu", "7401"], "/v1/ring")
        await eventually(partial(status, "backup", "taken_at"), poll_s=0.2)
        await eventually(partial(status, "problems"), equals=[], poll_s=0.2)
        await layout.terminal.run(layout.local(CHECK))
        await eventually(partial(field, ports["eu", None], ANN, "score"), equals=30, poll_s=0.2)
        assert counts_as_agent(await layout.get(ports["eu", "7401"], "/metrics"))
        assert not counts_as_agent(await layout.get(ports["eu", "7501"], "/metrics"))
        await renew_certificates(layout, nginx)
        if proxy == NGINX_BUILDS[0]:  # this recipe does not depend on the proxy
            redis = await start_server(stack, tmp_path / "redis-new", "--save", "")
            await move_to_another_redis(layout, redis)
