"""Imports from several sources, and what an import reports about existing values."""

import json
from collections import Counter
from contextlib import AsyncExitStack
from functools import partial
from itertools import count

import pytest
import pytest_asyncio
from redis.asyncio import Redis, RedisCluster

from bench.rank_servers import cluster, start_server
from cluster.commands.common.api import Api
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.regions_rig import SETTINGS
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")
NUMBERS = count()
EARLY, LATE = "2040-01-03T10:00:00Z", "2040-01-03T11:00:00Z"


@pytest_asyncio.fixture(scope="module", loop_scope="module", params=[1, 2])
async def agent(request):
    settings = SETTINGS | {"ring": SETTINGS["ring"] | {"shards": request.param}}
    async with LocalRing(("eu",), settings=settings) as ring:
        Api(ring["eu"].url, None, False).send("POST", "/v1/clock", {"now": "2040-01-03T12:00:00Z"})
        yield ring["eu"]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def twin():
    """The CLI of another ring with the same name and region."""
    async with LocalRing(("eu",), settings=SETTINGS) as ring:
        yield Cli(ring["eu"])


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def servers(tmp_path_factory):
    """Two Redis clients by URL. The second URL has a password, and no right to INFO."""
    async with AsyncExitStack() as stack:
        clients = {}
        for login in ("", "old:hunter2@"):
            server = await start_server(stack, tmp_path_factory.mktemp("old") / "valkey")
            client = await stack.enter_async_context(Redis(host="127.0.0.1", port=server.port))
            await client.execute_command("ACL SETUSER", "old", "on", ">hunter2", "~*", "+@read")
            clients[f"redis://{login}127.0.0.1:{server.port}/0"] = client
        yield clients


@pytest.fixture
def cli(agent):
    return Cli(agent)


@pytest.fixture
def name():
    return f"n{next(NUMBERS):03}"


@pytest.fixture
def saved(tmp_path):
    def save(text):
        (file := tmp_path / f"region {next(NUMBERS)}").write_text(text)
        return file

    return save


def scores(agent, board, prefix=""):
    """The stored scores whose names have the prefix, without it."""
    api, rows, page = Api(agent.url, None, False), [], {}
    while page.get("next", True):
        query = {"prefix": prefix or None, "cursor": page.get("next"), "limit": 1000}
        page = api.get(f"/v1/boards/{board}/scores", **query)
        rows += page["scores"]
    return {row["member"].removeprefix(prefix): row["score"] for row in rows}


async def test_a_second_source_for_the_same_members_is_rejected(agent, cli, servers, name):
    eu, us = servers
    counts = {eu: Counter({f"{n}": 700 for n in range(2_100)}, same=4)}
    counts[us] = Counter({f"{n}": 30 for n in range(1_000, 2_200)}, same=4)
    for url, client in servers.items():
        await client.mset({name + key: value for key, value in counts[url].items()})
    command = ("counters", "import", "--redis-pattern", f"{name}*")
    assert (await cli.answers(*command, eu))["replaced"] == 0
    for options in (["--dry-run"], []):
        error = await cli.fails(*command, us, *options)
        assert f"'{name}1000' has 700 from an earlier import, which 30 would replace" in error
        assert "hunter2" not in error
        assert scores(agent, "counters", name) == counts[eu]
    assert (await cli.answers(*command, us, "--update"))["replaced"] == 1_100
    assert scores(agent, "counters", name)["1000"] == 30
    await cli.says("counter", f"{name}same", "--by", 1)
    for replaced in (1_101, 0):
        summary = await cli.answers(*command, eu, us, "--update")
        assert (summary["replaced"], summary["combined"]) == (replaced, 1_101)
        assert summary["rows"] == summary["imported"] + summary["unchanged"] + 1_101 == 3_302
        assert scores(agent, "counters", name) == counts[eu] + counts[us] + Counter(same=1)


