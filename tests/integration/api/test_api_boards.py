"""Boards over HTTP can be previewed, defined, changed, listed, reset and retired."""

from __future__ import annotations

import asyncio
from typing import Any
from urllib.parse import quote

import pytest

from agent.boards import definition as definitions
from agent.boards.definition import Definition
from agent.crdt.slot import Kind, slot_of_name
from agent.crdt.space import BOARDS_SPACE
from tests.integration.fixtures.api_rig import Api, merge, now_ms, page, row_of

pytestmark = pytest.mark.asyncio(loop_scope="module")


async def test_a_preview_changes_nothing(api: Api) -> None:
    before = api.queue.state.lsn
    answer = await api.call("PUT", "/v1/boards/plan?preview=true", {"rule": "sum"})
    assert (answer.body["changed"], answer.body["preview"]) == (True, True)
    assert answer.body["version"] == 1
    assert api.queue.state.lsn == before
    assert (await api.get("/v1/boards/plan")).code == "unknown_board"
    await api.define("plan", rule="sum")
    again = await api.call("PUT", "/v1/boards/plan?preview=true", {"rule": "sum"})
    assert again.body["changed"] is False


async def test_define_change_and_show(api: Api) -> None:
    first = (await api.define("show", rule="sum")).body
    assert (first["changed"], first["generation"], first["version"]) == (True, 0, 1)
    assert first["definition"] == {
        "rule": "sum",
        "order": "high",
        "grow_only": False,
        "ties": "first",
        "windows": [
            {"name": "all", "zone": "UTC", "grace": None, "keep": None, "start": None, "end": None}
        ],
        "score": None,
        "rate": None,
        "results": None,
        "key_retention": "1h",
        "half_life": None,
    }
    assert first["score"] == {"min": -(2**27), "max": 2**27 - 1}
    assert first["written_by"] == "eu-1"
    assert first["windows"] == [
        {
            "name": "all",
            "tick_ms": 60_000,
            "b": 25,
            "window": "all",
            "start": None,
            "end": None,
            "next_reset": None,
        }
    ]
    same = (await api.define("show", **first["definition"])).body
    assert (same["changed"], same["version"]) == (False, 1)
    narrow = (await api.define("show", rule="sum", score={"min": 0.0, "max": 1000})).body
    assert (narrow["changed"], narrow["version"]) == (True, 2)
    assert narrow["windows"][0]["tick_ms"] == 1
    shown = (await api.get("/v1/boards/show")).body
    assert shown["score"] == {"min": 0, "max": 1000}
    assert shown["overruled"] == []
    untimed = (await api.define("show", rule="sum", ties="shared")).body
    assert (untimed["windows"][0]["tick_ms"], untimed["windows"][0]["b"]) == (None, 0)


async def test_list_is_paged(api: Api) -> None:
    for name in ("list-a", "list-b", "list-c"):
        await api.define(name, rule="sum")
    everything = (await api.get("/v1/boards?limit=1000")).body
    names = [board["board"] for board in everything["boards"]]
    assert names == sorted(names)
    assert {"counters", "list-a", "list-b", "list-c"} <= set(names)
    assert everything["total"] == len(names)
    at = names.index("list-b")
    part = (await api.get(f"/v1/boards?offset={at}&limit=1")).body
    assert [board["board"] for board in part["boards"]] == ["list-b"]


async def test_a_definition_removes_the_windows_it_omits(api: Api) -> None:
    await api.define("windows", rule="sum", windows=[{"name": "all"}, {"name": "day"}])
    old: dict[str, Any] = {"rule": "sum", "windows": [{"name": "day"}, {"name": "week"}]}
    assert (await api.call("PUT", "/v1/boards/windows?preview=true", old)).body["changed"]
    removed = await api.call("PUT", "/v1/boards/windows", old)
    names = [window["name"] for window in removed.body["definition"]["windows"]]
    assert (removed.status, names) == (200, ["day", "week"])


async def test_a_reset_to_a_rule_with_other_fields(api: Api) -> None:
    await api.define("rules", rule="sum")
    reset = await api.post("/v1/boards/rules/reset", {"rule": "mean"})
    assert (reset.status, reset.body["generation"]) == (200, 1), reset.body
    assert {"field": "rule", "before": "sum", "after": "mean"} in reset.body["changes"]


