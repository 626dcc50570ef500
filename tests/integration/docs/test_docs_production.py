"""docs/operations/production.md runs on loopback, with a folder in place of the bucket.

The commands that need root are not run. The test starts the commands of the units that they enable.
The guide to a leaderboard screen then runs with the page's tokens, and the recipes for renewing
certificates and moving to another Redis run on the same regions.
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
from tallyring import Client, Refused

from agent.ranks.embedded import as_agent
from cluster.local_ring.agent import free_port
from cluster.local_ring.rank_servers import start_server
from tests.integration.docs.test_docs_recipes import Terminal, scripts
from tests.integration.docs.test_docs_screen import DEFINE, SCREEN, WRITE
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.proxy_rig import DEBIAN_LIMITS, NGINX_BUILDS, reverse_proxy
from tests.unit.documents import ROOT, fences, page
from tests.waiting import eventually

REGIONS = ("eu", "us")
ANN = "/v1/boards/points/entries/ann"


async def stop(process):
    if process.returncode is None:
        process.terminate()
    assert await process.wait() == 0


def service_commands(script):
    """The name and command of each unit that a script installs and enables."""
    for name in re.search(r"systemctl enable --now (.*)", script)[1].split():
        unit = f"deploy/{name}.service"
        assert unit in script
        assert re.search(r"useradd .* (\w+)", script)[1] in re.findall("User=(.*)", page(unit))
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
    """The two regions, with loopback ports and folders in place of the manual's names and paths."""

    def __init__(self, folder, proxy, services):
        self.folder, self.ring, self.terminal = folder, folder / "ring", Terminal(ROOT, "")
        self.ports = {(name, shown): free_port() for name in REGIONS for shown in ("7401", "7501")}
        for region in REGIONS:  # without a proxy, clients use the reader
            self.ports[region, None] = free_port() if proxy else self.ports[region, "7501"]
        self.commands, self._processes = dict(service_commands(services)), {}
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


async def create_credentials(layout, script):
    """Run the script, and return the tokens that it prints, by name."""
    output = layout.folder / "tokens.txt"
    await layout.terminal.run(f"exec 2> {output}\n{layout.local(script)}")
    names = re.findall(r"(?m)^tallyring token (\w+)", script)
    tokens = re.findall(r"(?im)^.*token.*: (\S+)$", output.read_text())
    return dict(zip(names, tokens, strict=True))


async def build_screen(layout, tokens):
    """Run the screen guide as a game server, which leaves only `create` to the deployment."""
    url, lines = f"https://127.0.0.1:{layout.ports['eu', None]}", []
    connect = partial(Client, url, ca_file=layout.ring / "ca.pem", timeout_s=60, after_s=30)
    define = re.sub(r"(?m)^game = Client.*", "", DEFINE)
    names = {"print": lambda *words: lines.append(words)}

    async def run(token_name, script):
        with connect(token=tokens[token_name]) as names["game"]:
            await asyncio.to_thread(exec, script, names)

    for token_name, script in (("game", define), ("deploy", WRITE)):
        with pytest.raises(Refused) as rejection:
            await run(token_name, script)
        assert rejection.value.code == "forbidden"
    await run("deploy", define)
    await run("game", WRITE + SCREEN)
    assert lines[1] == ("  1. Ann Lee: 30 (winner)",)


async def renew_certificates(layout, nginx):
    renew, install, show = scripts("docs/operations/tls.md", "Renew certificates")
    (copy, reload), port = install.splitlines(), layout.ports["eu", None]
    old = await served_certificate(port)
    assert reload in await Cli().says(*shlex.split(layout.local(renew))[1:])
    new = (layout.ring / "eu.pem").read_text()
    await Terminal(layout.ring, "").run(layout.local(copy))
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
    edit, ready, *steps = layout.local(
        re.sub(r'rediss://[^"]+', as_agent(redis.url), recipe)
    ).splitlines()
    agent, reader = layout.ports["eu", "7401"], layout.ports["eu", "7501"]
    score = partial(layout.field, reader, ANN, "score")

    async def stale_shards():
        metrics = await layout.get(reader, "/metrics")
        return {*map(float, re.findall(r"(?m)^tallyring_reader_stale_shards\S* (.*)", metrics))}

    await layout.terminal.run(edit)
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


@pytest.mark.parametrize("proxy", [*NGINX_BUILDS, None])
async def test_go_to_production(proxy, tmp_path):
    blocks = (fence.body for fence in fences(page("docs/operations/production.md")))
    credentials, config, services, routing, check, scrape = blocks
    layout, proxies = Layout(tmp_path, proxy, services), {}
    ring, ports, field = layout.ring, layout.ports, layout.field
    (tmp_path / "bucket").mkdir()

    tokens = await create_credentials(layout, credentials)
    async with AsyncExitStack() as stack:
        for region in REGIONS:
            redis = await start_server(stack, tmp_path / f"redis-{region}", "--save", "")
            (folder := tmp_path / region).mkdir()
            for name in ("ring.secret", "tokens.toml", "ca.pem", f"{region}.pem", f"{region}.key"):
                shutil.copy(ring / name, folder)
            own = re.sub(r'(= "(?:https://)?)eu\b', rf"\g<1>{region}", config)
            own = re.sub(r'rediss://[^"]+', as_agent(redis.url), own)
            (folder / "agent.toml").write_text(layout.local(own, region))
            for unit in layout.commands:
                await layout.start(unit, region)
                stack.push_async_callback(layout.stop, unit, region)
            if proxy:
                proxies[region] = await start_proxy(stack, layout, proxy, routing, region)

        token = (ring / "operator.token").read_text().strip()
        session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(ssl=ssl.create_default_context(cafile=ring / "ca.pem")),
            headers={"Authorization": f"Bearer {token}"},
        )
        layout.session = await stack.enter_async_context(session)

        for port in ports.values():
            await eventually(partial(field, port, "/readyz?for=ranks", "ready"), poll_s=0.2)
        for region in REGIONS:
            status = partial(field, ports[region, "7401"], "/v1/ring")
            await eventually(partial(status, "backup", "taken_at"), poll_s=0.2)
            await eventually(partial(status, "problems"), equals=[], poll_s=0.2)
        await layout.terminal.run(layout.local(check + scrape))
        await eventually(partial(field, ports["us", None], ANN, "score"), equals=30, poll_s=0.2)
        assert counts_as_agent(await layout.get(ports["eu", "7401"], "/metrics"))
        assert not counts_as_agent(await layout.get(ports["eu", "7501"], "/metrics"))
        await build_screen(layout, tokens)

        if proxy:
            await renew_certificates(layout, proxies["eu"])
        else:
            redis = await start_server(stack, tmp_path / "redis-new", "--save", "")
            await move_to_another_redis(layout, redis)