@pytest.mark.parametrize(
    ("rule", "expected"), [("sum", 780.3), ("best", 700.1), ("best --order=low", 30.2)]
)
async def test_sources_combine_by_rule(agent, cli, servers, saved, name, rule, expected):
    await cli.says(*f"board define {name} --window=week --decimals=1 --rule {rule}".split())
    eu, us = servers.values()
    await eu.zadd(f"{name}:eu", {"ann": 700.1, "bob": 1})
    await us.hset(f"{name}:us", mapping={"ann": 30.2, "cy": 2})
    file = saved("member,xp\nann,50\n")
    options = f"--redis-key={name}:eu --redis-key={name}:us --window=week --score-column=xp"
    for sources in ([*servers, file], [file, *servers]):
        await cli.says("board", "import", name, *sources, *options.split())
        assert scores(agent, name) == {"ann": expected, "bob": 1, "cy": 2}


async def test_lowering_an_imported_record_needs_an_option(agent, cli, saved, name):
    await cli.says("board", "define", name, "--rule=best")
    for member, score in {"bob": 100, "cy": 900}.items():
        entry = {"member": member, "score": score}
        Api(agent.url, None, False).send("POST", f"/v1/boards/{name}/entries", {"entries": [entry]})
    for score in (600, 700):
        file = saved(json.dumps(dict.fromkeys(("ann", "bob", "cy"), score)))
        await cli.says("board", "import", name, file)
    file = saved(json.dumps(dict.fromkeys(("ann", "bob", "cy"), 30)))
    assert "--update" in await cli.fails("board", "import", name, file)
    assert scores(agent, name) == {"ann": 700, "bob": 700, "cy": 900}
    summary = await cli.answers("board", "import", name, file, "--update")
    assert (summary["replaced"], scores(agent, name)) == (2, {"ann": 30, "bob": 100, "cy": 900})


async def test_latest_needs_times_to_choose(agent, cli, saved, name):
    await cli.says("board", "define", name, "--rule=latest")
    rows = (f"30,{LATE}", f"700,{EARLY}", "5,", "6,")
    files = [saved(f"member,score,at\nann,{row}\n") for row in rows]
    error = await cli.fails("board", "import", name, *files[2:])
    assert all(file.name in error for file in files[2:])
    assert scores(agent, name) == {}
    for sources in (files[:2], files[1::-1]):
        await cli.says("board", "import", name, *sources)
        assert scores(agent, name) == {"ann": 30}


async def test_conflicts_between_sources_write_nothing(agent, cli, saved, name):
    api, command = Api(agent.url, None, False), ("board", "import", name)
    definition = {"rule": "sum", "score": {"min": 0, "max": 99}, "groups": [{"name": "land"}]}
    api.send("PUT", f"/v1/boards/{name}", definition)
    header = "member,score,groups.land\n"
    first = saved(f"{header}ann,60,de\nbob,1,de\n")
    for row, cause in {"ann,60,de": "120", "ann,1,fr": "group", "ann,x,de": "'x'"}.items():
        assert cause in await cli.fails(*command, first, saved(header + row))
    assert scores(agent, name) == {}
    await cli.says(*command, saved('{"ann": 1}'), first, saved('{"ann": 2}'))
    await cli.says("board", "export", name, "--output", output := first.with_suffix(".jsonl"))
    ann = json.loads(output.read_text().splitlines()[0])
    assert (ann["score"], ann["groups"]) == (63, {"land": "de"})


@pytest.mark.parametrize(("options", "total"), [(["--sum-rows"], 17), (["--id-column=id"], 12)])
async def test_results_are_read_as_one_file(agent, cli, saved, name, options, total):
    await cli.says("board", "define", name, "--rule=sum", "--keep-results", "--window=week")
    text = f"id,member,score,at\nr1,ann,5,{EARLY}\n"
    files = [saved(text), saved(f"{text}r2,ann,7,{LATE}\n")]
    for sources, expected in ((files[:1], 5), (files, total), (files[::-1], total)):
        await cli.says("board", "import", name, *sources, "--results", *options)
        assert scores(agent, name) == {"ann": expected}


