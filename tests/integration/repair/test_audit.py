"""`tallyring audit` names every difference, `--repair` mends it, and the exit code tells."""

from __future__ import annotations

import json
from functools import partial
from pathlib import Path
from typing import Any

from redis.asyncio import Redis

from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.file_damage import cells, edit
from tests.waiting import eventually

# So slow that an agent finds nothing by itself while the test looks.
ASLEEP = {"repair": {"cells_per_s": 0.5, "rest_s": 1}}


def file_of(ring: LocalRing, name: str) -> Path:
    return ring[name].folder / "data" / "tallyring.db"


async def audit(ring: LocalRing, name: str, *options: str) -> tuple[int, dict[str, Any]]:
    """(exit code, answer) of an audit."""
    result = await Cli(ring[name]).call("audit", "--json", *options)
    return result.exit_code, json.loads(result.stdout)


def kinds(answer: dict[str, Any]) -> dict[tuple[str, str], str]:
    """(kind, member or slot) -> with whom, of all differences."""
    return {(d["kind"], d["member"] or d["slot"]): d["other"] for d in answer["differences"]}


async def fill(ring: LocalRing) -> None:
    for board, rule in (("kills", "sum"), ("laps", "best")):
        assert (await Cli(ring["eu"]).call("board", "define", board, "--rule", rule)).exit_code == 0
    await eventually(lambda: len(ring.agents) and _knows(ring, "us", "laps"))
    for name in ring.agents:
        for number in range(6):
            added = await Cli(ring[name]).call("add", "kills", f"m{number}", "5")
            assert added.exit_code == 0, added.output
        assert (await Cli(ring[name]).call("add", "kills", f"only-{name}", "7")).exit_code == 0
    assert (await Cli(ring["us"]).call("score", "laps", "ann", "61234")).exit_code == 0
    # The test edits the tables, so every write must be there, and its peer must have read it.
    await settled(ring, flushed=True)


def _notes(answer: dict[str, Any]) -> set[str]:
    """How the damaged cell was mended, where the audit has done it."""
    its = (d["note"] for d in answer["differences"] if d["member"] == "only-us")
    return {note for note in its if note}


async def _clean(ring: LocalRing, name: str) -> bool:
    code, answer = await audit(ring, name)
    return (code, answer["found"]) == (0, 0)


async def _knows(ring: LocalRing, name: str, board: str) -> bool:
    return (await Cli(ring[name]).call("board", "show", board)).exit_code == 0


async def test_every_difference_is_named_and_mended() -> None:
    async with LocalRing(("eu", "us"), settings=ASLEEP) as ring:
        await fill(ring)
        code, answer = await audit(ring, "eu")
        assert (code, answer["found"], answer["state"]) == (0, 0, "done"), answer
        assert [part["name"] for part in answer["peers"]] == ["us"]
        assert answer["peers"][0]["compared"] >= 20
        assert {part["name"]: part["compared"] for part in answer["boards"]} == {
            "counters": 0,
            "kills": 8,
            "laps": 1,
        }
        held = cells(file_of(ring, "us"))

        eu, us = file_of(ring, "eu"), file_of(ring, "us")
        changed = "UPDATE cells SET major = major + 70000, minor = 5 WHERE member = ?"
        for path, statement, value in (
            (eu, changed, b"only-us"),
            (eu, changed, b"ann"),
            (eu, "DELETE FROM cells WHERE member = ?", b"m1"),
            (eu, "UPDATE totals SET score = score + 9 WHERE member = ?", b"m2"),
            (us, changed, b"m3"),
            (us, "DELETE FROM cells WHERE member = ?", b"only-eu"),
        ):
            assert edit(path, statement, value) > 0
        redis = Redis.from_url(ring["eu"].redis_url)
        await redis.zrem("lb:{s0}:kills:all", "m4")
        await redis.zadd("lb:{s0}:kills:all", {"m5": 1, "nobody": 3})
        code, answer = await audit(ring, "eu")
        assert (code, answer["mended"]) == (1, 0)
        found = kinds(answer)
        expected = {
            ("damaged", "only-us"): "",
            ("damaged", "ann"): "",
            ("lacking", "m1"): "us",
            ("total", "m2"): "",
            ("damaged_there", "m3"): "us",
            ("lacking_there", "only-eu"): "us",
            ("rank", "m4"): "redis",
            ("rank", "m5"): "redis",
            ("rank", "nobody"): "redis",
        }
        assert expected.items() <= found.items(), answer
        shown = (await Cli(ring["eu"]).call("audit")).output
        for text in ("only-us", "up of us,", "damaged_there", "nothing", "nobody"):
            assert text in shown, shown
        assert "8 members with Redis" in shown

        code, answer = await audit(ring, "eu", "--repair")
        assert [d for d in answer["differences"] if not d["mended"]] == []
        assert (code, answer["found"]) == (0, answer["mended"]), answer
        # The recount that mending sets off may be faster with the total than the audit.
        del expected["total", "m2"]
        assert expected.items() <= kinds(answer).items()
        assert _notes(answer) <= {"taken from us"}
        for name in ring.agents:
            await eventually(partial(_clean, ring, name))
        # Repairs reach the tables with the next flush.
        await eventually(lambda: all(held.items() <= cells(path).items() for path in (eu, us)))
        await redis.aclose()

        async def noted() -> bool:
            """The agent mends by itself what the audit has found, and may be faster with it."""
            assert edit(eu, changed, b"only-us") > 0
            code, answer = await audit(ring, "eu", "--repair")
            assert code == 0, answer
            return _notes(answer) == {"taken from us"}

        await eventually(noted)
        await _codes_of_an_audit_that_could_not(ring)


async def _codes_of_an_audit_that_could_not(ring: LocalRing) -> None:
    for board, *definition in (
        ("hot", "--rule", "trend", "--members", "players", "--half-life", "1h"),
        ("lately", "--rule", "sum", "--window", "last:7d"),
    ):
        assert (await Cli(ring["eu"]).call("board", "define", board, *definition)).exit_code == 0
    skips = await Cli(ring["eu"]).call("audit")
    assert skips.exit_code == 0, skips.output  # for cron: nobody has anything to do
    for board in ("hot", "lately"):
        assert f"skipped: {board}: periodically computed" in skips.output
    ring.kill("us")
    code, answer = await audit(ring, "eu")
    assert code == 2
    assert answer["peers"][0]["skipped"]
    assert "could not be compared: us" in (await Cli(ring["eu"]).call("audit")).output
    nobody = await Cli(ring["us"]).call("audit")
    assert nobody.exit_code == 2
    assert (await Cli(ring["eu"]).call("audit", "--board", "nosuch")).exit_code == 2
