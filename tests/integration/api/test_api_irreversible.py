"""Retired scores stay readable, and a definition that shortens a season says so."""

from __future__ import annotations

from typing import Any

import pytest

from agent.boards import definition as definitions
from agent.crdt.slot import Kind, slot_of_name
from agent.crdt.space import BOARDS_SPACE
from agent.entry import rfc3339
from tests.integration.fixtures.api_rig import Api, merge, now_ms, row_of

pytestmark = pytest.mark.asyncio(loop_scope="module")

DAY_MS = 86_400_000


async def scores(api: Api, board: str, query: str = "generation=0") -> Any:
    """The scores by member, or the error code."""
    response = await api.get(f"/v1/boards/{board}/scores?{query}")
    if response.status != 200:
        return response.code
    return {row["member"]: row["score"] for row in response.body["scores"]}


async def retired(api: Api, board: str, **definition: Any) -> None:
    await api.define(board, rule="sum", **definition)
    await api.post(f"/v1/boards/{board}/entries", {"member": "ann", "add": 500})
    assert (await api.call("DELETE", f"/v1/boards/{board}")).status == 200


async def test_retired_scores_are_read_on_request_until_they_are_deleted(api: Api) -> None:
    await retired(api, "old", windows=[{"name": "all"}, {"name": "last:7d"}])
    for route in ("", "/scores", "/entries"):
        assert (await api.get(f"/v1/boards/old{route}")).code == "unknown_board"
    described = (await api.get("/v1/boards/old?retired=true")).body
    assert (described["retired"], described["generation"]) == (True, 0)
    for window in ("all", "last:7d"):
        assert await scores(api, "old", f"generation=0&window={window}") == {"ann": 500}
    assert await scores(api, "old", "generation=1") == "unknown_generation"

    await api.call("DELETE", "/v1/boards/old/generations")
    assert await scores(api, "old") == "unknown_board"
    assert (await api.get("/v1/boards/old?retired=true")).code == "unknown_board"
    assert "warnings" not in (await api.define("old", rule="sum")).body
    assert await scores(api, "old") == "unknown_generation"


@pytest.mark.parametrize("method", ["PUT", "POST"])
async def test_earlier_generation_is_read_only_by_a_matching_definition(
    api: Api, method: str
) -> None:
    board, windows = method.lower(), [{"name": "all"}, {"name": "day"}]
    await retired(api, board, windows=windows)
    again = await api.call(method, f"/v1/boards/{board}", {"rule": "sum", "windows": windows})
    assert ["--generation 0" in warning for warning in again.body["warnings"]] == [True]
    assert "retired" not in (await api.get(f"/v1/boards/{board}?retired=true")).body
    assert await scores(api, board, "generation=1") == {}
    assert await scores(api, board) == {"ann": 500}
    assert await scores(api, board, "generation=0&window=day") == "unknown_window"

    await api.post(f"/v1/boards/{board}/reset", {"rule": "best"})
    assert await scores(api, board) == "board_conflict"


async def test_earlier_generation_sorts_scores_beyond_the_present_range(api: Api) -> None:
    await api.define("wide", rule="best", ties="shared")
    for member, score in (("ann", 2**50), ("bob", 2**49)):
        await api.post("/v1/boards/wide/entries", {"member": member, "score": score})
    await api.post("/v1/boards/wide/reset", {"rule": "best", "ties": "last"})
    ann, bob = (await api.get("/v1/boards/wide/scores?generation=0")).body["scores"]
    assert ann["sort_key"] > bob["sort_key"]


async def test_board_retired_by_an_older_agent_is_read_after_a_new_definition(api: Api) -> None:
    await api.define("older", rule="sum")
    await api.post("/v1/boards/older/entries", {"member": "ann", "add": 500})
    slot, body = slot_of_name(Kind.DEFINITION, "us-1"), definitions.to_body(None, {})
    await merge(api, [row_of(BOARDS_SPACE, b"older", slot, (2, now_ms() << 16, body), 2)])
    assert await scores(api, "older") == "unknown_board"
    await api.define("older", rule="sum")
    assert await scores(api, "older") == {"ann": 500}


async def test_retirement_is_no_larger_than_its_definition() -> None:
    definition = definitions.Definition(rule="sum")
    retirement = definitions.to_body(definition, {}, retired=True)
    assert len(retirement) <= len(definitions.to_body(definition, {}))
    assert definitions.from_body(retirement) == definitions.DefinitionBody(None, {})


@pytest.mark.parametrize("method", ["PUT", "PATCH"])
@pytest.mark.parametrize(
    ("every", "old_days", "new_days", "is_shortened"),
    [
        (None, 60, 30, True),
        (None, 30, 60, False),
        ("7d", 60, 30, True),
        ("7d", None, 30, True),
        ("7d", 30, None, False),
    ],
)
async def test_earlier_end_of_a_season_needs_an_update(
    api: Api,
    method: str,
    every: str | None,
    old_days: int | None,
    new_days: int | None,
    is_shortened: bool,
) -> None:
    board, start_ms = f"{method}-{every}-{old_days}-{new_days}".lower(), now_ms() // 1000 * 1000

    def definition(days: int | None) -> dict[str, Any]:
        end = None if days is None else rfc3339(start_ms + days * DAY_MS)
        window = {"name": "season:s1", "start": rfc3339(start_ms), "end": end, "every": every}
        return {"rule": "sum", "ties": "shared", "windows": [window]}

    await api.define(board, **definition(old_days))
    if method == "PUT" and is_shortened:
        rejected = await api.call(method, f"/v1/boards/{board}", definition(new_days))
        assert rejected.code == "board_conflict"
        return
    for query in ("?preview=true", ""):
        changed = (await api.call(method, f"/v1/boards/{board}{query}", definition(new_days))).body
        assert changed.get("shortened") == (["season:s1"] if is_shortened else None)
        assert len(changed.get("warnings", ())) == is_shortened
    repeated = await api.call(method, f"/v1/boards/{board}", definition(new_days))
    assert repeated.body.keys().isdisjoint({"shortened", "warnings"})
