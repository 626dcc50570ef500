"""Tiny runs of `bench failover` and `bench failover-busy`. They check counts, but no times."""

import json
from dataclasses import replace
from xml.etree import ElementTree as ET

from bench.failover import DEATH, DOUBLED, FAILED, LOST, SENT, failover, failover_busy
from bench.failover_plot import draw
from bench.rig import Rig
from bench.scale import FULL


async def test_one_death_loses_no_result_and_is_plotted(tmp_path, monkeypatch):
    scale = replace(FULL, seconds=0.4, mix_population=200, rate=20, data_dir=tmp_path / "kept")
    # As on a busy machine, the game servers have sent nothing when the death is due.
    monkeypatch.setattr("bench.failover.LEAD_S", -DEATH * scale.seconds)
    async with Rig(tmp_path / "run", scale) as rig:
        figures = {each.name: each.values async for each in failover(rig, ["eu"])}
    assert figures[LOST] == figures[DOUBLED] == (0,)

    document = json.loads((scale.data_dir / "failover.json").read_text())
    servers = document["deaths"][0]["servers"]

    def total(homes, *keys):
        return sum(each.get(key, 0) for home in homes for each in servers[home] for key in keys)

    assert total(["eu"], "eu") > 0
    assert total(["eu"], "us") > 0
    assert figures[SENT] == (total(servers, "eu", "us", "reads", "failed"),)
    assert figures[FAILED] == (total(servers, "failed"),)
    assert "eu stops responding" in ET.XML(draw(document)).itertext()


async def test_busy_run_measures_the_capacity_and_loses_no_result(tmp_path):
    scale = replace(FULL, seconds=0.1, mix_population=200, rate=20, data_dir=tmp_path / "kept")
    async with Rig(tmp_path, scale) as rig:
        figures = {each.name: each.middle async for each in failover_busy(rig, ["eu"])}
    assert figures["failover-busy: capacity of a game server"] > 0
    assert figures["failover-busy: results lost after the return"] == 0
    assert figures["failover-busy: results counted twice after the return"] == 0
    assert [file.name for file in scale.data_dir.iterdir()] == ["failover-busy.json"]
