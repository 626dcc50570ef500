"""The board option `add`, which limits the amount of each entry."""

from itertools import count

import pytest
from tallyring import AsyncClient, OutOfRange

from tests.integration.fixtures.api_rig import now_ms, page
from tests.integration.fixtures.command_rig import Cli

pytestmark = pytest.mark.asyncio(loop_scope="module")
NUMBERS = count()
KEPT = {"results": "keep", "windows": [{"name": "year", "grace": "1d"}]}
COLUMNS = [{"name": "points", "min": 0, "max": 99}, {"name": "goals", "min": -99, "max": 99}]
RULES = [{"rule": rule} | kept for rule in ("sum", "mean") for kept in ({}, KEPT)]


async def new_board(api, **definition):
    board = f"limited-{next(NUMBERS)}"
    await api.define(board, **definition)
    return board


async def add(api, board, amount, **fields):
    entry = {"member": "ann", "add": amount, "key": f"k{next(NUMBERS)}", "at": now_ms()}
    return await api.post(f"/v1/boards/{board}/entries", entry | fields)


@pytest.mark.parametrize("options", [*RULES, RULES[1] | {"best_of": 1}])
async def test_bounds_are_inclusive_and_a_retry_survives_a_narrower_range(api, options):
    board = await new_board(api, **options, add={"min": 1, "max": 500})
    first = {"key": "first", "at": now_ms()}
    assert (await add(api, board, 500, **first)).status == 200
    for amount, limit in ((501, ", 500"), (0, ", 1"), (-1, ", 1")):
        rejected = await add(api, board, amount)
        assert (rejected.status, rejected.code) == (422, "out_of_range")
        assert "add: " in rejected.body["detail"]
        assert rejected.body["detail"].endswith(limit)
    changed = await api.call("PATCH", f"/v1/boards/{board}", {"add": {"max": 9}})
    assert changed.body["definition"]["add"] == {"min": 1, "max": 9}
    assert (await add(api, board, 500, **first)).body["entries"][0]["duplicate"]
    assert (await add(api, board, 10)).status == 422
    total = 250_500 if options["rule"] == "mean" else 500 if "best_of" in options else 501
    assert [*(await add(api, board, 1)).body["entries"][0]["score"].values()] == [total]


async def test_each_entry_of_a_batch_is_limited_but_not_their_total(api):
    board = await new_board(api, rule="sum", add={"max": 500})
    path = f"/v1/boards/{board}/entries"
    entries = [{"member": "ann", "add": amount} for amount in (500, 501, 500, -7)]
    assert (await api.post(path, {"entries": entries})).status == 422
    partial = await api.post(f"{path}?partial=true", {"entries": entries})
    assert [each["index"] for each in partial.body["refused"]] == [1]
    assert (await page(api, board))["entries"][0]["score"] == 993
    corrected = await api.call("PUT", f"{path}/ann", {"score": 9_000, "reason": "refund"})
    assert corrected.body["score"] == {"all": 9_000}


@pytest.mark.parametrize("rule", ["sum", "mean"])
async def test_bounds_have_the_decimals_of_entries(api, rule):
    board = await new_board(api, rule=rule, decimals=2, add={"min": -0.07, "max": 0.3})
    amounts = (-0.08, -0.07, 0.1 + 0.2, 0.31)
    assert [(await add(api, board, each)).status for each in amounts] == [422, 200, 200, 422]


async def test_bounds_apply_per_column(api):
    limits = {"min": {"goals": -9}, "max": {"points": 3, "goals": 9}}
    board = await new_board(api, rule="sum", columns=COLUMNS, add=limits)
    assert (await add(api, board, {"points": 3, "goals": -9})).status == 200
    assert "add.points: 4" in (await add(api, board, {"points": 4})).body["detail"]
    assert "add.goals: -10" in (await add(api, board, {"points": 1, "goals": -10})).body["detail"]
    changed = await api.call("PATCH", f"/v1/boards/{board}", {"add": {"max": {"points": None}}})
    assert changed.body["definition"]["add"] == limits | {"max": {"goals": 9}}


@pytest.mark.parametrize(
    ("definition", "field"),
    [
        ({"rule": "best", "add": {"max": 5}}, "add:"),
        ({"rule": "trend", "members": "players", "add": {"max": 5}}, "add:"),
        ({"add": {"min": 6, "max": 5}}, "add.min:"),
        ({"add": {"max": 0.5}}, "add.max:"),
        ({"add": {"max": 2**53}}, "add.max:"),
        ({"add": {"max": {"points": 3}}}, "add.max:"),
        ({"add": {"max": 3}, "columns": COLUMNS}, "add.max:"),
        ({"add": {"max": {"fouls": 3}}, "columns": COLUMNS}, "add.max:"),
        ({"add": {"min": {"goals": 2}, "max": {"goals": 1}}, "columns": COLUMNS}, "add.min.goals:"),
    ],
)
async def test_invalid_range_names_its_field(api, definition, field):
    answer = await api.call("PUT", "/v1/boards/invalid", {"rule": "sum"} | definition)
    assert answer.status in (400, 422)
    assert answer.body["detail"].startswith(field)


async def test_patch_with_a_bound_of_another_type_is_rejected(api):
    board = await new_board(api, rule="sum", add={"max": 5})
    for bound in ({"points": 3}, "many"):
        answer = await api.call("PATCH", f"/v1/boards/{board}", {"add": {"max": bound}})
        assert answer.code == "malformed"


async def test_cli_and_client_set_and_remove_the_range(api):
    cli = Cli(api)
    await cli.says("board", "define", "xp", "--rule", "sum", "--add-min", "0", "--add-max", "500")
    assert "500" in await cli.fails("add", "xp", "ann", "501")
    async with AsyncClient(api.url) as game:
        assert (await game.update("xp", add={"max": 9})).definition["add"] == {"min": 0, "max": 9}
        with pytest.raises(OutOfRange):
            await game.add("xp", "ann", 10)
        await cli.says("board", "update", "xp", "--unset", "add")
        assert "add" not in (await game.board("xp")).definition
        assert (await game.add("xp", "ann", 10)).score == {"all": 10}
