"""`board export` of a live window misses no member, and ranks as the agent does."""

import csv
from itertools import count
from random import Random

import pytest
import pytest_asyncio

from cluster.commands.common import http
from cluster.commands.common.api import Api
from cluster.commands.common.terminal import CommandError
from cluster.commands.transfer import live_rows
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.command_rig import Cli

pytestmark = pytest.mark.asyncio(loop_scope="module")

NOON_MS = 2_209_118_400_000
NAMES = [*map(str, range(60)), "=1+1", "zoë", "Zoe", "\uffee", "😀"]
BANDS = [{"name": "gold", "top": 3}, {"name": "last", "bottom_percent": 30}]
SLIDING = [{"name": "last:7d"}]
COLUMNS = [{"name": "a", "min": 0, "max": 9}, {"name": "b", "min": 0, "max": 9, "order": "low"}]
BOARDS = {
    f"{rule}-{order}-{ties}": {
        "rule": rule,
        "members": "players",
        "order": order,
        "ties": ties,
        "bands": BANDS,
    }
    for rule, order in (("sum", "high"), ("best", "low"))
    for ties in ("first", "last", "shared", "member")
} | {
    "latest": {"rule": "latest", "decimals": 2, "groups": [{"name": "clan", "bands": BANDS}]},
    "columns": {"rule": "best", "columns": COLUMNS},
    "results": {"rule": "sum", "results": "keep", "best_of": 2, "windows": [{"name": "day"}]},
    "mean": {"rule": "mean", "min_entries": 3},
    "distinct": {"rule": "distinct", "members": "players"},
    "items": {"rule": "distinct", "members": "items"},
    "unique": {"rule": "unique", "members": "players"},
    "trend": {"rule": "trend", "members": "players", "windows": [{"name": "day"}]},
    "decaying": {"rule": "trend", "members": "players", "half_life": "1h"},
    "sliding-sum": {"rule": "sum", "windows": SLIDING},
    "sliding-best": {"rule": "best", "ties": "shared", "windows": SLIDING},
    "sliding-unique": {"rule": "unique", "members": "players", "windows": SLIDING},
}


@pytest_asyncio.fixture(scope="module", loop_scope="module", params=[1, 4])
async def agent(request):
    settings = {"ring": {"shards": request.param}, "agent": {"clock": "manual"}}
    settings["projection"] = {"sliding_s": 0.2, "trend_s": 0.2}
    async with LocalRing(("eu",), settings=settings) as ring:
        api = Api(ring["eu"].url, None, False)
        api.send("POST", "/v1/clock", {"now": "2040-01-02T12:00:00Z"})
        profiles = [{"member": name, "name": f"Player {name}"} for name in NAMES[::2]]
        api.send("POST", "/v1/profiles", {"profiles": profiles})
        await Cli(ring["eu"]).says("ban", "7", "--reason", "test")
        yield ring["eu"]


@pytest.fixture
def api(agent):
    return Api(agent.url, None, False)


def entry(definition, number):
    random, rule = Random(number), definition["rule"]
    row = {"member": random.choice(NAMES), "at": NOON_MS - random.randrange(200_000)}
    if "groups" in definition:
        row["groups"] = {"clan": random.choice("xy")}
    if "results" in definition:
        row["key"] = f"match-{number}"
    if rule in ("distinct", "unique"):
        return row | {"actor": f"user-{number}"}
    if "columns" in definition:
        return row | {"score": {"a": random.randrange(3), "b": random.randrange(3)}}
    if rule in ("best", "latest"):
        return row | {"score": random.randint(0, 5), "data": {"lap": number}}
    return row | {"add": random.randint(1 if rule == "trend" else -2, 3)}


@pytest.mark.parametrize("board", BOARDS)
async def test_files_equal_those_from_rank_pages(agent, api, board, tmp_path, monkeypatch):
    path, get = f"/v1/boards/{board}", Api.get
    api.send("PUT", path, BOARDS[board])
    entries = [entry(BOARDS[board], number) for number in range(200)]
    position = api.send("POST", f"{path}/entries", {"entries": entries})["position"]
    total = http.with_retries(lambda: api.get(f"{path}/entries", after=position))["total"]
    monkeypatch.setattr(live_rows, "PAGE_MEMBERS_MAX", 20)

    async def export(name):
        options = ("--profiles", "--output", tmp_path / name)
        summary = await Cli(agent).answers("board", "export", board, *options)
        assert summary["rows"] == total > 20
        return summary, (tmp_path / name).read_bytes().splitlines(keepends=True)

    def with_a_shard_down(api, url, **query):
        if url.endswith("/scores"):
            raise CommandError("shard 1 did not respond", document={"code": "busy"})
        return get(api, url, **query)

    by_name = await export("a.csv"), await export("a.jsonl")
    monkeypatch.setattr(Api, "get", with_a_shard_down)
    monkeypatch.setattr(http, "DELAYS_S", ())
    assert by_name == (await export("b.csv"), await export("b.jsonl"))
    assert (b"Player" in (tmp_path / "a.csv").read_bytes()) == (board != "items")


async def test_counters_appear_once_under_writes(agent, api, tmp_path, monkeypatch):
    names, get, turns = [f"page:{n}" for n in range(10_000)], Api.get, count(1)
    for start in range(0, len(names), 1_000):
        api.send("POST", "/v1/counters", dict.fromkeys(names[start : start + 1_000], start + 1))

    def write_first(api, url, **query):
        turn = next(turns)
        moving = Random(turn).sample(names, 50)
        amounts = {name: (-1) ** n * turn * 20_000 for n, name in enumerate(moving)}
        api.send("POST", "/v1/counters", amounts | {f"{name}:{turn}": 10**7 for name in moving})
        return get(api, url, **query)

    monkeypatch.setattr(Api, "get", write_first)
    await Cli(agent).says("board", "export", "counters", "--output", file := tmp_path / "all.csv")
    rows = [*csv.DictReader(file.read_text("utf-8-sig").splitlines())]
    members, scores = [row["member"] for row in rows], [int(row["score"]) for row in rows]
    assert len(members) == len({*members})
    assert {*members} > {*names}
    assert scores == sorted(scores, reverse=True)


async def test_unavailable_listing_falls_back_with_a_warning(agent, api, tmp_path, monkeypatch):
    api.send("PUT", "/v1/boards/degraded", {"rule": "sum"})
    await Cli(agent).says("add", "degraded", "ann", 1)
    get = Api.get

    def busy(api, url, **query):
        if url.endswith("/scores"):
            raise CommandError("a shard is down", document={"code": "busy"})
        return get(api, url, **query)

    monkeypatch.setattr(Api, "get", busy)
    monkeypatch.setattr(http, "DELAYS_S", ())
    output = await Cli(agent).says("board", "export", "degraded", "--output", tmp_path / "a.csv")
    assert "warning: a shard is down" in output
    assert "1 row written" in output
