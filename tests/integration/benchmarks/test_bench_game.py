"""A tiny run of the game's long rounds. Their verdicts are scripted, so speed does not matter."""

from collections import Counter
from dataclasses import replace
from multiprocessing import get_context

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from bench import workload
from bench.game import game
from bench.headline import table
from bench.load import Clients
from bench.mix import Played
from bench.rig import Rig, figures_of
from bench.scale import FULL
from bench.systems import System
from bench.workers import WORKERS, Shift, play_workers


async def test_layouts_take_turns_and_each_round_follows_the_start_of_a_flush(
    tmp_path, monkeypatch
):
    rounds, segments, play = [], set(), System.play

    async def recorded(system, clients, mix, warm_up_s):
        rounds.append((system.name, mix.results_per_s))
        segments.add(workload.segments_of(system.agents[0])[-1])
        return await play(system, clients, mix, warm_up_s)

    monkeypatch.setattr(System, "play", recorded)
    monkeypatch.setattr(Played, "holds", property(lambda _: rounds[-1][1] < 120))
    systems = {"reader": 100, "agent": 81}
    scale = replace(FULL, mix_population=100, systems=systems, search_rounds=0, sustain_s=0.3)
    lines = [*table([each async for each in figures_of(game, Rig(tmp_path, scale))])]
    assert rounds == [
        *(("reader", 100), ("agent", 81), ("reader", 111), ("agent", 90)),
        *(("reader", 123), ("reader", 111), ("agent", 100)),
    ]
    assert len(segments) == len(rounds)
    assert "| 111 (100 to 111) results/s |" in lines[4]
    assert "| 90 (81 to 100) results/s |" in lines[5]


async def test_blocking_workers_report_their_rate_and_latencies(tmp_path):
    systems = {"workers": None}
    scale = replace(FULL, mix_population=100, systems=systems, workers=(2,), turns=2, seconds=0.1)
    rate, write, with_rank, _ = [each async for each in figures_of(game, Rig(tmp_path, scale))]
    assert (rate.name.partition(": ")[2], len(rate.values)) == ("rate of 2", 2)
    assert min(rate.values) > 0
    assert 0 < write.middle < with_rank.middle


@pytest.mark.parametrize(
    ("system", "reads_back", "keeps_page"),
    [("workers", True, False), ("ranked-workers", False, False), ("kept-workers", False, True)],
)
async def test_each_kind_of_worker_makes_its_own_requests(system, reads_back, keeps_page):
    requests = Counter()
    row = {"member": "m", "rank": 1, "score": 1, "top_percent": 1.0}
    read = {"board": "b", "window": "all", "total": 1, "as_of": {}, "max_lag_ms": 0, "entries": []}

    async def respond(request):
        requests.update([request.method, *request.query])
        if request.method == "GET":
            return web.json_response(read | row | {"offset": 0, "next": None, "previous": None})
        entry = {"member": "m", "score": {}} | ({"rank": 1} if "rank" in request.query else {})
        return web.json_response({"position": "1-1-1", "entries": [entry]})

    with Clients() as clients, get_context("spawn").Manager() as manager:
        async with RawTestServer(respond) as server:
            worker = WORKERS[system]._replace(page_age_s=WORKERS[system].page_age_s and 600)
            await play_workers(clients, Shift(worker, server.port, 100, 0.05, manager.Barrier(1)))
    assert requests["after" if reads_back else "rank"] == requests["POST"] > 1
    assert not requests["rank" if reads_back else "after"]
    assert (requests["limit"] == 1) == keeps_page
