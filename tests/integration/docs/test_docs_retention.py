"""The commands of docs/operations/retention.md, and what clients see after a deletion."""

import asyncio
import json
import shlex
from datetime import UTC, datetime

import pytest
from tallyring import Entry, FinalDeleted, Malformed

from cluster.testing.ring import Ring
from tests.compatibility.agent_process import wait_for
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.node_rig import NODE, node
from tests.unit.documents import fences, page

KEEP, DELETE, GENERATIONS = (
    block.body.splitlines() for block in fences(page("docs/operations/retention.md"))
)
DAYS, WEEK = ["day:2040-01-02", "day:2040-01-03", "day:2040-01-04"], "week:2040-W01"
PLAYERS = 1_100  # two chunks of a list
TYPESCRIPT_JOB = """
import { Client } from "tallyring-client";
const [game, store, runs] = [new Client([process.argv[1]]), new Map(), []];
for (const _ of [1, 2]) {
  const run = [0, null];
  try {
    for await (const _ of game.finalResults(store, { board: "trophies" })) run[0]++;
  } catch (error) {
    run[1] = error.missed ?? String(error);
  }
  runs.push(run);
}
console.log(JSON.stringify(runs));
await game.close();
"""


@pytest.fixture(scope="module")
def ring():
    settings = {"ring": {"shards": 2}, "keeping": {"interval_s": 0.2}}
    with Ring(["eu"], now=datetime(2040, 1, 2, 1, tzinfo=UTC), settings=settings) as ring:
        yield ring


def run(ring, line, method=Cli.says):
    return asyncio.run(method(Cli(), *shlex.split(line)[1:], "--url", ring.url("eu")))


def pay(game, store):
    """The number of results of one run, and the windows that it reports as missed."""
    count = 0
    try:
        for _ in game.final_results(store, board="trophies"):
            count += 1
    except FinalDeleted as error:
        return [count, error.document["missed"]]
    return [count, None]


def test_old_standings_and_an_earlier_generation_are_deleted(ring):
    define, preview, update = KEEP
    game, store = ring.client("eu", timeout_s=30), {}
    run(ring, define)
    for number in range(len(DAYS)):
        game.write(*(Entry("trophies", f"p{each}", add=each + 1) for each in range(PLAYERS)))
        ring.advance(days=1)
        wait_for(lambda: len(game.finals().finals), number + 1)
        if number == 0:
            assert pay(game, store) == [PLAYERS, None]
    interrupted = game.final_results(store, board="trophies")
    assert next(interrupted).final.window == DAYS[1]
    interrupted.close()
    ring.advance(days=100)
    wait_for(lambda: len(game.finals().finals), 4)

    assert f"{DAYS[0]} to {DAYS[2]} (3 windows, 3 lists, " in run(ring, preview)
    run(ring, update)
    wait_for(lambda: [each.window for each in game.finals() if each.deleted], DAYS)
    assert run(ring, "tallyring finals").count("deleted") == 3
    for route in ("final", "final/p1", "late"):
        with pytest.raises(FinalDeleted):
            game.request("GET", f"/v1/boards/trophies/windows/{DAYS[0]}/{route}")
    with pytest.raises(FinalDeleted):
        game.revise("trophies", DAYS[0], reason="late")
    game.add("trophies", "p1", 1)
    assert game.top("trophies", compare=DAYS[0]).compared.state == "not_certified"

    missed = [f"trophies/0/{day}" for day in DAYS]
    assert [pay(game, store), pay(game, store)] == [[1 + PLAYERS, missed[1:]], [0, None]]
    del store["tallyring/cursor/trophies"]  # another region may repeat items
    assert pay(game, store) == [0, None]
    if NODE:
        output = asyncio.run(node("--input-type=module", "-e", TYPESCRIPT_JOB, ring.url("eu")))
        assert json.loads(output) == [[PLAYERS, missed], [0, None]]

    run(ring, "tallyring board update trophies --window day,keep_finals=never")
    assert run(ring, "tallyring board show trophies").count("keep_finals") == 1
    assert "board_conflict" in run(ring, "tallyring board delete trophies --yes", Cli.fails)
    assert WEEK in [run(ring, line) for line in GENERATIONS][-1]
    with pytest.raises(FinalDeleted):
        game.final_top("trophies", WEEK, generation=0)


def test_a_retired_board_is_exported_until_it_is_deleted(ring, tmp_path, monkeypatch):
    define, retire, export, preview, delete = DELETE
    monkeypatch.chdir(tmp_path)
    run(ring, define)
    ring.client("eu").write(*(Entry("cup.friday", name, score=ord(name)) for name in "abcd"))
    run(ring, export)
    in_use = (tmp_path / "cup.csv").read_bytes()
    run(ring, retire)
    ring.stop("eu")
    ring.start("eu")
    assert run(ring, export, Cli.answers)["rows"] == 4
    assert (tmp_path / "cup.csv").read_bytes() == in_use
    listed = ring.client("eu").list_scores("cup.friday", generation=0)
    assert [row.member for row in listed] == [*"abcd"]
    with pytest.raises(Malformed):  # it belongs in the query, and must not be ignored
        ring.client("eu").request("DELETE", "/v1/boards/cup.friday/generations", {"preview": True})
    assert "would delete generation 0, with the scores of 1 window" in run(ring, preview)
    assert run(ring, delete, Cli.answers)["changed"]
    wait_for(lambda: run(ring, preview, Cli.answers)["windows"], 0)
    assert "unknown_board" in run(ring, export, Cli.fails)


def test_retired_board_is_exported_as_of_its_retirement(ring, tmp_path):
    export = f"tallyring board export daily --output {tmp_path}/daily.csv"
    define, game = "tallyring board define daily --rule sum --window day", ring.client("eu")
    run(ring, define)
    game.add("daily", "bob", 1)
    ring.advance(days=1)
    wait_for(lambda: len(game.finals(board="daily").finals), 1)
    game.write(*(Entry("daily", name, add=500) for name in ("ann", "cy")))
    run(ring, "tallyring board retire daily")
    ring.advance(days=30)  # beyond `keep`

    assert run(ring, f"{export} --final --window previous:day", Cli.answers)["rows"] == 1
    last_day = run(ring, export, Cli.answers)
    assert last_day["rows"] == 2
    run(ring, define)
    assert run(ring, export, Cli.answers)["rows"] == 0
    earlier = f"{export} --generation 0 --window {last_day['window']}"
    assert run(ring, earlier, Cli.answers) == last_day


@pytest.mark.parametrize(
    ("rule", "window", "value"),
    [
        ("sum", "all", "9d"),
        ("sum", "last:7d", "9d"),
        ("trend", "day", "9d"),
        *(("sum", "day", value) for value in ("0s", "90", "3661d", "")),
    ],
)
def test_invalid_retention_is_rejected(ring, rule, window, value):
    with pytest.raises(Malformed, match=r"windows\[0\]\.keep_finals"):
        ring.client("eu").define("bad", rule=rule, windows=[{"name": window, "keep_finals": value}])
