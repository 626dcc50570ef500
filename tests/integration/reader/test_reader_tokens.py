"""The agents decide who may write through a reader of a sharded ring."""

import re
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from types import SimpleNamespace

import aiohttp
import pytest
import pytest_asyncio
from msgspec.structs import replace

from agent.api.http.problem import problem_response
from agent.config import load
from agent.errors import Refused
from agent.reader.services import reader_services
from agent.service.counters import AddToCounter, CounterAdd, add_to_counter
from agent.service.dispatch import dispatch
from agent.service.tokens import LOOPBACK, read_tokens
from bench import rank_servers
from bench.local_reader import LocalReader
from cluster.local_ring.ring import LocalRing
from tests.integration.api.test_api_auth import TOKENS, token
from tests.integration.fixtures.local_ring_rig import members
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")
NAMES = [members(shard, 1)[0] for shard in range(2)]
LEAKED = token("leaked", "submit")
ROTATED = token("rotated", "submit").replace("rotated", "leaked")  # the same name


class Region:
    def __init__(self, agent, session, tokens_file):
        self.agent, self.session, self.tokens_file = agent, session, tokens_file

    def set_tokens(self, text, path=None):
        (staged := self.tokens_file.with_name("staged")).write_text(text)
        staged.replace(path or self.tokens_file)

    @asynccontextmanager
    async def reader(self, tokens_file):
        """A reader with the agent's settings, but another tokens file or none."""
        own = SimpleNamespace(folder=self.agent.folder, config=self.agent.folder / "reader.toml")
        setting = f'tokens_file = "{tokens_file}"' if tokens_file else ""
        own.config.write_text(re.sub("tokens_file.*", setting, self.agent.config.read_text()))
        async with LocalReader(own) as reader:
            yield reader

    async def request(self, method, url, secret, body=None):
        headers = {"Authorization": f"Bearer {secret}"} if secret else {}
        async with self.session.request(method, url, json=body, headers=headers) as response:
            return response.status, await response.text()

    async def write(self, url, secret):
        """The statuses of one write to each shard."""
        urls = [f"{url}/v1/counters/{name}" for name in NAMES]
        return {(await self.request("POST", each, secret, {"by": 1}))[0] for each in urls}

    async def until_shards_respond(self, secret, status):
        for shard in range(2):
            url = f"http://127.0.0.1:{self.agent.port + shard}"
            await eventually(partial(self.write, url, secret), equals={status}, poll_s=0.1)

    async def tokens_differ(self, reader):
        _, text = await self.request("GET", f"{reader.url}/metrics", "reader")
        return re.findall(r"^tallyring_reader_tokens_differ\S* (\d)", text, re.MULTILINE)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def region(tmp_path_factory):
    folder = tmp_path_factory.mktemp("tokens")
    (tokens_file := folder / "agents.toml").write_text(TOKENS + LEAKED)
    settings = {"ring": {"shards": 2}, "auth": {"tokens_file": str(tokens_file)}}
    async with AsyncExitStack() as stack:
        redis = await rank_servers.start_server(stack, folder / "redis", "--save", "")
        ring = LocalRing([], settings=settings, redis_urls={"eu": redis.url})
        agent = await (await stack.enter_async_context(ring)).add("eu", start=False)
        ring.launch("eu")
        region = Region(
            agent, await stack.enter_async_context(aiohttp.ClientSession()), tokens_file
        )
        async with LocalReader(agent):  # it is ready once shard 0 is
            await region.until_shards_respond("game", 200)
        yield region


async def test_token_that_the_agents_revoked_cannot_write_through_a_reader(region, tmp_path):
    (own_file := tmp_path / "reader.toml").write_text(LEAKED + TOKENS)
    async with region.reader(own_file) as reader:
        differ = partial(region.tokens_differ, reader)
        assert await region.write(reader.url, "leaked") == {200}
        before = await differ()

        region.set_tokens(TOKENS + ROTATED)
        await region.until_shards_respond("leaked", 401)
        assert await region.write(reader.url, "leaked") == {401}
        assert await region.write(reader.url, "game") == {200}
        assert before == ["0"]
        await eventually(differ, equals=["1"], poll_s=0.1)
        await eventually(lambda: "reader_tokens_differ" in reader.log.read_text())

        region.set_tokens(TOKENS + ROTATED, own_file)
        await eventually(differ, equals=["0"], poll_s=0.1)
        assert await region.write(reader.url, "rotated") == {200}


async def test_reader_without_tokens_leaves_writes_to_the_agents(region):
    async with region.reader(None) as reader:
        for secret, status in ((None, 401), ("reader", 403), ("game", 200)):
            assert await region.write(reader.url, secret) == {status}
        assert await region.tokens_differ(reader) == ["1"]


@pytest.mark.parametrize("name", NAMES)
async def test_shard_checks_the_token_before_a_reader_knows_of_a_change(region, name):
    tokens = {each.name: each for each in read_tokens(region.tokens_file)}
    game = tokens["game"]
    async with AsyncExitStack() as stack:
        services = reader_services(stack, load(region.agent.config))
        await eventually(services.refresh_policy)

        async def add(caller):
            request = AddToCounter(name, CounterAdd(by=1))
            return (await dispatch(services, caller, add_to_counter, request)).value

        before = await add(game)
        for caller, status in (
            (LOOPBACK, 401),
            (replace(game, sha256="1" * 64), 401),
            (replace(game, sha256=tokens["reader"].sha256), 403),  # the scope was withdrawn
            (replace(game, sha256=tokens["season"].sha256), 403),  # the board was withdrawn
        ):
            with pytest.raises(Refused) as raised:
                await add(caller)
            response = problem_response(raised.value)
            assert response.status == status
            assert ("WWW-Authenticate" in response.headers) == (status == 401)
        assert await add(replace(game, name="renamed")) == before + 1
