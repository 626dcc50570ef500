"""Ordinary definitions, corrections and erasures lose nothing, over HTTP and in each client."""

import json

import pytest
from click.testing import CliRunner
from tallyring import TallyringError
from tallyring.redis import Reader

from cluster.cli import main
from tests.integration.fixtures.counter_rig import Regions
from tests.integration.fixtures.node_rig import needs_node, node
from tests.waiting import eventually

ALL, DAY, WEEK = {"name": "all"}, {"name": "day"}, {"name": "week"}
DIVISIONS = {"name": "league", "size": 5}
TIERS = [{"name": "bronze", "promote": 1}, {"name": "gold", "relegate": 1}]
GHOST = {"ghost": "g-17"}


@pytest.fixture(scope="module")
def ring():
    with Regions(2) as ring:
        yield ring


@pytest.fixture
def eu(ring):
    return ring.both[0]


def command(region, line, *more):
    return CliRunner().invoke(main, [*line.split(), *more, "--url", region.url])


def losses(answer):
    return {(loss["kind"], loss["effect"], loss["name"]) for loss in answer["losses"]["items"]}


@pytest.mark.parametrize(
    ("board", "change", "loss"),
    [
        ("window", {"windows": [DAY, WEEK]}, ("scores", "deleted", "week")),
        ("keep", {"windows": [DAY | {"keep": "90d"}]}, ("scores", "shortened", "day")),
        ("review", {"review": "manual"}, ("review", "cancelled", "day")),
        ("tiers", {"groups": [DIVISIONS | {"tiers": TIERS}]}, ("tiers", "unreadable", "league")),
    ],
)
def test_old_definition_is_rejected_and_an_update_removes(ring, eu, board, change, loss):
    old, path = {"rule": "sum", "windows": [DAY]}, f"boards/{board}"
    ring.define(board, **old | change)
    eu("POST", f"{path}/entries", {"member": "ann", "add": 5})
    if board == "tiers":
        eu("PUT", f"{path}/groups/league/tiers/ann", {"tier": "gold"})
    current = eu("GET", path)["definition"]
    removal = dict.fromkeys(change) | old
    planned = eu("PATCH", path, removal, preview="true")
    assert loss in losses(planned)
    for preview in ("true", None):
        rejected = eu.send("PUT", path, old, preview=preview)
        assert (rejected.status, rejected.body.get("code")) == (409, "board_conflict")
        assert all(
            each["message"] in rejected.body["detail"] for each in planned["losses"]["items"]
        )
    assert command(eu, f"board define {board} --rule sum --window day --yes").exit_code == 1
    assert not eu("POST", path, old)["changed"]
    assert eu("GET", path)["definition"] == current
    assert loss in losses(eu("PATCH", path, removal))
    assert not eu("PUT", path, old)["changed"]


@pytest.mark.parametrize(
    ("board", "change", "effect"),
    [
        ("shorter", {"review": "1d"}, "shortened"),
        ("exempt", {"windows": [DAY | {"review": False}]}, "cancelled"),
        ("longer", {"review": "manual"}, None),
    ],
)
def test_losses_name_a_weaker_review(ring, eu, board, change, effect):
    ring.define(board, rule="sum", windows=[DAY], review="2d")
    expected = {("review", effect, "day")} if effect else set()
    assert losses(eu("PATCH", f"boards/{board}", change)) == expected


def test_losses_name_the_divisions_outside_a_new_league(ring, eu):
    ring.define("divided", rule="sum", windows=[ALL, WEEK], groups=[DIVISIONS])
    eu("POST", "boards/divided/entries", {"member": "ann", "add": 5, "groups": {"league": "a"}})
    changed = eu("PATCH", "boards/divided", {"groups": [DIVISIONS | {"tiers": TIERS}]})
    assert losses(changed) == {("groups", "unreadable", "league")}
    assert command(eu, "board update divided --remove-tiers league").exit_code == 0
    assert eu("GET", "boards/divided")["definition"]["groups"] == [DIVISIONS]