async def test_reset_and_retire(api: Api) -> None:
    await api.define("season", rule="sum")
    await api.post("/v1/boards/season/entries", {"member": "m", "add": 5})
    assert (await page(api, "season"))["total"] == 1
    reset = await api.call("POST", "/v1/boards/season/reset")
    assert (reset.status, reset.body["generation"]) == (200, 1)
    assert (await page(api, "season"))["total"] == 0
    other = await api.post("/v1/boards/season/reset", {"rule": "best", "order": "low"})
    assert (other.body["generation"], other.body["definition"]["rule"]) == (2, "best")
    planned = await api.call("DELETE", "/v1/boards/season?preview=true")
    same = {"board": "season", "losses": {"items": [], "unknown_shards": [], "advice": []}}
    tag = planned.body["losses"].pop("tag")
    assert planned.body == same | {"retired": False, "preview": True}
    retired = await api.call("DELETE", f"/v1/boards/season?if_losses={tag}")
    assert retired.body == same | {"retired": True}
    gone = await api.post("/v1/boards/season/entries", {"member": "m", "score": 5})
    assert (gone.status, gone.code) == (404, "board_retired")
    assert (await api.call("DELETE", "/v1/boards/counters")).code == "board_conflict"
    anew = (await api.define("season", rule="sum")).body
    assert anew["generation"] == 3


async def test_an_overruled_definition_is_listed_with_its_members(api: Api) -> None:
    await api.define("clash", rule="sum")
    await api.post("/v1/boards/clash/entries", {"member": "mine", "add": 1})
    body = definitions.to_body(Definition(rule="best"), {})
    later = (now_ms() + 1000) << 16
    slot = slot_of_name(Kind.DEFINITION, "us-1")
    await merge(api, [row_of(BOARDS_SPACE, b"clash", slot, (2, later, body), 2)])
    shown = (await api.get("/v1/boards/clash")).body
    assert (shown["definition"]["rule"], shown["written_by"]) == ("best", "us-1")
    (lost,) = shown["overruled"]
    assert (lost["agent"], lost["definition"]["rule"], lost["members"]) == ("eu-1", "sum", 1)


async def test_change_with_an_outdated_etag_is_rejected(
    api: Api,
) -> None:
    where = "/v1/boards/careful"
    unknown = await api.call("PUT", where, {"rule": "sum"}, headers={"If-Match": '"0.1.eu-1"'})
    assert (unknown.status, unknown.code) == (409, "board_conflict")
    await api.define("careful", rule="sum")
    seen = {"If-Match": (await api.get(where)).headers["Etag"]}
    mine, theirs = {"rule": "sum", "ties": "shared"}, {"rule": "sum", "ties": "last"}
    planned = await api.call("PUT", f"{where}?preview=true", mine, headers=seen)
    assert planned.status == 200
    assert (await api.call("PUT", where, mine, headers=seen)).body["version"] == 2
    before = api.queue.state.lsn
    for method, path, body in (
        ("PUT", where, theirs),
        ("PUT", f"{where}?preview=true", theirs),
        ("POST", f"{where}/reset", None),
        ("POST", f"{where}/reset?preview=true", theirs),
        ("DELETE", where, None),
    ):
        refused = await api.call(method, path, body, headers=seen)
        assert (refused.status, refused.code) == (409, "board_conflict")
        assert "generation 0, version 2, written by agent 'eu-1'" in refused.body["detail"]
    assert api.queue.state.lsn == before
    assert (await api.get(where)).body["definition"]["ties"] == "shared"
    anything = {"If-Match": f'"nothing", {(await api.get(where)).headers["Etag"]}'}
    assert (await api.call("POST", f"{where}/reset", headers=anything)).body["generation"] == 1
    again = await api.call("POST", f"{where}/reset", headers=anything)
    assert (again.status, again.code) == (409, "board_conflict"), "a reset is sent once"
    assert (await api.call("DELETE", where, headers={"If-Match": "*"})).status == 200


async def test_only_one_concurrent_conditional_change_succeeds(api: Api) -> None:
    where = "/v1/boards/race"
    await api.define("race", rule="sum")
    seen = {"If-Match": (await api.get(where)).headers["Etag"]}
    bodies = [{"rule": "sum", "ties": ties} for ties in ("shared", "last", "member")]
    answers = await asyncio.gather(*(api.call("PUT", where, b, headers=seen) for b in bodies))
    assert sorted(answer.status for answer in answers) == [200, 409, 409]
    assert (await api.get(where)).body["version"] == 2


