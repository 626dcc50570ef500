"""The guide's section on clans runs as written."""

import asyncio

import pytest
from tallyring import Client

from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.examples import run_example
from tests.unit.documents import fences, page, sections


def check_sign_ins(game, record, ended):
    """Bob signs in as a new user, and Cy as Ann, who is in another clan."""
    game.merge_member("bob", into="new")
    record("match-1", "bob", "owls", 20, ended)  # a retry
    merged = game.merge_member("cy", into="ann")

    def scores(board, **options):
        return {row.member: row.score for row in game.top(board, after=merged, **options)}

    assert scores("players") == scores("players", group="clan:owls") == {"ann": 70, "new": 20}
    assert scores("clans") == {"owls": 50, "foxes": 40}


@pytest.mark.parametrize("shards", [1, 2])
async def test_a_result_counts_once_for_a_player_and_its_clan(shards, capsys):
    guide = page("docs/guides/groups.md")
    *scripts, output = fences(sections(guide, 2)["Rank clans against each other"])

    def run(url):
        with Client(url, timeout_s=60, after_s=30) as game:
            names = run_example("".join(script.body for script in scripts), game)
            check_sign_ins(game, names["record"], names["ended"])

    async with LocalRing(("eu",), settings={"ring": {"shards": shards}}) as ring:
        capsys.readouterr()
        await asyncio.to_thread(run, ring["eu"].url)
        assert capsys.readouterr().out == output.body
