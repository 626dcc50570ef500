"""A tiny run of `bench recovery`. It checks what is reported, but no measured value."""

from collections import Counter
from dataclasses import replace
from math import isfinite

from bench.recovery import recovery
from bench.rig import Rig, figures_of
from bench.scale import FULL
from bench.unit_costs import FIGURES


async def test_each_stage_reports_its_figures(tmp_path):
    scale = replace(FULL, population=100, data_dir=tmp_path / "kept")
    rig = Rig(tmp_path / "run", scale)
    figures = {each.name: each.middle async for each in figures_of(recovery, rig)}
    stages = Counter(name.partition(":")[0] for name in figures if ":" in name)
    assert stages == {"start": 4, "flush": 4, "restart": 6, "join": 5}
    assert {FIGURES["rebuild_us"], FIGURES["rebuild_redis_us"]} <= figures.keys()
    assert all(map(isfinite, figures.values()))