@pytest.mark.parametrize("rule", ["distinct", "unique", "trend"])
def test_only_a_new_board_must_name_members(eu, rule):
    for method in ("PUT", "POST"):
        assert eu.send(method, f"boards/{rule}", {"rule": rule}).status == 400
    assert command(eu, f"board create {rule} --rule {rule}").exit_code == 1
    eu("PUT", f"boards/{rule}", {"rule": "sum"})
    assert eu.send("POST", f"boards/{rule}/reset", {"rule": rule}).status == 400
    for members in ("players", "items"):
        path = f"boards/{rule}-{members}"
        assert eu("POST", path, {"rule": rule, "members": members})["created"]
        for method in ("PUT", "POST"):
            repeated = eu(method, path, {"rule": rule})
            assert (repeated["changed"], repeated["definition"]["members"]) == (False, members)


def test_create_rejects_another_fixed_option(ring, eu):
    ring.define("fixed", rule="best", windows=[DAY])
    same = {"rule": "best", "windows": [DAY]}
    zone = {"windows": [DAY | {"zone": "Asia/Tokyo"}]}
    for other in ({"order": "low"}, {"rule": "sum"}, {"decimals": 2}, {"members": "items"}, zone):
        assert eu.send("POST", "boards/fixed", same | other).status == 409
    assert not eu("POST", "boards/fixed", {"rule": "best", "ties": "shared"})["changed"]
    for option in ("--yes", "--dry-run"):
        assert command(eu, "board create fixed --rule best", option).exit_code == 0
        result = command(eu, "board create fixed --rule best --order low", option)
        assert (result.exit_code, "board_conflict" in result.stderr) == (1, True)


async def test_erasure_keeps_the_counter_and_names_it(ring):
    eu, us = ring.both
    eu("POST", "counters/42", {"by": 3})
    eu("PUT", "bans/42")
    ring.converge()
    assert eu("DELETE", "members/42", dry_run="true").get("kept_counter") == "42"
    ring.partition("us")
    with ring.client("eu") as game:
        assert game.erase(42).kept_counter == "42"
    us("POST", "counters/42", {"by": 4})
    ring.heal()
    await eventually(lambda: eu("GET", "members/42")["complete"])
    assert "counter 42" in command(eu, "erase 42 --receipt").stdout
    assert "kept_counter" not in eu("DELETE", "members/43")
    ring.converge()
    for name, region in zip(("eu", "us"), ring.both, strict=True):
        assert region("GET", "counters/42")["value"] == 7
        assert region.lookup("counters", ["42"]) == [{"member": "42", "score": 7}]
        await eventually(lambda region=region: region.ranked("counters") == [("42", 7)])
        with Reader(ring.redis_url(name)) as reader:
            assert reader.counter("42") == 7
    assert eu("POST", "counters/42", {"by": 1})["value"] == 8
    assert eu("PUT", "counters/42", {"value": 2})["previous"] == 8
    assert eu.send("PUT", "boards/counters/bans/42").code == "member_erased"


@pytest.mark.parametrize("rule", ["best", "latest"])
async def test_set_score_keeps_data_unless_it_is_replaced(ring, eu, rule):
    async def shows(score, data):
        def rows():
            pages = (each("GET", f"boards/{rule}/entries") for each in ring.both)
            return [(row["score"], row.get("data")) for page in pages for row in page["entries"]]

        ring.converge()
        await eventually(lambda: rows() == [(score, data)] * 2)

    ring.define(rule, rule=rule)
    path = f"boards/{rule}/entries"
    eu("POST", path, {"member": "ann", "score": 90, "data": GHOST})
    eu("PUT", f"{path}/ann", {"score": 70, "reason": "penalty"})
    await shows(70, GHOST)
    parts = eu("GET", f"explain/{rule}/ann")["parts"]
    assert sorted(part["kind"] for part in parts) == ["overridden", "set"]
    line = f"board set-score {rule} ann 71 --reason review --data"
    assert command(eu, line, json.dumps([1])).exit_code == 0
    await shows(71, [1])
    assert command(eu, line, "{").exit_code == 1
    assert eu.send("PUT", f"{path}/ann", {"score": 1, "reason": "r", "data": 2**70}).status == 400
    eu("PUT", f"{path}/ann", {"score": 72, "reason": "no ghost", "data": None})
    await shows(72, None)