async def test_repeated_source_is_rejected(agent, cli, servers, saved, name):
    (eu, us), file = servers, saved('{"home": 7}')
    for client in servers.values():
        await client.hset(name, "home", 7)
    (link := file.with_name("link")).symlink_to(file)
    command, key = ("counters", "import", "--prefix", name), f"--redis-key={name}"
    alias = eu.replace("127.0.0.1", "localhost").removesuffix("/0")
    for sources in ([file, link], ["-", "-"], [eu, alias, key], [us, us, key]):
        error = await cli.fails(*command, *sources)
        assert "same source" in error
        assert "hunter2" not in error
    assert (await cli.call(*command, eu, file, key, "--redis-key=other")).exit_code == 2
    assert scores(agent, "counters", name) == {}
    assert "--sum-rows" in await cli.fails(*command, eu, us, key)
    await cli.says(*command, eu, us, key, "--sum-rows")
    assert scores(agent, "counters", name) == {"home": 14}


async def test_a_pattern_needs_every_primary_of_a_cluster(agent, cli, name, tmp_path):
    async with cluster(tmp_path, has_replicas=False) as nodes:
        counts = {f"{n}": n for n in range(1, 31)}
        async with RedisCluster(host="127.0.0.1", port=nodes.servers[0].port) as client:
            await client.mset_nonatomic({name + key: value for key, value in counts.items()})
        command = ("counters", "import", "--redis-pattern", f"{name}*")
        urls = [server.url for server in nodes.servers]
        assert "every primary" in await cli.fails(*command, *urls[:2])
        assert scores(agent, "counters", name) == {}
        assert 0 < (await cli.answers(*command, urls[0], "--incomplete"))["imported"] < 30
        await cli.says(*command, *urls)
        assert scores(agent, "counters", name) == counts


async def test_two_keys_for_a_single_source_are_rejected(agent, cli, servers, name):
    (url, client), _ = servers.items()
    await client.hset(name, name, 7)
    outcome = await cli.call("counters", "import", url, "--redis-key=other", f"--redis-key={name}")
    assert (outcome.exit_code, scores(agent, "counters", name)) == (2, {})


@pytest.mark.parametrize("read", ["counters list --prefix", "counters get", "counter", "export"])
async def test_own_output_does_not_count_twice(agent, cli, saved, name, read):
    await cli.says("counter", name, "--by", 500)
    if read == "export":
        await cli.says(
            "board", "export", "counters", "--output", file := saved("").with_suffix(".csv")
        )
    else:
        file = saved(await cli.says(*read.split(), name, "--json"))
    plain = saved(json.dumps({name: 500}))
    for arguments in ([file], [file, "--dry-run"], [plain, file]):
        assert "--replace" in await cli.fails("counters", "import", *arguments)
    assert scores(agent, "counters", name) == {"": 500}
    assert not (await cli.answers("counters", "import", plain))["warnings"]
    assert scores(agent, "counters", name) == {"": 1_000}
    assert "count twice" in await cli.fails("counters", "import", file, "--dry-run")
    await cli.says("counters", "import", file, "--replace")
    assert scores(agent, "counters", name) == {"": 500}


@pytest.mark.parametrize("change", [1, -499])
async def test_outdated_list_does_not_count_twice(agent, cli, saved, name, change):
    await cli.says("counter", name, "--by", 500)
    listing = await cli.says("counters", "list", "--prefix", name, "--json")
    reads = [await cli.says(*read, name, "--json") for read in (["counter"], ["counters", "get"])]
    await cli.says("counter", name, "--by", change)
    sources = [[saved(text)] for text in (listing, *reads)]
    for source in (*sources, [saved(f"[{listing}]"), "--json-key=counters"]):
        assert "--replace" in await cli.fails("counters", "import", *source)
    assert scores(agent, "counters", name) == {"": 500 + change}


async def test_outdated_page_or_export_adds_to_live_entries_only_on_request(
    agent, cli, saved, name
):
    for board in (name, other := f"{name}b"):
        await cli.says("board", "define", board, "--rule=sum")
        await cli.says("add", board, "ann", 500)
    page = saved(json.dumps(Api(agent.url, None, False).get(f"/v1/boards/{name}/scores")))
    await cli.says("board", "export", name, "--output", export := page.with_suffix(".csv"))
    for board in (name, other):
        await cli.says("add", board, "ann", 1)
    assert "count twice" in await cli.fails("board", "import", name, page)
    assert "count twice" in await cli.fails("board", "import", name, export)
    await cli.says("board", "import", other, page, "--add")
    assert (scores(agent, name), scores(agent, other)) == ({"ann": 501}, {"ann": 1_001})


