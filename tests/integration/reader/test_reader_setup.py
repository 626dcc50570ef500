"""A reader with TLS, tokens and Redis replicas, and the settings that it rejects."""

import socket
import tomllib
from contextlib import AsyncExitStack, suppress
from functools import partial

import aiohttp
import pytest

from bench import rank_servers
from bench.local_reader import LocalReader
from cluster.local_ring.agent import free_port
from cluster.local_ring.ring import LocalRing
from tests.integration.api.test_api_auth import TOKENS
from tests.integration.docs.test_docs_recipes import Terminal, scripts
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import ask
from tests.integration.fixtures.tls_rig import strict_context
from tests.unit.documents import fences, page
from tests.waiting import eventually

ENTRIES = "/v1/boards/cup/entries"


async def test_reader_with_tls_tokens_and_replicas(tmp_path):
    await Cli().says("tls", "init", "eu", "--dir", tmp_path)
    (tmp_path / "tokens.toml").write_text(TOKENS)
    files = {"cert_file": "eu.pem", "key_file": "eu.key", "ca_file": "ca.pem"}
    settings = {
        "ring": {"shards": 1},
        "auth": {"tokens_file": str(tmp_path / "tokens.toml")},
        "tls": {name: str(tmp_path / file) for name, file in files.items()} | {"mutual": True},
        "redis": {"read": "replica"},
    }
    connector = aiohttp.TCPConnector(ssl=strict_context(tmp_path / "ca.pem"))
    async with (
        rank_servers.sentinels(tmp_path / "redis") as redis,
        LocalRing([], settings=settings, redis_urls={"eu": redis.url}) as ring,
        aiohttp.ClientSession(connector=connector) as session,
    ):
        agent = await ring.add("eu", start=False)
        ring.change("eu", "ring", "advertise", agent.url.replace("http:", "https:"))
        ring.launch("eu")
        async with LocalReader(agent) as reader:

            async def ask(token, method, path, body=None, scheme="https"):
                url = f"{scheme}://127.0.0.1:{reader.port}"
                headers = {"Authorization": f"Bearer {token}"} if token else {}
                async with session.request(method, url + path, json=body, headers=headers) as it:
                    return it.status, await it.json()

            async def scores(token, query=""):
                _, page = await ask(token, "GET", ENTRIES + query)
                return [(row["score"], row.get("data")) for row in page.get("entries", ())]

            board, entry = {"rule": "best", "public": True}, {"member": "a", "score": 1, "data": 7}
            assert (await ask("game", "PUT", "/v1/boards/cup", board))[0] == 403
            assert (await ask("boss", "PUT", "/v1/boards/cup", board))[0] == 200
            assert (await ask("", "POST", ENTRIES, entry))[0] == 401
            assert (await ask("game", "POST", ENTRIES, entry))[0] == 200
            await eventually(partial(scores, "reader"), equals=[(1, 7)], poll_s=0.1)
            await eventually(partial(scores, ""), equals=[(1, None)], poll_s=0.1)
            for token, status in (("", 401), ("season", 403), ("reader", 200)):
                assert (await ask(token, "GET", f"{ENTRIES}/a"))[0] == status
            assert (await ask("reader", "GET", ENTRIES, scheme="http"))[0] == 403, "plaintext"

            # A replica that has lost its primary must not be read for long.
            primary = await redis.primary()
            for server in redis.servers:
                if server is not primary and (await server.ask("ROLE"))[0] == b"slave":
                    await server.ask("CONFIG", "SET", "masterauth", "wrong")
            await primary.ask("CLIENT", "KILL", "TYPE", "replica")
            assert (await ask("game", "POST", ENTRIES, entry | {"score": 2}))[0] == 200
            await eventually(partial(scores, "reader"), equals=[(2, 7)], poll_s=0.1)


