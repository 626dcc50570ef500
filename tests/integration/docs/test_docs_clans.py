"""The clan guide runs as written."""

import asyncio

import pytest
from tallyring import Client

from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.examples import run_example
from tests.unit.documents import fences, page


@pytest.mark.parametrize("shards", [1, 2])
async def test_a_result_counts_once_for_a_player_and_its_clan(shards, capsys):
    *scripts, output = fences(page("docs/guides/clans.md"))

    def run(url):
        with Client(url, timeout_s=60, after_s=30) as game:
            run_example("".join(script.body for script in scripts), game)

    async with LocalRing(("eu",), settings={"ring": {"shards": shards}}) as ring:
        capsys.readouterr()
        await asyncio.to_thread(run, ring["eu"].url)
        assert capsys.readouterr().out == output.body
