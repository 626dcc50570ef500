"""An entry counts in every window of its time, and windows open and close on time.

The clock is set by hand, so that windows open, close and go while the test looks.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from agent.boards.due_marks import DueMark
from agent.crdt.slot import Kind
from agent.replica.collection import SetRetentionMarks
from agent.store.manual_clock import ManualClock
from tests.integration.fixtures.api_finals_rig import ms, set_clock
from tests.integration.fixtures.api_rig import Api, is_ready, page, running_api
from tests.waiting import eventually

pytestmark = pytest.mark.virtual_time

MONDAY = "2026-11-30T13:00:00Z"
WINDOWS = [
    {"name": "day", "zone": "Europe/Berlin", "grace": "10m", "keep": "2d"},
    {"name": "week", "zone": "Europe/Berlin"},
    {"name": "all"},
]


@pytest.fixture
async def api(tmp_path: Path) -> AsyncIterator[Api]:
    async with running_api(tmp_path, clock=ManualClock(ms(MONDAY))) as running:
        await eventually(lambda: is_ready(running))
        yield running


async def written(api: Api, board: str, **entry: Any) -> Any:
    answer = await api.post(f"/v1/boards/{board}/entries", {"member": "m", **entry})
    assert answer.status == 200, answer
    return answer.body["entries"][0]


async def scores(api: Api, board: str, window: str) -> dict[str, int]:
    found = await page(api, board, f"window={window}")
    return {entry["member"]: entry["score"] for entry in found["entries"]}


async def windows(api: Api, board: str, query: str = "") -> list[tuple[str, str]]:
    answer = await api.get(f"/v1/boards/{board}/windows?{query}")
    assert answer.status == 200, answer
    return [(window["window"], window["state"]) for window in answer.body["windows"]]


@pytest.mark.parametrize("options", [{"key_retention": "2d"}, {"results": "keep"}])
async def test_a_retry_is_late_only_in_the_windows_that_its_key_missed(api, options):
    await api.define("b", rule="sum", windows=[*WINDOWS[:2], {"name": "month"}], **options)
    sunday = {"add": 5, "key": "sunday", "at": "2026-11-29T22:55:00Z"}
    monday = {"add": 3, "key": "monday", "at": MONDAY}
    for entry in (sunday, monday):
        await written(api, "b", **entry)
    await set_clock(api, "2026-12-01T01:00:00Z")
    retries = [await written(api, "b", **entry) for entry in (sunday, monday)]
    assert [(each["duplicate"], each.get("late")) for each in retries] == [
        (True, ["day:2026-11-29", "week:2026-W48"]),
        (True, None),
    ]


async def test_an_entry_counts_in_every_window_of_its_time(api: Api) -> None:
    await api.define("b", rule="sum", windows=WINDOWS)
    sunday = await written(api, "b", add=5, at="2026-11-29T22:55:00Z")  # 23:55 in Berlin
    assert sunday == {
        "member": "m",
        "score": {"all": 5},
        "late": ["day:2026-11-29", "week:2026-W48"],
    }
    monday = await written(api, "b", add=3)
    assert monday == {
        "member": "m",
        "score": {"day:2026-11-30": 3, "week:2026-W49": 3, "all": 8},
    }
    assert await scores(api, "b", "day") == {"m": 3}
    assert await scores(api, "b", "week:2026-W49") == {"m": 3}
    assert await scores(api, "b", "all") == {"m": 8}
    first = await page(api, "b")
    assert (first["window"], first["entries"][0]["score"]) == ("day:2026-11-30", 3)
    member = (await api.get("/v1/boards/b/entries/m?window=week")).body
    assert (member["window"], member["score"], member["rank"]) == ("week:2026-W49", 3, 1)


async def test_late_entries_are_accepted_only_during_the_grace_period(api: Api) -> None:
    await api.define("b", rule="sum", windows=WINDOWS[:1])
    await written(api, "b", add=1)
    await set_clock(api, "2026-11-30T23:09:59Z")  # Tuesday, 00:09:59 in Berlin
    late = await written(api, "b", add=1, at="2026-11-30T22:59:59Z")
    assert late == {"member": "m", "score": {"day:2026-11-30": 2}}
    assert await windows(api, "b") == [("day:2026-12-01", "open"), ("day:2026-11-30", "open")]
    await set_clock(api, "2026-11-30T23:10:00Z")
    refused = await api.post(
        "/v1/boards/b/entries", {"member": "m", "add": 1, "at": "2026-11-30T22:59:59Z"}
    )
    assert (refused.status, refused.code) == (422, "window_closed")
    assert "day:2026-11-30 closed" in refused.body["detail"]
    assert await windows(api, "b") == [("day:2026-12-01", "open"), ("day:2026-11-30", "closed")]
    assert await scores(api, "b", "day:2026-11-30") == {"m": 2}
    assert await scores(api, "b", "day") == {}


async def test_ranks_of_a_window_expire_with_its_keep(api: Api) -> None:
    await api.define("b", rule="sum", windows=WINDOWS[:1])
    await written(api, "b", add=1)
    shown = (await api.get("/v1/boards/b/windows")).body
    assert shown["windows"] == [
        {
            "window": "day:2026-11-30",
            "state": "open",
            "start": "2026-11-29T23:00:00.000Z",
            "end": "2026-11-30T23:00:00.000Z",
            "closes_at": "2026-11-30T23:10:00.000Z",
            "expires_at": "2026-12-02T23:10:00.000Z",
        }
    ]
    await set_clock(api, "2026-12-02T23:09:59Z")
    assert await scores(api, "b", "day:2026-11-30") == {"m": 1}
    await set_clock(api, "2026-12-02T23:10:00Z")
    for path in ("entries", "entries/m"):
        gone = await api.get(f"/v1/boards/b/{path}?window=day:2026-11-30")
        assert (gone.status, gone.code) == (404, "unknown_window")
        assert "2026-12-02T23:10:00.000Z" in gone.body["detail"]
    # It has not been certified, so its scores are retained.
    assert await windows(api, "b") == [("day:2026-12-03", "open"), ("day:2026-11-30", "closed")]


async def test_collected_window_is_not_found_regardless_of_the_clock(api: Api) -> None:
    await api.define("b", rule="sum", windows=WINDOWS[:1])
    await written(api, "b", add=1)
    await set_clock(api, "2026-12-01T12:00:00Z")
    counted = api.queue.state.catalog.board("b").counted[0]
    window = counted.series.window("day:2026-11-30")
    assert window is not None
    kinds = (Kind.CLOSE, Kind.ACK, Kind.COLLECTED)
    await api.queue.submit(
        SetRetentionMarks(tuple(DueMark(kind, counted.marks, window) for kind in kinds))
    )
    gone = await api.get("/v1/boards/b/entries?window=day:2026-11-30")
    assert (gone.status, gone.code) == (404, "unknown_window")
    assert await windows(api, "b") == [("day:2026-12-01", "open")]


async def test_unknown_windows(api: Api) -> None:
    await api.define("b", rule="sum", windows=WINDOWS)
    for text in (
        "month",
        "day:2026-02-30",
        "day:tomorrow",
        "week:2026-W54",
        "season:s1",
        "%F0",
        "",
    ):
        answer = await api.get(f"/v1/boards/b/entries?window={text}")
        assert answer.status in (400, 404)
        if answer.status == 404:
            assert answer.code == "unknown_window"
            assert answer.body["hint"] == "its windows: day, week, all"
    for text in ("yesterday", "Last-Week", "previous", "previous:all"):
        answer = await api.get(f"/v1/boards/b/entries?window={text}")
        assert (answer.status, answer.code) == (404, "unknown_window")
        assert "use previous:day or previous:week;" in answer.body["hint"]
    rank = await api.post("/v1/boards/b/entries?rank=true&window=month", {"member": "m", "add": 1})
    assert (rank.status, rank.code) == (404, "unknown_window")
    assert await scores(api, "b", "all") == {}


async def test_write_returns_ranks_in_the_selected_window(api: Api) -> None:
    await api.define("b", rule="sum", windows=WINDOWS)
    await written(api, "b", member="old", add=100, at="2026-11-01T00:00:00Z")
    for query, rank in (("", 1), ("&window=week", 1), ("&window=all", 2)):
        path = f"/v1/boards/b/entries?rank=true{query}"
        answer = await api.post(path, {"member": "new", "add": 1})
        assert answer.body["entries"][0]["rank"] == rank, query


async def test_the_board_shows_its_windows(api: Api) -> None:
    shown = (await api.define("b", rule="sum", windows=WINDOWS)).body
    day, week, everything = shown["windows"]
    assert (day["window"], day["next_reset"]) == ("day:2026-11-30", "2026-11-30T23:00:00.000Z")
    assert (week["window"], week["next_reset"]) == ("week:2026-W49", "2026-12-06T23:00:00.000Z")
    assert (everything["window"], everything["next_reset"]) == ("all", None)
    await set_clock(api, "2026-12-07T00:00:00Z")
    listed = (await api.get("/v1/boards?limit=1")).body["boards"][0]
    assert listed["windows"][0]["window"] == "day:2026-12-07"


async def test_added_window_opens_with_its_next_period(api: Api) -> None:
    await api.define("b", rule="sum")
    await written(api, "b", add=1)
    more = [{"name": "all"}, {"name": "day"}]
    await set_clock(api, "2026-12-01T09:00:00Z")
    plan = await api.call("PUT", "/v1/boards/b?preview=true", {"rule": "sum", "windows": more})
    changed = await api.define("b", rule="sum", windows=more)
    for answer in (plan, changed):
        day = answer.body["windows"][1]
        assert (day["window"], day["next_reset"]) == (None, "2026-12-02T00:00:00.000Z")
    assert (await written(api, "b", add=1))["score"] == {"all": 2}
    assert await windows(api, "b") == [("all", "open")]
    await set_clock(api, "2026-12-02T00:00:00Z")
    assert (await written(api, "b", add=1))["score"] == {"all": 3, "day:2026-12-02": 1}
    assert await windows(api, "b") == [("all", "open"), ("day:2026-12-02", "open")]


async def test_the_list_of_windows_is_paged(api: Api) -> None:
    await api.define("b", rule="best", windows=[{"name": "hour", "grace": "7d"}, {"name": "day"}])
    times = [f"2026-11-30T{hour:02}:30:00Z" for hour in range(9, 13)]
    entries = [{"member": "m", "score": 1, "at": at} for at in times]
    await api.post("/v1/boards/b/entries", {"entries": entries})
    everything = await windows(api, "b")
    assert [window for window, _ in everything] == [
        *(f"hour:2026-11-30T{hour:02}" for hour in range(13, 8, -1)),
        "day:2026-11-30",
    ]
    assert await windows(api, "b", "offset=1&limit=2") == everything[1:3]
    shown = (await api.get("/v1/boards/b/windows?offset=4&limit=1")).body
    assert (shown["offset"], shown["total"], len(shown["windows"])) == (4, 6, 1)


async def test_a_sliding_window(api: Api) -> None:
    await api.define("b", rule="sum", windows=[{"name": "last:2d"}, {"name": "all"}])
    await written(api, "b", add=5)
    await set_clock(api, "2026-12-01T13:00:00Z")
    answer = await written(api, "b", add=2)
    assert answer["score"] == {"all": 7}
    shown = (await api.get("/v1/boards/b/windows")).body["windows"][0]
    assert (shown["window"], shown["state"], shown["expires_at"]) == ("last:2d", "open", None)
    assert shown["start"] == "2026-11-30T00:00:00.000Z"

    async def has(score: int) -> bool:
        found = await api.get("/v1/boards/b/entries?window=last:2d")
        return found.status == 200 and [e["score"] for e in found.body["entries"]] == [score]

    await eventually(lambda: has(7))
    found = (await api.get("/v1/boards/b/entries")).body
    assert (found["window"], found["entries"][0]["data"]) == ("last:2d", None)


async def test_data_and_times_are_those_of_the_window(api: Api) -> None:
    await api.define("b", rule="best", windows=[{"name": "day"}, {"name": "all"}])
    await written(api, "b", score=9, data={"run": 1})
    await set_clock(api, "2026-12-01T13:00:00Z")
    await written(api, "b", score=5, data={"run": 2})
    for window, score, run, day in (("day", 5, 2, "2026-12-01"), ("all", 9, 1, "2026-11-30")):
        (entry,) = (await page(api, "b", f"window={window}"))["entries"]
        assert (entry["score"], entry["data"]) == (score, {"run": run})
        assert entry["reached_at"].startswith(day)


async def test_removed_and_restored_window_opens_with_its_next_period(
    api: Api,
) -> None:
    all_alone, day = [{"name": "all"}], {"name": "day"}
    await api.define("again", rule="sum", windows=[*all_alone, day])
    await written(api, "again", add=1)
    body = {"rule": "sum", "windows": all_alone}
    removed = await api.call("PATCH", "/v1/boards/again", body)
    assert removed.status == 200
    await api.define("again", rule="sum", windows=[*all_alone, day])
    assert [name for name, _ in await windows(api, "again")] == ["all"]
    await set_clock(api, "2026-12-01T00:01:00Z")
    assert "day:2026-12-01" in [name for name, _ in await windows(api, "again")]
