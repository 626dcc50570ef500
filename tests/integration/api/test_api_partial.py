"""With `partial=true` the valid entries of a batch count, once, and the others are named."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

import pytest
import pytest_asyncio

from tests.integration.fixtures.api_rig import Api, is_ready, now_ms, running_api
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def api(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Api]:
    async with running_api(tmp_path_factory.mktemp("partial")) as running:
        await eventually(lambda: is_ready(running))
        await running.call("DELETE", "/v1/members/gone")
        yield running


def add(member: str, amount: float = 1, **more: Any) -> dict[str, Any]:
    return {"member": member, "add": amount, **more}


async def send(api: Api, path: str, *entries: Any, query: str = "partial=true") -> Any:
    answer = await api.post(f"{path}?{query}", {"entries": entries})
    assert answer.status == 200, answer
    return answer.body


def refused(body: Any) -> list[tuple[int, str]]:
    """Index and code of the refused entries; each of them, and no other, has no answer."""
    found = [(its["index"], its["code"]) for its in body["refused"]]
    missing = [at for at, answer in enumerate(body["entries"]) if answer is None]
    assert missing == [at for at, _ in found]
    assert all(its["detail"] for its in body["refused"])
    return found


async def test_erased_member_does_not_fail_a_partial_batch(api: Api) -> None:
    await api.define("match", rule="sum")
    path, match = "/v1/boards/match/entries", [add("ann", 3), add("gone", 2), add("bob", 1)]
    whole = await api.post(path, {"entries": match})
    assert (whole.status, whole.code) == (410, "member_erased")
    body = await send(api, path, *match, query="partial=true&rank=true")
    assert refused(body) == [(1, "member_erased")]
    assert [its and its["score"]["all"] for its in body["entries"]] == [3, None, 1]
    assert {its["member"] for its in body["entries"] if its} == {"ann", "bob"}


async def test_each_error_rejects_only_its_own_entry(api: Api) -> None:
    old, now = "2020-01-01T00:00:00Z", now_ms()
    windows = [{"name": "hour"}]
    await api.define("strict", rule="sum", grow_only=True, score={"min": 0, "max": 9})
    await api.define("hourly", rule="sum", windows=windows, rate={"per_member": 3, "per_s": 600})
    await send(api, "/v1/boards/strict/entries", add("k", 1, key="k", at=now))
    body = await send(
        api,
        "/v1/boards/strict/entries",
        *(add("a", 9), add("a", 1), add("a", -1), add("", 1), add("b", 1.5), add("x" * 300)),
        *(add("k", 2, key="k", at=now), add("k", 1, key="k", at=now), add("b", 1, key="old")),
        *(add("b", 1, key="old", at=old), {"member": "b", "score": 1}, add("b", 2)),
    )
    assert refused(body) == [
        (1, "out_of_range"),
        (2, "grow_only"),
        (3, "malformed"),
        (4, "malformed"),
        (5, "malformed"),
        (6, "key_conflict"),
        (8, "malformed"),
        (9, "key_expired"),
        (10, "malformed"),
    ]
    assert [its["score"]["all"] for its in body["entries"] if its] == [9, 1, 2]
    assert body["entries"][7]["duplicate"] is True
    entries = (add("m", at=old), add("m"), add("m"), add("m"), add("n"))
    body = await send(api, "/v1/boards/hourly/entries", *entries)
    assert refused(body) == [(0, "window_closed"), (3, "rate_limited")]
    # What was refused for its time has given its place in the member's rate back.
    body = await send(api, "/v1/boards/hourly/entries", add("m"), add("m"))
    assert refused(body) == [(1, "rate_limited")]


async def test_dot_segments_are_rejected_as_names(api: Api) -> None:
    at = now_ms()
    await api.define("liked", rule="distinct", members="players")
    await api.define("kept", rule="best", results="keep", windows=[{"name": "day"}])
    liked = [{"member": "..", "actor": "a"}, {"member": "m", "actor": "."}]
    assert refused(await send(api, "/v1/boards/liked/entries", *liked)) == [
        (0, "malformed"),
        (1, "malformed"),
    ]
    kept = [{"member": "m", "score": 1, "at": at, "key": key} for key in ("..", "...")]
    assert refused(await send(api, "/v1/boards/kept/entries", *kept)) == [(0, "malformed")]
    answer = await api.post("/v1/counters", {"..": 1})
    assert (answer.status, answer.code) == (400, "malformed")
    assert "URL paths" in answer.body["detail"]


async def test_entries_for_several_boards_are_rejected_individually(api: Api) -> None:
    await api.define("one", rule="sum")
    await api.define("two", rule="best")
    entries = [
        add("m", 1, board="one"),
        add("m", 1, board="unheard-of"),
        {"member": "m", "score": -5, "board": "two"},
        {"member": "m", "score": 5, "board": "two"},
        add("gone", 1, board="one"),
        add("m", 1, board="unheard-of"),
    ]
    body = await send(api, "/v1/entries", *entries)
    assert refused(body) == [
        (1, "unknown_board"),
        (2, "out_of_range"),
        (4, "member_erased"),
        (5, "unknown_board"),
    ]
    assert [its["score"]["all"] for its in body["entries"] if its] == [1, 5]


async def test_errors_name_the_rejected_counters(api: Api) -> None:
    body = {"visits": 1, "..": 1, "likes": 0.5, "": 1, "hits": 2**53 - 1}
    answer = await api.post("/v1/counters?partial=true", body)
    assert answer.status == 200, answer
    assert [its and its["value"] for its in answer.body["counters"]] == [
        *(1, None, None, None),
        2**53 - 1,
    ]
    assert [(its["index"], its["code"]) for its in answer.body["refused"]] == [
        (1, "malformed"),
        (2, "malformed"),
        (3, "malformed"),
    ]
    assert answer.body["refused"][0]["detail"].startswith("'..': ")


async def test_resent_batch_counts_only_new_entries(api: Api) -> None:
    await api.define("again", rule="sum", score={"min": 0, "max": 5})
    at = now_ms()
    batch = [add(name, 3, key=f"k-{name}", at=at) for name in ("a", "gone", "b")]
    batch.append(add("a", 3, key="k-a2", at=at))
    first = await send(api, "/v1/boards/again/entries", *batch)
    assert refused(first) == [(1, "member_erased"), (3, "out_of_range")]
    await api.define("again", rule="sum", score={"min": 0, "max": 9})
    second = await send(api, "/v1/boards/again/entries", *batch)
    assert refused(second) == [(1, "member_erased")]
    told = [its and (its["score"]["all"], "duplicate" in its) for its in second["entries"]]
    assert told == [(3, True), None, (3, True), (6, False)]


async def test_fully_rejected_batch_has_the_same_response_format(api: Api) -> None:
    await api.define("none", rule="sum")
    before = api.queue.state.lsn
    body = await send(api, "/v1/boards/none/entries", add("gone"), add("gone"))
    assert refused(body) == [(0, "member_erased"), (1, "member_erased")]
    unheard = add("m", board="unheard-of")
    assert refused(await send(api, "/v1/entries", unheard)) == [(0, "unknown_board")]
    alone = await api.post("/v1/boards/none/entries?partial=true", add("gone"))
    assert (alone.status, refused(alone.body)) == (200, [(0, "member_erased")])
    # Nothing was stored, so there is nothing that another region could confirm.
    answer = await api.post("/v1/boards/none/entries?partial=true&ack=replicated", add("gone"))
    assert answer.status == 200
    assert api.queue.state.lsn == before
    assert refused(await send(api, "/v1/boards/none/entries", add("m"))) == []


async def test_request_level_errors_still_reject_the_whole_batch(api: Api) -> None:
    for path, body, code in (
        ("/v1/boards/unheard-of/entries", {"entries": [add("m")]}, "unknown_board"),
        ("/v1/boards/counters/entries", {"entries": [add("m"), {"add": 1}]}, "malformed"),
        ("/v1/boards/counters/entries", {"entries": []}, "malformed"),
    ):
        assert (await api.post(f"{path}?partial=true", body)).code == code