@pytest.mark.parametrize("live", [60, 100])
async def test_list_of_a_ring_with_the_same_names_is_added(agent, cli, twin, saved, name, live):
    await twin.says("counter", name, "--by", 100)
    await cli.says("counter", name, "--by", live)
    listing = await twin.says("counters", "list", "--prefix", name, "--json")
    for _ in range(2):
        assert not (await cli.answers("counters", "import", saved(listing)))["warnings"]
        assert scores(agent, "counters", name) == {"": 100 + live}


async def test_own_list_from_before_a_rotation_does_not_count_twice(saved, name):
    async with LocalRing(("eu",), settings=SETTINGS) as ring:
        cli, file = Cli(ring["eu"]), ring.folder / "ring.secret"
        await cli.says("counter", name, "--by", 100)
        listing = await cli.says("counters", "list", "--json")

        async def origin():
            return (await cli.answers("counters", "list"))["origin"]

        old, new, newest = file.read_text(), "n" * 32, "N" * 32
        for secrets in (f"{new}\n{old}", newest):
            earlier = await origin()
            file.write_text(secrets)
            await eventually(partial(has_changed, origin, earlier), poll_s=0.1)
            assert "--replace" in await cli.fails("counters", "import", saved(listing))
        assert scores(ring["eu"], "counters", name) == {"": 100}

        await cli.says("counters", "import", saved(listing.replace('"local:', '"staging:')))
        assert scores(ring["eu"], "counters", name) == {"": 200}


async def has_changed(read, earlier):
    return await read() != earlier


async def test_list_without_an_origin_needs_an_option(agent, cli, saved, name):
    await cli.says("counter", name, "--by", 100)
    listing = await cli.answers("counters", "list", "--prefix", name)
    del listing["origin"]
    command = ("counters", "import", saved(json.dumps(listing)))
    await cli.says("counter", name, "--by", -40)
    assert "count twice" in await cli.fails(*command)
    await cli.says(*command, "--add")
    assert scores(agent, "counters", name) == {"": 160}


async def test_list_from_before_the_ring_was_recreated_is_added(agent, cli, saved, name):
    await cli.says("counter", name, "--by", 500)
    listing = await cli.answers("counters", "list", "--prefix", name)
    listing["as_of"]["eu"] = "2024-06-01T00:00:00.000Z"
    await cli.says("counter", name, "--by", 1)
    await cli.says("counters", "import", saved(json.dumps(listing)), "--add")
    assert scores(agent, "counters", name) == {"": 1_001}


async def test_page_from_before_a_reset_is_added(agent, cli, saved, name):
    await cli.says("board", "define", name, "--rule=sum")
    await cli.says("add", name, "ann", 500)
    page = saved(await cli.says("top", name, "--json"))
    await cli.says("add", name, "ann", 1)
    assert "count twice" in await cli.fails("board", "import", name, page)
    await cli.says("board", "reset", name, "--yes")
    await cli.says("add", name, "ann", 400)
    await cli.says("board", "import", name, page, "--add")
    assert scores(agent, name) == {"ann": 900}


async def test_pages_with_a_total_are_rejected_until_all_are_given(cli, saved, name):
    rows = [{"name": f"{name}-{n}", "value": 9} for n in range(3)]
    pages = [saved(json.dumps({"total": 3, "rows": [row]})) for row in rows]
    assert "1 of a total of 3" in await cli.fails("counters", "import", pages[0])
    assert "--incomplete" in await cli.fails("counters", "import", *pages[:2])
    await cli.answers("counters", "import", *pages[:2], "--incomplete")
    assert not (await cli.answers("counters", "import", *pages))["warnings"]


async def test_partial_list_is_rejected_until_its_last_page_is_given(cli, saved, name):
    first, last = (
        saved(json.dumps({"rows": [{"member": member, "name": "A", "score": 5}], "next": cursor}))
        for member, cursor in ((name, "c2"), (f"{name}b", None))
    )
    command = ("counters", "import")
    assert "'next'" in await cli.fails("profile", "import", first)
    for sources in ([first], [first, saved(json.dumps({f"{name}c": 1}))]):
        assert "'next'" in await cli.fails(*command, *sources)
    for sources in ([first, last], [last, first]):
        assert not (await cli.answers(*command, *sources))["warnings"]


