"""A shared cache, such as a CDN, may store public pages and nothing else."""

import os
import re
import shutil
import socket
import subprocess
from collections import Counter

import aiohttp
import pytest
import pytest_asyncio

from agent.api.routes import ROUTES
from cluster.local_ring.agent import free_port
from tests.integration.api.test_api_auth import PAGE as ORIGIN
from tests.integration.api.test_api_auth import TOKENS, call
from tests.integration.docs.test_deploy_programs import PATH
from tests.integration.fixtures.api_rig import running_api
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")
BOARD = "/v1/boards/open"
BOSS = {"Authorization": "Bearer boss"}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def api(tmp_path_factory):
    folder = tmp_path_factory.mktemp("caches")
    (folder / "tokens.toml").write_text(TOKENS)
    async with running_api(folder, tokens_file="tokens.toml", origins=(ORIGIN,)) as api:
        await call(api, "boss", "PUT", BOARD, {"rule": "best", "public": True})
        written = await call(api, "boss", "POST", f"{BOARD}/entries", {"member": "ann", "score": 5})
        await call(api, "boss", "GET", f"{BOARD}/entries?after={written.body['position']}")
        yield api


async def test_every_response_is_private_except_a_public_page(api):
    values = {"board": "open", "window": "all", "member": "ann", "file": "index.html"}
    statuses, shared = Counter(), []
    for route in ROUTES:
        path = re.sub(r"\{(\w+)\}", lambda match: values.get(match[1], "x"), route.path)
        requests = [("OPTIONS", {"Origin": ORIGIN}), (route.method, {})]
        if route.method == "GET":
            requests += [("GET", BOSS), ("HEAD", BOSS)]
        for method, headers in requests:
            async with api.session.request(method, api.url + path, headers=headers) as response:
                statuses[response.status] += 1
                if not response.headers.get("Cache-Control", "").startswith("private, "):
                    shared.append((method, path, headers))
    assert shared == [("GET", f"{BOARD}/entries", {})]
    assert min(statuses[status] for status in (200, 204, 401, 404)) > 0


@pytest.mark.parametrize("origin", [ORIGIN, "https://fans.example"])
async def test_a_public_page_is_the_same_for_every_origin(api, origin):
    page = await api.call("GET", f"{BOARD}/entries", headers={"Origin": origin})
    assert page.headers["Access-Control-Allow-Origin"] == "*"
    assert page.headers["Vary"] == "Authorization"
    assert "ETag" in page.headers["Access-Control-Expose-Headers"]


@pytest.mark.slow
async def test_a_caching_nginx_serves_only_the_public_page_without_a_token(api, tmp_path):
    if (nginx := shutil.which("nginx", path=PATH)) is None:
        pytest.skip("nginx is not installed")
    port, kinds = free_port(), ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    (config := tmp_path / "nginx.conf").write_text(
        f"""{"user root root;" if os.geteuid() == 0 else ""}
        daemon off; master_process off; pid {tmp_path}/pid; events {{}}
        http {{
            {"".join(f"{kind}_temp_path {tmp_path}/{kind};" for kind in kinds)} access_log off;
            proxy_cache_path {tmp_path}/cache keys_zone=pages:1m;
            server {{
                listen 127.0.0.1:{port};
                location / {{
                    proxy_pass {api.url}; proxy_cache pages; proxy_cache_valid any 1h;
                    add_header X-Cache $upstream_cache_status always;
                }}
            }}
        }}"""
    )

    def is_listening():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    async def get(path, headers=None):
        async with session.get(path, headers=headers) as response:
            return response.status, response.headers["X-Cache"]

    with subprocess.Popen([nginx, "-e", "stderr", "-c", config]) as process:  # noqa: ASYNC220
        try:
            await eventually(is_listening)
            async with aiohttp.ClientSession(f"http://127.0.0.1:{port}") as session:
                await eventually(lambda: get(f"{BOARD}/entries"), equals=(200, "HIT"))
                for path in (f"{BOARD}/entries/ann", "/v1/bans", BOARD, "/v1/boards"):
                    assert await get(path, BOSS) == (200, "MISS")
                    assert await get(path) == (401, "MISS")
        finally:
            process.kill()
