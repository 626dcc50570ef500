"""A banned member has no rank in any region; lifting the ban restores its scores."""

from __future__ import annotations

from datetime import datetime
from typing import Any

import pytest

from tests.integration.fixtures.regions_rig import NOON, REGIONS, Regions, at, path
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")

DAY = "day:2026-11-30"
WINDOWS = [{"name": "all"}, {"name": "day"}]
OTHERS = {"ann": 700, "zoe": 300}
CHEAT = "bob"


def both(**scores: int) -> dict[str, dict[str, int]]:
    """The same scores in all windows of WINDOWS."""
    return {"all": scores, DAY: scores}


async def with_scores(regions: Regions, board: str, rule: str = "best") -> None:
    """A board that shows OTHERS, and the cheat between them with 500."""
    await regions.define(board, rule=rule, windows=WINDOWS)
    field = "score" if rule == "best" else "add"
    for name, (member, score) in zip("ab", OTHERS.items(), strict=True):
        await regions.write(name, board, member=member, **{field: score})
    await regions.write("c", board, member=CHEAT, **{field: 500})
    await regions.holds({board: both(**OTHERS, bob=500)})


def ban_of(board: str | None) -> str:
    return path("bans", CHEAT) if board is None else path("boards", board, "bans", CHEAT)


async def ban(regions: Regions, name: str, board: str | None, **body: Any) -> None:
    assert (await regions.send(name, "PUT", ban_of(board), body))["hidden"]


async def banned(regions: Regions, board: str | None, hidden: bool) -> None:
    """Wait until every region that runs says so."""
    for name in regions.running:

        async def says(name: str = name) -> bool:
            return (await regions.send(name, "GET", ban_of(board)))["hidden"] is hidden

        await eventually(says)


async def is_nowhere(regions: Regions, board: str) -> None:
    """On no page, in no count, no rank and among no neighbours, in no window; also rebuilt."""
    await regions.holds_after_rebuild({board: both(**OTHERS)})
    for name in REGIONS:
        for window in ("all", "day"):
            where = path("boards", board, "entries", CHEAT) + f"?window={window}"
            status, problem = await regions.read(name, where)
            assert (status, problem["code"], problem["total"]) == (404, "not_ranked", 2)
            where = path("boards", board, "entries", "zoe") + f"?window={window}&neighbors=5"
            zoe = await regions.send(name, "GET", where)
            assert (zoe["rank"], zoe["total"], zoe["top_percent"]) == (2, 2, 100.0)
            assert [line["member"] for line in zoe["neighbors"]] == ["ann"]


@pytest.mark.parametrize("rule", ["best", "sum"])
async def test_a_ban_here_while_the_player_scores_there(regions: Regions, rule: str) -> None:
    board, field = f"scores-{rule}", "score" if rule == "best" else "add"
    await with_scores(regions, board, rule)
    async with regions.parted():
        await ban(regions, "a", board, reason="speed hack")
        await regions.write("b", board, member=CHEAT, **{field: 900})
        await regions.write("c", board, member=CHEAT, **{field: 800})
        shown = 900 if rule == "best" else 1_400
        await regions.holds({board: both(**OTHERS, bob=shown)}, "b")
        await regions.holds({board: both(**OTHERS)}, "a")
    await banned(regions, board, True)
    await is_nowhere(regions, board)
    for name in REGIONS:  # it may go on playing
        await regions.write(name, board, member=CHEAT, **{field: 50})
    await is_nowhere(regions, board)
    said = await regions.send("c", "DELETE", ban_of(board) + "?reason=appeal")
    assert [(line["banned"], line["reason"]) for line in said["history"]] == [
        (False, "appeal"),
        (True, "speed hack"),
    ]
    want = 900 if rule == "best" else 500 + 900 + 800 + 3 * 50
    await regions.holds_after_rebuild({board: both(**OTHERS, bob=want)})


async def test_a_ban_ends_by_itself(regions: Regions) -> None:
    await with_scores(regions, "until")
    now = (datetime.fromisoformat(regions.now) - NOON).total_seconds()
    async with regions.parted("c"):
        await ban(regions, "a", "until", until=at(seconds=now + 60))
        await regions.write("c", "until", member=CHEAT, score=900)
    await banned(regions, "until", True)
    await is_nowhere(regions, "until")
    await regions.set_clock(at(seconds=now + 59))
    await is_nowhere(regions, "until")
    await regions.set_clock(at(seconds=now + 60))
    await banned(regions, "until", False)
    await regions.holds_after_rebuild({"until": both(**OTHERS, bob=900)})
