"""The commands for counters, feeds, histories and item boards, on two shards."""

from contextlib import AsyncExitStack

import pytest
import pytest_asyncio
from redis.asyncio import Redis

from bench.rank_servers import start_server
from cluster.commands.common.api import Api
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.regions_rig import SETTINGS
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def agent():
    settings = SETTINGS | {"ring": SETTINGS["ring"] | {"shards": 2}}
    settings["projection"] = {"sliding_s": 600}
    async with LocalRing(("eu",), settings=settings) as ring:
        Api(ring["eu"].url, None, False).send("POST", "/v1/clock", {"now": "2040-01-02T12:00:00Z"})
        yield ring["eu"]


@pytest.fixture
def cli(agent):
    return Cli(agent)


@pytest_asyncio.fixture(loop_scope="module")
async def old_redis(tmp_path):
    async with AsyncExitStack() as stack:
        server = await start_server(stack, tmp_path / "valkey")
        url = f"redis://127.0.0.1:{server.port}/0"
        yield url, await stack.enter_async_context(Redis.from_url(url))


async def listed(cli, prefix, *options):
    page = await cli.answers("counters", "list", "--prefix", prefix, *options)
    return {row["name"]: row["value"] for row in page["counters"]}


async def test_set_delete_and_count_again(cli):
    assert await cli.says("counter", "list", "--by", 2) == "list: 2\n"
    assert await cli.says("counters", "set", "list", -5) == "list: 2 -> -5\n"
    rows = (await cli.answers("counters", "get", "list", "absent"))["counters"]
    assert rows == [{"name": "list", "value": -5}, {"name": "absent", "value": 0}]
    assert await cli.says("counters", "delete", "list") == "list: -5 -> deleted\n"
    assert await listed(cli, "list") == {}
    assert (await cli.call("counter", "list")).stdout == "list: 0\n"
    assert await cli.says("counter", "list", "--by", 1) == "list: 1\n"
    mistake = await cli.call("counter", "set", "home", 5)
    assert (mistake.exit_code, "counters set" in mistake.stderr) == (2, True)
    assert "100" in await cli.fails("counters", "get", *range(101))
    assert "\x1b" not in await cli.says("counters", "get", "\x1b]0;title")
    assert (await cli.answers("board", "update", "counters", "--key-retention", "24h"))["changed"]


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("home", '{"home": 110}'),
        ("about", "name,value\nabout,110\n"),
        ("help", "Counter;Count\nhelp;110\n"),
        ("shop", '[{"key": "shop", "count": 110}]'),
        ("news", '{"news": 110, "count": 1}'),
        ("blog", '{"blog": 110, "name": 7, "value": 1}'),
    ],
)
async def test_file_adds_to_live_increments_once(cli, tmp_path, name, text):
    (file := tmp_path / "counts").write_text(text)
    await cli.says("counter", name, "--by", 2)
    options = ("--keys", "members") if name in ("news", "blog") else ()
    if options:  # the keys may also be the fields of one row
        assert "--keys members" in (await cli.call("counters", "import", file, "--dry-run")).stderr
    for _ in range(2):
        await cli.says("counters", "import", file, *options)
        assert await listed(cli, name) == {name: 112}


async def test_redis_strings_are_imported_or_reported(cli, old_redis):
    url, redis = old_redis
    counts = {f"v:{n:04}": n + 1 for n in range(2_100)} | {"v:big": 2**53 - 1}
    invalid = {"v:text": "secret", "v:half": 1.5, "v:huge": 2**63 - 1, b"v:\xff": 1}
    await redis.mset(counts | invalid | {"ct:{s0}:v:own": 1})
    await redis.sadd("v:set", 1)
    command = ("counters", "import", url, "--redis-pattern", "*v:*")
    errors = await cli.fails(*command)
    assert "5 problems" in errors
    assert "secret" not in errors
    assert await listed(cli, "v:") == {}
    summary = await cli.answers(*command, "--skip-invalid")
    assert (summary["imported"], summary["skipped"], len(summary["warnings"])) == (2_101, 6, 2)
    assert await listed(cli, "v:") == counts
    assert await listed(cli, "ct:") == {}
    assert [*await listed(cli, "v:", "--cursor=v:0009", "--limit=1500")] == [*counts][10:1_510]
    assert "own keys" in await cli.fails(*command[:-1], "ct:*")


async def test_redis_hash_is_imported_with_a_prefix(cli, old_redis):
    url, redis = old_redis
    await redis.hset("plays", mapping={42: 7, 43: -1})
    await cli.says("counters", "import", url, "--redis-key", "plays", "--prefix", "plays:")
    assert await listed(cli, "plays:") == {"plays:42": 7, "plays:43": -1}
    assert "--redis-pattern" in await cli.fails("counters", "import", url, "--redis-key", "p*")


async def test_members_option_is_required_shown_and_kept(cli):
    define = ("board", "define", "--rule", "distinct")
    assert "malformed" in await cli.fails(*define, "fans")
    await cli.says(*define, "fans", "--members", "players")
    assert not (await cli.call(*define, "fans")).stderr
    assert not (await cli.call(*define, "likes", "--members", "items")).stderr
    for change in ("update --public", "reset", "reset --rule unique", "define --rule unique"):
        changed = await cli.answers("board", *change.split(), "likes")
        assert changed["definition"]["members"] == "items"
    assert "unique, items" in await cli.says("board", "list")
    assert "items" in await cli.says("board", "show", "likes")
    assert "cannot be changed" in await cli.fails("board", "update", "fans", "--members", "items")


async def test_export_names_members_that_sliding_ranks_lack(agent, cli, tmp_path):
    Api(agent.url, None, False).send("PUT", "/v1/profiles/ben", {"name": "Ben"})
    await cli.says("board", "define", "recent", "--rule=sum", "--window=last:7d")
    async with Redis.from_url(agent.redis_url) as redis:

        async def computed_shards():
            return len(await redis.keys("*recent*last:7d*meta*"))

        # A read of an empty window does not wait for this, its only computation during the test.
        await eventually(computed_shards, equals=2)
    for member in ("ben", "nameless"):
        await cli.says("add", "recent", member, 1)
    assert (await cli.answers("top", "recent"))["total"] == 0
    await cli.says("board", "export", "recent", "--profiles", "--output", tmp_path / "a.csv")
    assert ",Ben\n" in (tmp_path / "a.csv").read_text()


async def test_item_has_a_history_and_no_profile(agent, cli, tmp_path):
    api = Api(agent.url, None, False)
    api.send("PUT", "/v1/profiles/42", {"name": "Ada"})
    await cli.says("board", "define", "views", "--rule=sum", "--members=items", "--window=day")
    await cli.says("add", "views", 42, 900)
    api.send("POST", "/v1/clock", {"now": "2040-01-03T12:00:00Z"})
    history = await cli.says("history", "views", 42, "--start", "2040-01-02")
    assert history.split()[-4:] == ["day:2040-01-02", "900", "day:2040-01-03", "0"]
    where, file = ("views", "--window", "day:2040-01-02", "--profiles"), tmp_path / "final.csv"

    async def export():
        return (await cli.call("board", "export", *where, "--final", "--output", file)).exit_code

    await eventually(export, equals=0)
    final = await cli.says("final", "views", "day:2040-01-02", "--profiles")
    for output in (file.read_text(), await cli.says("top", *where), final):
        assert "900" in output
        assert "Ada" not in output
