"""A tiny run of `bench design-load`. It checks what the parts report, but no measured value."""

import asyncio
from dataclasses import replace
from math import isfinite

from bench.design_load.large_board import kept_board
from bench.design_load.parts import PARTS, design_load
from bench.rig import Rig, figures_of
from bench.scale import FULL
from bench.unit_costs import DESIGN_LOAD_FIGURES


async def test_parts_report_their_unit_costs_and_keep_their_data(tmp_path, monkeypatch):
    # A lone shard delays each new board by twice this time, waiting for the other shards.
    monkeypatch.delenv("TALLYRING_API_SHARD_READ_S")
    scale = replace(FULL, seconds=0.1, sustain_s=0.3, short_rounds=1, rate=200)
    scale = replace(scale, design_players=3_200, data_dir=tmp_path / "kept")

    async def run(part):
        rig = Rig(tmp_path, replace(scale, parts=[part]))
        return [each async for each in figures_of(design_load, rig)]

    await kept_board(scale.data_dir, scale.design_players)  # which three parts share
    parts = await asyncio.gather(*map(run, PARTS))
    figures = {figure.name: figure.middle for part in parts for figure in part}
    assert all(isfinite(figures[name]) for name in DESIGN_LOAD_FIGURES.values())
    for name in ("exact ranks on 32 shards and Cluster", "ranks in a country on 16 shards"):
        assert figures[f"{name}: exact responses"] == 100
    assert {each.name for each in scale.data_dir.iterdir()} == {"board-3200-v1", "shard-100-v1"}
