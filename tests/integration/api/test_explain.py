"""`explain` lists parts that add up to the score that is shown."""

from __future__ import annotations

from typing import Any
from urllib.parse import quote

import pytest

from agent.service.explain import PARTS_MAX
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.regions_rig import REGIONS, Regions, at, path
from tests.waiting import eventually

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.slow]
DAY = "day:2026-11-30"
WINDOWS = [{"name": "all"}, {"name": "day"}]


async def explained(
    regions: Regions, name: str, board: str, member: str, window: str = "all"
) -> dict[str, Any]:
    """What a region says, once Redis and file are of one moment."""
    where = f"{path('explain', board, member)}?window={quote(window)}"
    found: dict[str, Any] = {}

    async def settled() -> bool:
        found.clear()
        found.update(await regions.send(name, "GET", where))
        return bool(found["redis"]["agrees"])

    await eventually(settled)
    return found


async def everywhere(regions: Regions, board: str, member: str) -> list[dict[str, Any]]:
    return [await explained(regions, name, board, member) for name in REGIONS]


async def test_a_key_that_was_counted_in_two_regions(regions: Regions) -> None:
    await regions.define("keyed", rule="sum", windows=WINDOWS)
    async with regions.parted():
        await regions.write("a", "keyed", member="m", add=5, key="k", at=at())
        await regions.write("b", "keyed", member="m", add=5, key="k", at=at())
        await regions.write("c", "keyed", member="m", add=-2)
    await regions.holds({"keyed": {"all": {"m": 3}, DAY: {"m": 3}}})
    for said in await everywhere(regions, "keyed", "m"):
        assert (said["score"], said["ranked"], said["why"]) == (3, True, None)
        assert said["sums"] == {"added": 10, "taken away": -2, "counted twice": -5}
        by = {(part["kind"], part["region"]): part["amount"] for part in said["parts"]}
        assert by[("added", "a")] == by[("added", "b")] == 5
        assert by[("taken away", "c")] == -2
        keys = {key["region"]: key["taken_out"] for key in said["keys"]}
        assert sorted(keys.values()) == [False, True]
        assert {key["key"] for key in said["keys"]} == {"k"}
        assert said["windows"] == [{"window": DAY, "score": 3}]
    assert len({str(said["keys"]) for said in await everywhere(regions, "keyed", "m")}) == 1


async def test_a_best_score_with_its_tie(regions: Regions) -> None:
    await regions.define("best", rule="best", ties="first", order="low", windows=WINDOWS)
    await regions.write("a", "best", member="m", score=40, at=at(seconds=-90))
    await regions.write("b", "best", member="m", score=30, at=at(seconds=-30))

    async def best() -> bool:
        answers = [await explained(regions, name, "best", "m") for name in REGIONS]
        return all(said["score"] == 30 for said in answers)

    await eventually(best)
    for said in await everywhere(regions, "best", "m"):
        assert said["sums"] == {"best": 30}
        assert [part["region"] for part in said["parts"]] == ["b"]
        assert said["reached_at"] == at(seconds=-30)
        tie = said["tie"]
        ticks = tie["composite"] - 30 * 2 ** tie["b"]
        assert tie["tick"] == ticks  # low boards with ties `first` store the tick itself
        assert said["redis"]["composite"] == tie["composite"]


async def test_explanation_says_why_a_member_is_not_ranked(regions: Regions) -> None:
    await regions.define("why", rule="sum", windows=WINDOWS)
    await regions.write("a", "why", member="cheat", add=9)
    await regions.holds({"why": {"all": {"cheat": 9}}})
    await regions.send("b", "PUT", path("boards", "why", "bans", "cheat"), {"reason": "a bot"})
    await regions.holds({"why": {"all": {}}})
    for said in await everywhere(regions, "why", "cheat"):
        assert (said["ranked"], said["why"], said["score"]) == (False, "the member is banned", 9)
        assert said["bans"][0]["reason"] == "a bot"
    said = await explained(regions, "a", "why", "nobody")
    assert (said["ranked"], said["score"], said["parts"]) == (False, None, [])
    assert said["why"] == "the member has no entry in this window"


async def test_likes_results_and_uniques(regions: Regions) -> None:
    await regions.define("likes", rule="distinct", members="players", windows=WINDOWS)
    await regions.define("seen", rule="unique", members="players", windows=WINDOWS)
    await regions.define(
        "kept", rule="sum", results="keep", windows=[{"name": "day", "grace": "1h"}]
    )
    for name, actor in zip(REGIONS, ("x", "y", "x"), strict=True):
        await regions.write(name, "likes", member="m", actor=actor)
        await regions.write(name, "seen", member="m", actor=actor)
    for key, add in (("r1", 4), ("r2", 6)):
        await regions.write("a", "kept", member="m", add=add, key=key, at=at())
    await regions.send("a", "DELETE", path("boards", "kept", "results", "m", "r2"))
    await settled(regions.ring)
    await regions.holds({"likes": {"all": {"m": 2}}, "kept": {DAY: {"m": 4}}})
    for name in REGIONS:
        liked = await explained(regions, name, "likes", "m")
        assert liked["sums"] == {"actor": 2}
        assert {part["region"] for part in liked["parts"]} <= {*REGIONS}
        assert sorted(part["name"] for part in liked["parts"]) == ["x", "y"]
        kept = await explained(regions, name, "kept", "m", DAY)
        assert (kept["score"], kept["sums"]) == (4, {"result": 4})
        its = [(part["kind"], part["region"], part["amount"]) for part in kept["parts"]]
        assert sorted(its, key=str) == [
            ("result", "a", 4),
            ("result, taken back", "a", None),
            ("taking back", "a", None),
        ]
        seen = await explained(regions, name, "seen", "m")
        assert all(part["kind"] == "registers" for part in seen["parts"])