def test_set_score_requires_one_of_several_windows(ring, eu):
    ring.define("total", rule="sum", windows=[ALL, DAY])
    ring.define("sliding", rule="sum", windows=[ALL, {"name": "last:7d"}])
    eu("POST", "boards/total/entries", {"member": "ann", "add": 5})
    path, body = "boards/total/entries/ann", {"score": 12_000, "reason": "refund"}
    assert eu.send("PUT", path, body).status == 400
    assert command(eu, "board set-score total ann 12000 --reason refund").exit_code == 1
    assert eu.send("PUT", path, body | {"data": GHOST}, window="all").status == 400
    assert eu("PUT", path, body, window="all")["score"] == {"all": 12_000}
    assert eu.lookup("total", ["ann"], window="day")[0]["score"] == 5
    assert eu("PUT", "boards/sliding/entries/ann", body)["score"] == {"all": 12_000}


def test_member_of_a_trend_has_a_score(ring):
    eu, us = ring.both
    for members in ("items", "players"):
        ring.define(f"hot-{members}", rule="trend", members=members)
        us("POST", f"boards/hot-{members}/entries", {"member": f"of-{members}", "add": 5})
    ring.converge()
    assert eu("PUT", "boards/hot-items/bans/of-items")["scored"]
    assert eu("PUT", "boards/hot-items/windows/all/disqualifications/of-items")["scored"]
    assert not eu("PUT", "boards/hot-items/bans/misspelled")["scored"]
    assert eu("PUT", "bans/of-players")["scored"]
    assert "hot-players" in eu("DELETE", "members/of-players", dry_run="true")["cells"]
    assert eu("DELETE", "members/of-players")["scored"]


def test_python_client(ring):
    def code_of(call, *arguments, **options):
        with pytest.raises(TallyringError) as raised:
            call(*arguments, **options)
        return raised.value.code

    with ring.client("eu") as game:
        game.define("py", rule="best", windows=["all", "day"])
        game.score("py", "ann", 90, data=GHOST)
        assert code_of(game.define, "py", rule="best") == "board_conflict"
        assert code_of(game.create, "py", rule="best", order="low") == "board_conflict"
        assert code_of(game.create, "py-likes", rule="distinct") == "malformed"
        assert code_of(game.set_score, "py", "ann", 70, reason="r") == "malformed"
        for options, data in (({}, GHOST), ({"data": [1]}, [1]), ({"data": None}, None)):
            after = game.set_score("py", "ann", 70, reason="r", window="all", **options)
            assert game.top("py", after=after).entries[0].data == data


TYPESCRIPT = """
import assert from "node:assert/strict";
import { Client } from "tallyring-client";

Date.now = () => Number(process.argv[2]);
const game = new Client(process.argv[1], { timeoutMs: 60_000, afterMs: 30_000 });
await game.define("ts", { rule: "best", windows: ["all", "day"] });
await game.score("ts", "ann", 90, { data: "ghost" });
await assert.rejects(game.define("ts", { rule: "best" }), { code: "board_conflict" });
await assert.rejects(game.create("ts", { rule: "best", order: "low" }), { code: "board_conflict" });
await assert.rejects(game.create("ts-likes", { rule: "distinct" }), { code: "malformed" });
await assert.rejects(game.setScore("ts", "ann", 70, { reason: "r" }), { code: "malformed" });
for (const [options, data] of [[{}, "ghost"], [{ data: 1 }, 1], [{ data: null }, null]]) {
  const after = await game.setScore("ts", "ann", 70, { reason: "r", window: "all", ...options });
  assert.equal((await game.top("ts", { after })).entries[0].data ?? null, data);
}
await game.count("ts-user", 1);
assert.equal((await game.erase("ts-user")).kept_counter, "ts-user");
await game.close();
"""


@needs_node
async def test_typescript_client(ring, eu):
    now_ms = str(round(ring.now.timestamp() * 1000))
    await node("--input-type=module", "--eval", TYPESCRIPT, eu.url, now_ms)
