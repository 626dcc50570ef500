"""Certified lookups, the feed and exports with rewards on one agent: faults and invalid input."""

import json

import pytest

from agent.boards.definition import Definition, check
from agent.boards.windows.spec import WindowSpec
from agent.replica.board_changes import Define
from cluster.commands.finals.export import ExportError, verify
from tests.integration.api.test_api_auth import TOKENS, call
from tests.integration.fixtures.api_finals_rig import (
    CERTIFY,
    CLOSED,
    DAY,
    DAYS,
    FINAL,
    add,
    certified,
    certifying_api,
    final,
    raw_export,
    set_clock,
)
from tests.integration.fixtures.api_rig import running_api
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.finals_rig import edit_lists
from tests.integration.fixtures.rewards_rig import certified_cup
from tests.waiting import eventually

pytestmark = pytest.mark.virtual_time


@pytest.fixture
async def api(tmp_path):
    async with certifying_api(tmp_path) as running:
        yield running


async def test_plain_board_has_lookups_and_no_new_fields(api):
    page = await certified(api, ann=3, bob=9)
    assert "rewards" not in page
    assert page["entries"][0].keys() == {"rank", "member", "score", "reached_at"}
    ann = (await api.get(f"{FINAL}/ann")).body
    assert (ann["rank"], ann["total"], ann["score"], ann["band"]) == (2, 2, 3, None)
    missing = await api.get(f"{FINAL}/cy")
    assert (missing.status, missing.code, missing.body["total"]) == (404, "not_ranked", 2)


@pytest.mark.parametrize(
    "damage",
    [
        "UPDATE entries SET body = substr(body, 1, length(body) - 1) WHERE key <> x'73'",
        "UPDATE entries SET body = 7",
        "DELETE FROM entries WHERE substr(key, 1, 1) = x'6d'",
    ],
)
async def test_corrupt_index_is_rebuilt(api, tmp_path, damage):
    await certified_cup(api)
    before = (await api.get(f"{FINAL}/cy?group=team")).body
    assert (before["rank"], before["band"]) == (2, "down")
    assert edit_lists(tmp_path, damage) > 0
    assert (await api.get(f"{FINAL}/cy?group=team")).body == before


async def test_corrupt_rows_are_never_reported_as_unranked(api, tmp_path):
    await certified(api, ann=3)
    assert edit_lists(tmp_path, "UPDATE chunks SET body = x'00'") == 1
    assert (await api.get(f"{FINAL}/ann")).code == "busy"


async def test_revision_announces_and_applies_new_bands_on_request(api):
    await certified_cup(api)
    patched = await api.call("PATCH", "/v1/boards/b", {"bands": [{"name": "all", "top": 9}]})
    assert patched.status == 200
    assert (await api.get(f"{FINAL}/ann")).body["band"] == "gold"
    revision = await api.post(CERTIFY, {"revise": True, "current_rules": True})
    assert any("bands" in sentence for sentence in revision.body["says"])
    await final(api, version=1)
    assert (await api.get(f"{FINAL}/ann")).body["band"] == "all"
    assert (await api.get(f"{FINAL}/ann?version=0")).body["band"] == "gold"


async def test_invalid_requests_name_the_field(api):
    await certified_cup(api)
    cursor = (await api.get("/v1/finals")).body["next"]
    for path, field in (
        (f"{FINAL}?group=team", "group"),
        (f"{FINAL}?group=clan:x", "group"),
        (f"{FINAL}?group=team:{'x' * 300}", "group"),
        (f"{FINAL}?group=team:red&format=jsonl", "group"),
        (f"{FINAL}/ann?group=clan", "group"),
        (f"{FINAL}/ann?group=", "group"),
        (f"{FINAL}/{'x' * 257}", "member"),
        ("/v1/finals?cursor=x", "cursor"),
        (f"/v1/finals?cursor={cursor}&board=b", "cursor"),
        ("/v1/finals?limit=1001", "limit"),
    ):
        response = await api.get(path)
        assert (response.code, response.body["detail"].partition(":")[0]) == ("malformed", field)
    assert (await api.get("/v1/finals?board=typo")).code == "unknown_board"
    assert (await api.get(f"{FINAL}/ann?group=team:blue")).code == "not_ranked"
    assert (await api.get(f"{FINAL}/dee?group=team")).code == "not_ranked"


async def test_combined_read_has_certified_lookups(api):
    await certified_cup(api)
    own = {"board": "b", "window": "previous:day", "member": "cy", "final": True}
    reads = [own, own | {"group": "team"}, own | {"member": "eve"}, own | {"window": "day"}]
    invalid = {"window": None, "member": None, "neighbors": 1, "members": ["ann"]}
    reads += [own | {field: value} for field, value in invalid.items()]
    results = (await api.post("/v1/ranks", {"reads": reads})).body["reads"]
    assert results[0] == (await api.get(f"{FINAL}/cy")).body
    assert (results[1]["group"], results[1]["rank"], results[1]["band"]) == ("team:red", 2, "down")
    assert [each["code"] for each in results[2:4]] == ["not_ranked", "not_certified"]
    assert [each["detail"].partition(":")[0] for each in results[4:]] == list(invalid)


async def test_previous_occurrence_of_a_repeating_season_follows_the_clock(api):
    season = {"name": "season:cup", "start": "2026-11-30T00:00:00Z", "every": "1d"}
    await api.define("b", rule="sum", windows=[season])
    path = "/v1/boards/b/windows/previous:season:cup/final/ann"

    async def score():
        return (await api.get(path)).body.get("score")

    for day in (1, 2):
        await add(api, ann=day)
        await set_clock(api, f"2026-12-0{day}T12:00:00Z")
        await eventually(score, equals=day)
    listed = (await api.get("/v1/finals")).body["finals"]
    assert [each["window"][11:] for each in listed] == ["2026-11-30", "2026-12-01"]