async def overrule(api: Api, board: str, rule: Any = "latest") -> None:
    """A definition by another region, written at the same time and a moment later."""
    body = definitions.to_body(Definition(rule=rule), {})
    later = (now_ms() + 1000) << 16
    slot = slot_of_name(Kind.DEFINITION, "us-1")
    await merge(api, [row_of(BOARDS_SPACE, board.encode(), slot, (2, later, body), 2)])
    shown = (await api.get(f"/v1/boards/{board}")).body
    assert (shown["written_by"], shown["overruled"][0]["agent"]) == ("us-1", "eu-1")


async def lost_of(api: Api, board: str, query: str = "") -> Any:
    return (await api.get(f"/v1/boards/{board}/overruled/eu-1/entries?{query}")).body


async def test_overruled_entries_of_a_sliding_window_are_readable(api: Api) -> None:
    await api.define("lost-last", rule="best", windows=[{"name": "last:7d"}])
    await api.post("/v1/boards/lost-last/entries", {"member": "m", "score": 5})
    await overrule(api, "lost-last")
    shown = (await api.get("/v1/boards/lost-last")).body["overruled"][0]
    assert (shown["generation"], shown["members"]) == (0, 1)
    page_ = await lost_of(api, "lost-last")
    assert [(e["member"], e["score"]) for e in page_["entries"]] == [("m", 5)]
    assert page_["window"].startswith("day:")
    assert await lost_of(api, "lost-last", f"window={page_['window']}") == page_
    assert (await lost_of(api, "lost-last", "window=hour"))["code"] == "unknown_window"


async def test_overruled_entries_of_a_family_name_their_boards(api: Api) -> None:
    await api.define("lost-tracks.*", rule="best")
    await api.call("POST", "/v1/boards/lost-tracks.a/reset")
    for suffix, member in (("a", "ann"), ("b", "ann"), ("b", "bob")):
        await api.post(f"/v1/boards/lost-tracks.{suffix}/entries", {"member": member, "score": 5})
    await overrule(api, "lost-tracks.*")
    rows, query = [], "limit=1"
    for _ in range(3):
        page_ = await lost_of(api, "lost-tracks.*", query)
        rows += [(row["member"], row["board"], row["generation"]) for row in page_["entries"]]
        query = f"limit=1&cursor={quote(page_['next'])}"
    assert rows == [
        ("ann", "lost-tracks.a", 1),
        ("ann", "lost-tracks.b", 0),
        ("bob", "lost-tracks.b", 0),
    ]


async def test_overruled_entries_of_a_past_season_are_readable(api: Api) -> None:
    season = {"name": "season:s1", "start": "2026-01-01T00:00:00Z", "end": "2026-02-01T00:00:00Z"}
    await api.define("lost-season", rule="best", windows=[season, {"name": "all"}])
    await overrule(api, "lost-season")
    for query in ("", "window=season:s1"):
        page_ = await lost_of(api, "lost-season", query)
        assert (page_["window"], page_["entries"], page_["next"]) == ("season:s1", [], None)


async def test_overruled_entries_are_readable_before_and_after_a_reset(
    api: Api,
) -> None:
    await api.define("lost-reset", rule="best", ties="member")
    await api.post("/v1/boards/lost-reset/entries", {"member": "old", "score": 5})
    await api.call("POST", "/v1/boards/lost-reset/reset")
    for member in ("m1", "m2"):
        await api.post("/v1/boards/lost-reset/entries", {"member": member, "score": 6})
    await overrule(api, "lost-reset")
    shown = (await api.get("/v1/boards/lost-reset")).body
    lost = shown["overruled"][0]
    assert (shown["generation"], lost["generation"], lost["members"]) == (1, 0, 2)
    page_ = await lost_of(api, "lost-reset", "limit=1")
    assert (page_["generation"], page_["next"]) == (1, "m1")
    assert [e["member"] for e in page_["entries"]] == ["m1"]
    rest = await lost_of(api, "lost-reset", "cursor=m1")
    assert [e["member"] for e in rest["entries"]] == ["m2"]
    before = await lost_of(api, "lost-reset", "generation=0")
    assert [(e["member"], e["score"]) for e in before["entries"]] == [("old", 5)]
    refused = await lost_of(api, "lost-reset", "generation=2")
    assert refused["code"] == "unknown_generation"
