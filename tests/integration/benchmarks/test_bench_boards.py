"""A tiny run of `bench boards`. It checks what is reported, but no measured value."""

from dataclasses import replace
from math import isfinite

import pytest

from bench.boards import boards
from bench.scale import FULL


@pytest.mark.parametrize(
    ("layout", "counts", "days", "units"),
    [
        ("agent", (2, 3), 0, ["% of a core", "ms"]),
        ("ring", (3,), 1, ["s", "s", "ms", "ms", "% of a core", "ms"]),
    ],
)
async def test_each_layout_reports_its_figures(tmp_path, layout, counts, days, units):
    scale = replace(FULL, seconds=0.01, population=100, boards=counts, days=days, layout=layout)
    figures = [each async for each in boards(tmp_path, scale)]
    assert [figure.unit for figure in figures] == [*units, "ms", "ms", "s", "ms", "ms"]
    assert all(isfinite(each.middle) and len(each.beside) == len(counts) - 1 for each in figures)
