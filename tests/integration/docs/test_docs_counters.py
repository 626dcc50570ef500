"""The guide to counters and likes runs as written, through a reader."""

import asyncio
import os
import subprocess
import sys
from datetime import datetime

import pytest
from tallyring import Client

from bench.local_reader import LocalReader
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.examples import run_example
from tests.integration.fixtures.projection_rig import valkey
from tests.unit.documents import fences, page, sections

NOON = "2040-01-02T12:00:00Z"


@pytest.mark.parametrize("shards", [1, 4])
async def test_daily_puzzle_prints_what_the_guide_shows(shards, capsys, tmp_path):
    guide, commands = page("docs/guides/counters-and-likes.md").split("## From the command line")
    sign_in = sections(page("docs/guides/merge-accounts.md"), 2)["Keep likes"]
    blocks = fences(guide + sign_in + commands)

    def text(language):
        return "".join(block.body for block in blocks if block.info == language)

    def run(url):
        clock = datetime.fromisoformat(NOON).timestamp
        with Client(url, timeout_s=60, after_s=30, clock=clock) as game:
            game.request("POST", "/v1/clock", {"now": NOON})
            names = run_example(text("python"), game)
            script = f'tallyring() {{ "$0" -m cluster.cli "$@"; }}\n{text("sh")}'
            command = ["bash", "-euc", script, sys.executable]
            environment = os.environ | {"TALLYRING_URL": url}
            sys.stdout.write(subprocess.check_output(command, env=environment, text=True))
            before = names["page"]([42], user=7)
            game.erase(42)
            assert names["page"]([42], user=7) == before

    settings = {"ring": {"shards": shards}, "agent": {"clock": "manual"}}
    async with (
        valkey(tmp_path) as redis,
        LocalRing(("eu",), settings=settings, redis_urls={"eu": redis.url}) as ring,
        LocalReader(ring["eu"]) as reader,
    ):
        capsys.readouterr()
        await asyncio.to_thread(run, reader.url)
        assert capsys.readouterr().out == text("text")


async def test_the_like_button_works_after_its_region_is_lost():
    blocks = fences(page("docs/guides/counters-and-likes.md"))
    solves, likes, *_ = (block.body for block in blocks if block.info == "python")

    def like(url):
        with Client(url, timeout_s=60) as game:
            return run_example(solves + likes, game)["press"](9, user=7, is_liked=True)

    def press_twice(url, lost):
        with Client(url, timeout_s=3) as game:
            press = run_example(solves + likes, game)["press"]
            assert not game.lookup("likes", [9], after=lost).includes_after
            position = press(9, user=7, is_liked=True, position=lost)
            assert game.is_liked("likes", 9, 7, after=position)
            position = press(9, user=7, is_liked=False, position=position)
            assert not game.is_liked("likes", 9, 7, after=position)

    async with LocalRing(("eu", "us"), links=True) as ring:
        ring.cut_off("eu")
        lost = await asyncio.to_thread(like, ring["eu"].url)
        ring.kill("eu")
        await asyncio.to_thread(press_twice, ring["us"].url, lost)
