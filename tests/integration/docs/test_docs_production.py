"""docs/operations/production.md runs on loopback, with a folder in place of the bucket.

The commands that need root are not run. The test starts the commands of the units that they enable.
"""

import json
import re
import shutil
import ssl
from contextlib import AsyncExitStack, suppress
from functools import partial

import aiohttp
import pytest

from cluster.local_ring.agent import free_port
from cluster.local_ring.rank_servers import start_server
from tests.integration.docs.test_docs_recipes import Terminal
from tests.integration.fixtures.proxy_rig import DEBIAN_LIMITS, NGINX_BUILDS, reverse_proxy
from tests.unit.documents import ROOT, fences, page
from tests.waiting import eventually

REGIONS = ("eu", "us")


async def stop(process):
    process.terminate()
    assert await process.wait() == 0


def service_commands(script):
    """The command of each unit that a script installs and enables."""
    for name in re.search(r"systemctl enable --now (.*)", script)[1].split():
        unit = f"deploy/{name}.service"
        assert unit in script
        assert re.search(r"useradd .* (\w+)", script)[1] in re.findall("User=(.*)", page(unit))
        yield re.search("ExecStart=/opt/tallyring/bin/(.*)", page(unit))[1]


@pytest.mark.parametrize("proxy", [*NGINX_BUILDS, None])
async def test_go_to_production(proxy, tmp_path):
    blocks = (fence.body for fence in fences(page("docs/operations/production.md")))
    credentials, config, services, routing, check, scrape = blocks
    ports = {(region, shown): free_port() for region in REGIONS for shown in ("7401", "7501")}
    for region in REGIONS:  # without a proxy, clients use the reader
        ports[region, None] = free_port() if proxy else ports[region, "7501"]
    ring, terminal = tmp_path / "ring", Terminal(ROOT, "")
    (bucket := tmp_path / "bucket").mkdir()

    def local(text, region="eu"):
        text = re.sub(
            r"//(\w+)\.example\.com(?::(\d+))?", lambda m: f"//127.0.0.1:{ports[m.groups()]}", text
        )
        text = re.sub(r"0\.0\.0\.0:(\d+)", lambda m: f"127.0.0.1:{ports[region, m[1]]}", text)
        text = re.sub("/(etc|var/lib)/tallyring", str(tmp_path / region), text)
        text = text.replace("~/ring", str(ring)).replace("s3://bucket/prefix", str(bucket))
        assert set(re.findall(r"://([^:/]+)", text)) <= {"127.0.0.1"}
        return text

    await terminal.run(local(credentials))
    async with AsyncExitStack() as stack:
        for region in REGIONS:
            redis = await start_server(stack, tmp_path / f"redis-{region}", "--save", "")
            (folder := tmp_path / region).mkdir()
            for name in ("ring.secret", "tokens.toml", "ca.pem", f"{region}.pem", f"{region}.key"):
                shutil.copy(ring / name, folder)
            own = re.sub(r'(= "(?:https://)?)eu\b', rf"\g<1>{region}", config)
            own = re.sub(r'rediss://[^"]+', redis.url, own)
            (folder / "agent.toml").write_text(local(own, region))
            for command in service_commands(services):
                process = await terminal.start(f"exec {local(command, region)}")
                stack.push_async_callback(stop, process)
            if proxy:
                (folder / "nginx.conf").write_text(DEBIAN_LIMITS)
                script = re.sub(r"/etc/nginx(/conf\.d)?", str(folder), routing)
                install, reload = script.strip().rsplit("\n", 1)
                assert reload == "nginx -s reload"
                await terminal.run(
                    local(install.replace("tallyring/eu", f"tallyring/{region}"), region)
                )
                site = (folder / "tallyring.conf").read_text()
                limits = (folder / "nginx.conf").read_text()
                streams, connections, files = (
                    int(re.search(rf"(?m)^\s*{name} (\d+);", limits + site)[1])
                    for name in (r"limit_conn \w+", "worker_connections", "worker_rlimit_nofile")
                )
                assert 4 * streams <= connections < files
                shown = {"port": None, "agent_port": "7401", "reader_port": "7501"}
                own_ports = {name: ports[region, port] for name, port in shown.items()}
                stack.enter_context(
                    reverse_proxy(proxy, None, site=site, limits=limits, **own_ports)
                )

        token = (ring / "operator.token").read_text().strip()
        session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(ssl=ssl.create_default_context(cafile=ring / "ca.pem")),
            headers={"Authorization": f"Bearer {token}"},
        )
        await stack.enter_async_context(session)

        async def field(port, path, *names):
            with suppress(aiohttp.ClientConnectionError, KeyError):
                async with session.get(f"https://127.0.0.1:{port}{path}") as response:
                    value = json.loads(await response.text())
                for name in names:
                    value = value[name]
                return value

        for port in ports.values():
            await eventually(partial(field, port, "/readyz?for=ranks", "ready"), poll_s=0.2)
        for region in REGIONS:
            status = partial(field, ports[region, "7401"], "/v1/ring")
            await eventually(partial(status, "backup", "taken_at"), poll_s=0.2)
            await eventually(partial(status, "problems"), equals=[], poll_s=0.2)
        await terminal.run(local(check + scrape))
        score = partial(field, ports["us", None], "/v1/boards/points/entries/ann", "score")
        await eventually(score, equals=30, poll_s=0.2)