@pytest.mark.real_time  # a command blocks its thread until the agent responds
async def test_commands_define_and_show_bands(api):
    cli = Cli(api)
    bands = ("--band", "gold,top=1", "--band", "rest,bottom_percent=50.5")
    board = await cli.answers("board", "define", "b", "--rule", "sum", *bands)
    expected = [{"name": "gold", "top": 1}, {"name": "rest", "bottom_percent": 50.5}]
    assert board["definition"]["bands"] == expected
    await add(api, ann=3)

    async def has_band():
        return "gold" in await cli.says("top", "b")

    await eventually(has_band)
    assert "BOUND=NUMBER" in await cli.fails("board", "update", "b", "--band", "gold,top")
    assert "bands[0].top" in await cli.fails("board", "update", "b", "--band", "gold,top=0")
    board = await cli.answers("board", "update", "b", "--unset", "bands")
    assert not board["definition"].get("bands")


async def test_restricted_token_reads_only_its_boards(tmp_path):
    (tmp_path / "tokens.toml").write_text(TOKENS)
    async with running_api(tmp_path, tokens_file="tokens.toml") as api:
        for board in ("season-1", "other"):
            await call(api, "boss", "PUT", f"/v1/boards/{board}", {"rule": "sum"})
        for query, status in (("", 403), ("?board=other", 403), ("?board=season-1", 200)):
            assert (await call(api, "season", "GET", f"/v1/finals{query}")).status == status
        read = {"board": "other", "window": DAY, "member": "ann", "final": True}
        response = await call(api, "season", "POST", "/v1/ranks", {"reads": [read]})
        assert response.body["reads"][0]["code"] == "forbidden"


async def test_feed_is_paged_and_keeps_retired_boards(api):
    for board in "abc":
        await api.define(board, rule="sum", windows=DAYS)
        await api.post(f"/v1/boards/{board}/entries", {"member": "ann", "add": 1})
    await set_clock(api, CLOSED)

    async def listed():
        return len((await api.get("/v1/finals")).body["finals"])

    await eventually(listed, equals=3)
    assert (await api.call("DELETE", "/v1/boards/a")).status == 200
    first = (await api.get("/v1/finals?limit=2")).body
    second = (await api.get(f"/v1/finals?limit=2&cursor={first['next']}")).body
    assert sorted(each["board"] for each in first["finals"] + second["finals"]) == [*"abc"]
    assert (await api.get(f"/v1/finals?cursor={second['next']}")).body["finals"] == []


async def test_verification_detects_edited_rewards(api, tmp_path):
    await certified_cup(api)
    export, file = (await raw_export(api))[1], tmp_path / "export.jsonl"
    file.write_bytes(export)
    assert verify(file).header.members == 4
    assert json.loads(export.splitlines()[0])["rewards"]["bands"] == [{"name": "gold", "top": 1}]
    for old, new in (
        (b'"band":null', b'"band":"gold"'),
        (b',"band":"gold"', b""),
        (b'"band":"down"', b'"band":"up"'),
        (b'"team:blue"', b'"team:red"'),
        (b'"team:blue"', b'"clan:blue"'),
        (b'"rank":2,"total":2', b'"rank":1,"total":2'),
        (b'"total":1', b'"total":3'),
        (b',"groups":{}}', b"}"),
        (b'"gold"', b'"tin"'),
    ):
        assert old in export
        file.write_bytes(export.replace(old, new))
        with pytest.raises(ExportError):
            verify(file)


@pytest.mark.real_time  # a command blocks its thread until the agent responds
async def test_commands_show_members_groups_and_the_feed(api):
    await certified_cup(api)
    cli = Cli(api)
    assert "rank 2 of 2 (down) in team:red" in await cli.says(
        "final", "b", DAY, "--member", "cy", "--group", "team"
    )
    table = await cli.says("final", "b", DAY)
    assert "gold" in table
    assert "red: 1 of 2 (up)" in table
    page = await cli.answers("final", "b", DAY, "--group", "team:red")
    assert [row["member"] for row in page["entries"]] == ["ann", "cy"]
    feed = await cli.answers("finals")
    assert feed["finals"][0]["id"] in await cli.says("finals")
    assert "no new" in await cli.says("finals", "--cursor", feed["next"])


async def test_feed_offers_both_lists_of_a_window_that_was_defined_again(api):
    """Only a region that lacks the first certificate accepts the second definition."""

    async def play(start, end):
        season = WindowSpec("season:cup", start=start, end=end, grace="0s")
        definition = Definition(rule="sum", windows=(WindowSpec("all"), season))
        await api.queue.submit(Define("b", check(definition)))
        await set_clock(api, start)
        await add(api, ann=1)
        await set_clock(api, end)

    async def listed():
        finals = (await api.get("/v1/finals")).body["finals"]
        return [each["window"][:11] for each in finals if each["current"]]

    await play("2026-11-30T13:00:00Z", "2026-11-30T14:00:00Z")
    await eventually(listed, equals=["season:cup"])
    await api.call("PATCH", "/v1/boards/b", {"windows": [{"name": "all"}]})
    await play("2026-11-30T15:00:00Z", "2026-11-30T16:00:00Z")
    await eventually(listed, equals=["season:cup", "season:cup~"])