@pytest.mark.parametrize(("form", "later"), [("%s", 500), ('{"rows": %s}', 490)])
async def test_member_on_two_pages_counts_once(agent, cli, saved, name, form, later):
    texts = [
        form % json.dumps([{"name": name + key, "value": value} for key, value in rows.items()])
        for rows in ({"ann": 900, "bob": 500}, {"bob": later, "cy": 7})
    ]
    command, files = ("counters", "import"), [*map(saved, texts)]
    assert "--pages" in await cli.fails(*command, *files)
    await cli.says(*command, *files, "--sum-rows")
    assert scores(agent, "counters", name)["bob"] == 500 + later
    for sources in (files, [saved("".join(texts))]):
        summary = await cli.answers(*command, *sources, "--pages", "--update")
        assert scores(agent, "counters", name) == {"ann": 900, "bob": later, "cy": 7}
    assert (summary["duplicates"], summary["warnings"]) == (1, [])
    assert (await cli.call(*command, *files, "--pages", "--sum-rows")).exit_code == 2


async def test_warnings_precede_the_write(agent, cli, saved, name, monkeypatch):
    stored = []
    monkeypatch.setattr(
        "cluster.commands.board.import_run.say",
        lambda *_, **__: stored.append(scores(agent, "counters", name)),
    )
    await cli.says("counters", "import", saved("name,value\nbob,500\nBob,7\n"), "--prefix", name)
    assert stored == [{}]


async def test_long_list_does_not_count_twice(agent, cli, saved, name):
    await cli.says("counter", name, "--by", 500)
    listing = await cli.answers("counters", "list", "--prefix", name)
    listing["counters"] += ({"name": f"a{n:0120}", "value": 1} for n in range(8_000))  # over 1 MiB
    assert "--replace" in await cli.fails("counters", "import", saved(json.dumps(listing)))
    assert scores(agent, "counters", "a") == {}


async def test_list_from_other_regions_is_added(agent, cli, saved, name):
    await cli.says("counter", name, "--by", 1)
    listing = await cli.says("counters", "list", "--prefix", name, "--json")
    await cli.says("counters", "import", saved(listing.replace('"eu"', '"other"')))
    assert scores(agent, "counters", name) == {"": 2}


async def test_deleted_counter_names_replace(agent, cli, saved, name):
    command = ("counters", "import", saved(json.dumps({name: 7})))
    await cli.says(*command)
    await cli.says("counters", "delete", name)
    assert "--replace" in await cli.says(*command)
    assert scores(agent, "counters", name) == {}
    await cli.says(*command, "--replace")
    assert scores(agent, "counters", name) == {"": 7}


@pytest.mark.parametrize("is_board", [False, True])
async def test_every_source_feeds_every_target(agent, cli, servers, saved, name, is_board):
    (url, client), _ = servers.items()
    await client.set(f"{name}:a", 1)
    await client.hset(f"{name}-hash", mapping={"b": 2, "bad": "n/a"})
    await client.zadd(f"{name}-set", {"c": 3})
    await cli.says("board", "define", name, "--rule=sum")
    command = ("board", "import", name) if is_board else ("counters", "import")
    for source in (
        [url, f"--redis-pattern={name}:*", f"--strip-prefix={name}:"],
        [url, f"--redis-key={name}-hash", "--skip-invalid"],
        [url, f"--redis-key={name}-set"],
        [saved("member,score\nd,4\n")],
    ):
        await cli.says(*command, *source, "--prefix", name)
    assert scores(agent, name if is_board else "counters", name) == {"a": 1, "b": 2, "c": 3, "d": 4}


@pytest.mark.parametrize("value", ['"n/a"', "NaN", "-Infinity", "1.5"])
async def test_invalid_count_is_named(cli, saved, value):
    for text in ('{"b": %s}', '[{"name": "b", "value": %s}]', "name,value\nb,%s\na,1\n"):
        error = await cli.fails("counters", "import", saved(text % value))
        assert value.strip('"') in error
        assert "member" not in error
        assert "decimals" not in error
    assert "--keys" in await cli.fails("counters", "import", saved('{"a": 1, "b": "many"}'))