async def test_new_reader_is_ready_only_after_reaching_redis(tmp_path):
    """Otherwise a rollout with a wrong password would replace every working reader."""
    async with AsyncExitStack() as stack:
        redis = await rank_servers.start_server(stack, tmp_path / "redis", "--save", "")
        readers_port = free_port()
        settings = {
            "ring": {"shards": 1},
            "agent": {"readers": 1, "readers_listen": f"127.0.0.1:{readers_port}"},
            "redis": {"url": redis.url.replace("://", "://late:hunter2@")},
        }
        ring = LocalRing([], settings=settings, redis_urls={"eu": redis.url})
        await stack.enter_async_context(ring)
        session = await stack.enter_async_context(aiohttp.ClientSession())
        reader = LocalReader(await ring.add("eu", start=False))
        ring.launch("eu")
        reader.launch()
        stack.push_async_callback(reader.stop)

        async def reasons(query="", url=reader.url):
            with suppress(aiohttp.ClientConnectionError):
                status, readiness = await ask(session, "GET", f"{url}/readyz{query}")
                assert status == (503 if readiness["reasons"] else 200)
                return readiness["reasons"]

        await eventually(partial(reasons, "?for=writes"), equals=[], poll_s=0.1)
        rejected = (
            "ranks: this reader has not reached Redis yet"
            " (AuthenticationError: check the username and password in redis.url)"
        )
        await eventually(reasons, equals=[rejected], poll_s=0.1)
        assert await reasons("?for=reads") == [rejected]
        supervised = partial(reasons, url=f"http://127.0.0.1:{readers_port}")
        await eventually(supervised, equals=[], poll_s=0.1)

        await ring.stop("eu")  # so that Redis stays empty
        await redis.ask("ACL", "SETUSER", "late", "on", ">hunter2", "~*", "+@all")
        await eventually(reasons, equals=[], poll_s=0.1)
        assert await redis.ask("DBSIZE") == 0

        redis.kill()

        def has_failed_poll():
            lines = reader.log.read_text().splitlines()
            return any("watermark" in line and f":{redis.port}" in line for line in lines)

        await eventually(has_failed_poll, poll_s=0.1)
        assert await reasons() == []
        assert await reasons("?for=reads") == ["ranks: reads are failing"]


async def test_commands_of_the_manual(tmp_path):
    """The reader of one page serves the public board of the other."""
    port = free_port()
    supervised, start = (fence.body for fence in fences(page("docs/operations/readers.md")))
    (publish,) = scripts("docs/operations/security.md", "Public boards")
    async with AsyncExitStack() as stack:
        redis = await rank_servers.start_server(stack, tmp_path / "redis", "--save", "")
        settings = {"ring": {"shards": 1}, "redis": tomllib.loads(supervised)["redis"]}
        ring = LocalRing(["eu"], settings=settings, redis_urls={"eu": redis.url})
        await stack.enter_async_context(ring)
        session = await stack.enter_async_context(aiohttp.ClientSession())
        url = f"http://127.0.0.1:{port}"
        terminal = Terminal(tmp_path, url)
        start = start.replace("eu.toml", str(ring["eu"].config)).replace(" 8", " 2")
        process = await terminal.start("exec " + start.replace("0.0.0.0:7501", f"127.0.0.1:{port}"))
        try:

            async def status(path, **headers):
                with suppress(aiohttp.ClientConnectionError):
                    async with session.get(url + path, headers=headers) as response:
                        return response.status

            await eventually(partial(status, "/readyz"), equals=200, poll_s=0.1)
            await Cli(ring["eu"]).says("board", "define", "points", "--rule", "sum")
            foreign = partial(status, "/v1/boards/points/entries", Origin="https://fans.example")
            assert await foreign() in (403, 503)
            await terminal.run(publish.replace("7401", str(port)))
            await eventually(foreign, equals=200, poll_s=0.1)
            await Cli(ring["eu"]).says("board", "update", "points", "--unset", "public")
            await eventually(foreign, equals=403, poll_s=0.1)
        finally:
            process.terminate()
            assert await process.wait() == 0


@pytest.mark.parametrize(
    ("url", "listen", "named"),
    [
        ("embedded", "127.0.0.1:0", "redis.url: a reader needs an external Redis"),
        ("redis://127.0.0.1:1", "7501", "--listen: expected HOST:PORT"),
        ("redis://127.0.0.1:1", "127.0.0.1:{taken}", "--listen: 127.0.0.1:"),
    ],
)
async def test_unusable_settings_are_named(tmp_path, url, listen, named):
    (tmp_path / "ring.secret").write_text("0" * 64)
    (config := tmp_path / "eu.toml").write_text(
        '[agent]\nregion = "eu"\n[ring]\nname = "r"\nsecret_file = "ring.secret"\n'
        f'[redis]\nurl = "{url}"\n'
    )
    with socket.create_server(("127.0.0.1", 0), reuse_port=True) as other:
        listen = listen.format(taken=other.getsockname()[1])
        result = await Cli().call("reader", "--config", config, "--listen", listen, "--processes=2")
    assert result.exit_code != 0
    assert named in result.stderr
    assert sorted(path.name for path in tmp_path.iterdir()) == ["eu.toml", "ring.secret"]
