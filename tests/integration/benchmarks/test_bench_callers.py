"""Tiny runs of the benchmarks that call from a game server. They check counts, but no times."""

import asyncio
import shutil
from collections import Counter
from dataclasses import replace

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from bench import game
from bench.game_process import BARE_CALLERS, HTTP, game_server
from bench.mix import TOP, Mix, Played, Target
from bench.rig import Rig, figures_of
from bench.scale import FULL

pytestmark = pytest.mark.skipif(not shutil.which("node"), reason="node is not installed")

TINY = replace(FULL, mix_population=100, seconds=0.01)


async def test_every_client_plays_a_long_round(tmp_path, monkeypatch):
    async def no_flush(*_):
        """test_bench_game.py covers the flush, which takes seconds per round."""

    monkeypatch.setattr(game._Turns, "_start_flush", no_flush)
    monkeypatch.setattr("bench.game_process.BACKLOG_S_MAX", 600)
    monkeypatch.setattr(Played, "holds", property(lambda played: not played.failures))
    systems = dict.fromkeys(BARE_CALLERS, 30)
    scale = replace(TINY, systems=systems, search_rounds=0, sustain_s=0.2, turns=1, page_age_s=1)
    figures = {each.name: each.middle async for each in figures_of(game.game, Rig(tmp_path, scale))}
    assert [rate for name, rate in figures.items() if "highest rate" in name] == [30, 30, 30]
    assert figures[game.CALLER_COST] > 0


@pytest.mark.parametrize("caller", [*BARE_CALLERS.values(), HTTP])
async def test_hand_written_caller_keeps_the_page_and_reports_failures(caller, monkeypatch):
    requests, is_failing = Counter(), asyncio.Event()

    async def respond(request):
        requests[request.query_string] += 1
        is_failure = is_failing.is_set() and requests.total() > 3  # after those that connect
        return web.json_response({}, status=503 if is_failure else 200)

    monkeypatch.setattr("bench.game_process.BACKLOG_S_MAX", 600)
    async with RawTestServer(respond) as server, game_server(caller, page_age_s=600) as process:
        target = Target(server.port, server.port, 0, "")
        mix = Mix((target,), 100, results_per_s=200, seconds=0.1, has_single_writes=True)
        played = await process.play(mix)
        assert (played.failures, requests["limit=100"]) == (0, 1)
        assert len(played.samples[TOP]) > 1

        requests.clear()
        is_failing.set()
        played = await process.play(replace(mix, seconds=600))
        assert played.between(played.began_s + 599).failures
        assert "503" in played.first_error