async def test_explanation_has_the_rank_after_redis_is_flushed(regions: Regions) -> None:
    await regions.define("lost", rule="sum", windows=WINDOWS)
    await regions.write("a", "lost", member="m", add=1)
    await regions.holds({"lost": {"all": {"m": 1}}})
    await regions.flush()
    assert (await explained(regions, "a", "lost", "m"))["redis"]["rank"] == 1


async def test_bad_names_and_windows_are_refused(regions: Regions) -> None:
    await regions.define("refused", rule="sum", windows=WINDOWS)
    for where, status in (
        (path("explain", "refused", "m") + "?window=hour", 404),
        (path("explain", "nowhere", "m"), 404),
        (path("explain", "refused", "x" * 257), 400),
    ):
        assert (await regions.ask("a", "GET", where))[0] == status


async def test_the_command_shows_it_as_tables(regions: Regions) -> None:
    await regions.define("shown", rule="sum", windows=WINDOWS)
    await regions.write("a", "shown", member="m/ö", add=7)
    await regions.write("b", "shown", member="m/ö", add=-3)
    await regions.holds({"shown": {"all": {"m/ö": 4}}})
    await explained(regions, "c", "shown", "m/ö")

    line = Cli(regions.ring["c"])
    text = await line.says("explain", "shown", "m/ö")
    for word in ("score 4, rank 1 of 1", "added", "taken away", "agrees", DAY):
        assert word in text, text
    assert (await line.answers("explain", "shown", "m/ö"))["score"] == 4


async def expect_shares(
    regions: Regions, board: str, member: str, shares: dict[str | None, Any]
) -> None:
    """Once the ring has converged, every region reports these shares of the score."""
    await settled(regions.ring)
    for name in REGIONS:
        answer = await regions.send(name, "GET", path("explain", board, member))
        assert {each["region"]: each["amount"] for each in answer["by_region"]} == shares
        assert answer["score"] == (sum(shares.values()) if shares else None)


@pytest.mark.parametrize("rule", ["best", "latest"])
async def test_one_region_decides_a_register(regions: Regions, rule: str) -> None:
    board, member, user = f"shares-{rule}", f"{rule}-guest", f"{rule}-user"
    entry = path("boards", board, "entries", member)
    await regions.define(board, rule=rule)
    imported = {"entries": [{"member": member, "score": 50}]}
    await regions.send("c", "POST", path("boards", board, "import", "scores"), imported)
    await expect_shares(regions, board, member, {"c": 50})
    await regions.write("a", board, member=member, score=100)
    await expect_shares(regions, board, member, {"a": 100})
    await regions.send("b", "PUT", entry, {"score": 60_000, "reason": "a typo"})
    await expect_shares(regions, board, member, {"b": 60_000})
    await regions.send("c", "PUT", entry, {"score": 100, "reason": "it was right"})
    await expect_shares(regions, board, member, {"c": 100})
    await regions.send("b", "DELETE", entry)
    await expect_shares(regions, board, member, {})
    await regions.write("a", board, member=member, score=7)
    await expect_shares(regions, board, member, {"a": 7})
    await regions.send("a", "POST", path("members", member, "merge"), {"into": user})
    await expect_shares(regions, board, member, {})
    await expect_shares(regions, board, user, {"a": 7})


async def test_the_shares_of_a_sum_add_up_to_it(regions: Regions) -> None:
    board, member, user = "shares-sum", "sum-guest", "sum-user"
    entry = path("boards", board, "entries", member)
    await regions.define(board, rule="sum", decimals=1)
    await regions.write("a", board, member=member, add=0.5)
    await regions.write("b", board, member=member, add=1_000)
    imported = {"entries": [{"member": member, "score": 50}]}
    await regions.send("c", "POST", path("boards", board, "import", "scores"), imported)
    await expect_shares(regions, board, member, {"a": 0.5, "b": 1_000, "c": 50})
    discount = {"board": board, "member": member, "agent": "b"}
    await regions.send("a", "POST", path("ring", "discount"), discount)
    await expect_shares(regions, board, member, {"a": 0.5, "b": 0, "c": 50})
    await regions.send("c", "PUT", entry, {"score": 20, "reason": "a refund"})
    # A correction replaces the discount, so its region makes up the whole difference.
    await expect_shares(regions, board, member, {"a": 0.5, "b": 1_000, "c": -980.5})
    await regions.write("b", board, member=user, add=3)
    await regions.send("a", "POST", path("members", member, "merge"), {"into": user})
    await expect_shares(regions, board, member, {})
    await expect_shares(regions, board, user, {"b": 3, None: 20})
    await regions.send("a", "DELETE", path("boards", board, "entries", user))
    await expect_shares(regions, board, user, {})


async def test_shares_include_omitted_parts_and_only_the_best_result(regions: Regions) -> None:
    kept = {"results": "keep", "windows": [{"name": "day"}]}
    await regions.define("shares-many", rule="sum", **kept)
    entries = [{"member": "m", "add": 1, "key": f"k{n}", "at": at()} for n in range(PARTS_MAX + 1)]
    await regions.send("a", "POST", path("boards", "shares-many", "entries"), {"entries": entries})
    await expect_shares(regions, "shares-many", "m", {"a": PARTS_MAX + 1})
    await regions.define("shares-kept", rule="best", **kept)
    for name, score in (("a", 10), ("b", 30), ("c", 20)):
        await regions.write(name, "shares-kept", member="m", score=score, key=name, at=at())
    await expect_shares(regions, "shares-kept", "m", {"b": 30})
