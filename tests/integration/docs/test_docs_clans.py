"""The guide's section on clans runs as written."""

import asyncio
from datetime import UTC, datetime

import pytest
from tallyring import KeyExpired

from cluster.testing.ring import Ring
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.examples import run_example
from tests.integration.fixtures.payout_rig import Job, Review
from tests.unit.documents import fences, page, sections

BLOCKS = fences(sections(page("docs/guides/groups.md"), 2)["Rank clans against each other"])
SCRIPT = "".join(block.body for block in BLOCKS if block.info == "python")
(OUTPUT,) = (block.body for block in BLOCKS if block.info == "text")
REVISE, APPROVE = (block.body for block in BLOCKS if block.info == "sh")


def check_sign_ins(game, record, ended):
    """Bob signs in as a new user, and Cy as Ann, who is in another clan."""
    game.merge_member("bob", into="new")
    record("match-1", [("bob", "owls", 20)], ended)  # a retry
    merged = game.merge_member("cy", into="ann")

    def scores(board, **options):
        return {row.member: row.score for row in game.top(board, after=merged, **options)}

    assert scores("players") == scores("players", group="clan:owls") == {"ann": 70, "new": 20}
    assert scores("clans") == {"owls": 50, "foxes": 40}


async def check_review(ring, game, guide, folder):
    """Eve cheats for two clans, first as a guest, and the foxes win only because of her."""
    url, ended = ring.url("eu"), guide["ended"]
    guide["record"]("match-2", [("guest", "foxes", 400_000)], ended)
    game.merge_member("guest", into="eve")
    guide["record"]("match-3", [("eve", "owls", 5)], ended)
    guide["record"]("match-4", [("eve", "foxes", 500_000)], ended)
    guide["record"]("match-4", [("st:eve", "foxes", 1)], ended)
    reviews = {board: Review(url, board) for board in ("players", "clans")}
    jobs = {}
    for board in reviews:
        (folder / board).mkdir()
        jobs[board] = Job(folder / board, url, url, board)
    ring.advance(days=7, hours=1)
    assert [(await each.held_rows())[0].member for each in reviews.values()] == ["eve", "foxes"]
    await jobs["clans"].run()
    assert jobs["clans"].payments() == []
    with pytest.raises(KeyExpired):
        game.add("clans", "foxes", -900_000, key="refund", at=ended)

    for points in (500_000, 900_000, 900_000):  # a mistake, its repair, and a repeat
        guide["remove_cheaters"](["eve"], {"owls": 5, "foxes": points}, "previous:week")
    assert "revis" in await Cli().fails("approve", "clans", "previous:week", "--url", url)
    await Review(url).run(REVISE)
    for review in reviews.values():
        await review.wait_for_revision()
    await Review(url).run(APPROVE)
    for board, review in reviews.items():
        await review.wait_for_feed()
        await jobs[board].run()
    assert [job.payments() for job in jobs.values()] == [[("ann", 100)], [("owls", 100)]]
    final = game.final_top("clans", "previous:week")
    assert {row.member: row.score for row in final} == {"owls": 50, "foxes": 41}
    assert game.top("clans").entries == []


@pytest.mark.parametrize("shards", [1, 2])
def test_results_count_once_and_a_cheater_wins_nothing_for_a_clan(shards, capsys, tmp_path):
    now = datetime(2040, 1, 4, tzinfo=UTC)
    with Ring(["eu"], now=now, settings={"ring": {"shards": shards}}) as ring:
        game = ring.client(timeout_s=60, after_s=30)
        capsys.readouterr()
        script = SCRIPT.replace("datetime.now(UTC)", f"datetime.fromisoformat('{now}')")
        guide = run_example(script, game)
        assert capsys.readouterr().out == OUTPUT
        check_sign_ins(game, guide["record"], guide["ended"])
        asyncio.run(check_review(ring, game, guide, tmp_path))
