"""`tallyring rebuild` fills Redis again; `tallyring audit --background` reports repairs."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

from redis.asyncio import Redis

from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.command_rig import Cli
from tests.waiting import eventually

KEY = "lb:{s0}:laps:all"
SETTINGS = {"projection": {"check_s": 0.1, "patrol_s": 0.3}}


async def background(ring: LocalRing) -> dict[str, Any]:
    found: dict[str, Any] = await Cli(ring["eu"]).answers("audit", "--background")
    return found


async def test_what_has_no_window_is_not_filled_and_says_so(tmp_path: Path) -> None:
    over = ["--window", "season:s1,start=2024-01-01T00:00:00Z,end=2024-02-01T00:00:00Z"]
    async with LocalRing(("eu",), folder=tmp_path / "ring", settings=SETTINGS) as ring:
        await Cli(ring["eu"]).says("board", "define", "laps", "--rule", "sum", *over)
        said = await Cli(ring["eu"]).says("rebuild", "laps")
        assert said == "laps: no windows in Redis to rebuild\n"


async def test_redis_is_filled_anew_by_hand_and_mended_by_itself(tmp_path: Path) -> None:
    async with LocalRing(("eu",), folder=tmp_path / "ring", settings=SETTINGS) as ring:
        for board in ("laps", "kills"):
            await Cli(ring["eu"]).says("board", "define", board, "--rule", "sum")
            for number in range(5):
                await Cli(ring["eu"]).says("add", board, f"m{number}", str(number + 1))
        async with Redis.from_url(ring["eu"].redis_url) as redis:

            async def right() -> bool:
                rows = await redis.zrange(KEY, 0, -1)
                return bool(rows == [b"m%d" % number for number in range(5)])

            await eventually(right)
            # A new set is another object: this one is of the form that only a member of a
            # length beyond what fits a listpack makes, and it stays so.
            await redis.zadd(KEY, {"x" * 1_000: 1})
            await redis.zrem(KEY, "x" * 1_000)
            assert await redis.object("encoding", KEY) == b"skiplist"

            said = await Cli(ring["eu"]).answers("rebuild", "laps")
            assert (said["phase"], said["boards"], said["waited"]) == ("following", [], True)
            rebuild = said["rebuild"]
            assert (rebuild["ended"], rebuild["windows"], rebuild["members"]) == (True, 1, 5)
            assert (rebuild["done"], rebuild["total"]) == (5, 5)
            assert await right()
            assert await redis.object("encoding", KEY) == b"listpack"
            told = await Cli(ring["eu"]).says("rebuild", "laps", "kills")
            assert re.fullmatch(r"laps, kills: rebuilt in \d+\.\d s: 2 windows, 10 members\n", told)
            begun = await Cli(ring["eu"]).answers("rebuild", "--no-wait")
            assert begun["rebuild"]["ended"] is False
            assert ": 3 windows, 10 members" in await Cli(ring["eu"]).says("rebuild")

            await redis.zadd(KEY, {"m0": 77, "nobody": 5})
            await eventually(right)

        async def mended() -> bool:
            return bool((await background(ring))["repaired"] >= 2)

        await eventually(mended)
        found = await background(ring)
        assert found["differences"] >= 2
        shown = await Cli(ring["eu"]).says("audit", "--background")
        assert "laps all" in shown
        assert "nobody" in shown
