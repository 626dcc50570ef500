"""A tiny run of the game's long rounds. Their verdicts are scripted, so speed does not matter."""

from dataclasses import replace

from bench import workload
from bench.game import game
from bench.headline import table
from bench.mix import Played
from bench.rig import Rig, figures_of
from bench.scale import FULL
from bench.systems import System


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
