"""`board import` stores the values of a workbook that another library than the reader's wrote.

XlsxWriter wrote the file. Its number formats hide digits, seconds and the order of day and month.
"""

from pathlib import Path

import pytest
import pytest_asyncio
from tallyring import AsyncClient

from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.command_rig import Cli

pytestmark = pytest.mark.asyncio(loop_scope="module")
WORKBOOK = Path(__file__).with_name("xlsxwriter.xlsx")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def agent():
    async with LocalRing(["eu"], settings={"api": {"cache_top_pages": False}}) as ring:
        yield ring["eu"]


@pytest_asyncio.fixture(loop_scope="module")
async def game(agent):
    async with AsyncClient(agent.url, timeout_s=60) as client:
        yield client


async def test_ids_dates_and_results_of_formulas_are_exact(agent, game):
    await game.define("points", rule="best", score={"min": 0, "max": 10_000})
    command = ("board", "import", "points", WORKBOOK)
    assert "--sheet Points" in await Cli(agent).fails(*command)
    assert "rounded" in await Cli(agent).fails(*command, "--sheet", "Rounded")
    await Cli(agent).says(*command, "--sheet", "Points")
    rows = await game.top("points")
    assert [(row.member, row.score, row.reached_at.isoformat()[:19]) for row in rows] == [
        ("123456789012345", 2468, "2026-01-02T00:00:00"),
        ("1234567890123456789", 1234, "2026-02-01T13:00:05"),
        ("007", 7, "2026-03-04T05:06:00"),
    ]


async def test_durations_keep_their_milliseconds(agent, game):
    await game.define("laps", rule="best", order="low", decimals=3)
    command = ("board", "import", "laps", WORKBOOK, "--sheet", "Laps")
    assert "--durations" in await Cli(agent).fails(*command)
    await Cli(agent).says(*command, "--durations")
    scores = {row.member: float(row.score) for row in await game.top("laps")}
    assert scores == {"ivy": 61.234, "noor": 62.1, "sam": 90_001.5}


async def test_placeholder_of_an_uncalculated_formula_is_rejected(agent, game):
    await game.define("sums", rule="sum")
    error = await Cli(agent).fails("board", "import", "sums", WORKBOOK, "--sheet", "Uncalculated")
    assert "formula" in error
