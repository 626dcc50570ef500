"""Sizes follow from the measured figures, and the page has what the command says."""

from __future__ import annotations

import pytest
from click.testing import CliRunner

from cluster.commands.size import gigabytes, size
from cluster.sizing import size_of, wait_ms
from tests.unit.documents import page

PLAYERS = {"100,000": 10**5, "1 million": 10**6, "5 million": 5 * 10**6, "25 million": 25 * 10**6}


@pytest.mark.parametrize("text", PLAYERS)
def test_the_page_has_the_table(text: str) -> None:
    found = size_of(PLAYERS[text], 10, 3)
    numbers = found.shards, found.machines, found.redis_servers
    row = (text, f"{found.results_a_s:,.0f}", *numbers, gigabytes(found.redis_bytes))
    assert f"| {' | '.join(map(str, row))} | {gigabytes(found.disk_bytes)} |" in page(
        "docs/operations/sizing.md"
    )


def test_a_region_that_counts_everything_itself_needs_what_the_results_cost() -> None:
    found = size_of(8_640_000, 1, 1, regions=1)  # 1,000 results a second at the peak
    assert found.results_a_s == 1_000
    assert found.busy["the processes of the shards"] == pytest.approx(0.3)
    assert (found.shards, found.machines) == (1, 1)
    assert found.redis_bytes == 2 * 120 * 8_640_000


def test_queues_grow_where_there_is_more_work_than_time() -> None:
    found = size_of(5_000_000, 10, 3)
    what, times = found.full_first
    assert what == "the processes of the shards"
    calm, full = wait_ms(found, 0.5 * times), wait_ms(found, 0.99 * times)
    assert calm is not None
    assert full is not None
    assert calm < full
    assert wait_ms(found, 1.01 * times) is None


def test_bad_numbers_are_refused_with_their_limit() -> None:
    for players in ("0", "-1", "many", "1e999"):
        result = CliRunner().invoke(size, ["--players", players])
        assert (result.exit_code, "positive" in result.output) == (2, True)
    result = CliRunner().invoke(size, ["--players", "900M", "--matches", "100"])
    assert "maximum is 64" in result.output
