"""Leagues on one region with two shards: the guides' recipes, exports, waiting and expiry."""

import asyncio
import csv
import json
import shlex
import time
from contextlib import suppress
from datetime import UTC, datetime

import pytest
from click.testing import CliRunner
from tallyring import Entry, Malformed, MemberErased, NotRanked, TallyringError
from tallyring.redis import Reader

from cluster.cli import main
from cluster.testing.ring import Ring
from tests.integration.fixtures.examples import run_example
from tests.integration.fixtures.local_ring_rig import members
from tests.integration.fixtures.payout_rig import Job, Review
from tests.unit.documents import fences, page

TIERS = [{"name": "low", "promote": 1}, {"name": "high", "relegate": 3}]
LEAGUE = {"name": "league", "size": 3, "tiers": TIERS}


def until(read):
    """Return the first true result of a function that may also fail for a while."""
    deadline_s = time.monotonic() + 60
    while True:
        with suppress(TallyringError):
            if result := read():
                return result
        assert time.monotonic() < deadline_s, read()
        time.sleep(0.05)


@pytest.fixture(scope="module")
def ring():
    settings = {"ring": {"shards": 2}, "keeping": {"interval_s": 0.1}}
    with Ring(("eu",), now=datetime(2027, 3, 10, 12, tzinfo=UTC), settings=settings) as running:
        yield running


@pytest.fixture(scope="module")
def game(ring):
    return ring.client(timeout_s=30)


@pytest.fixture
def cli(ring):
    def run(line, stdin=None, exit_code=0):
        result = CliRunner().invoke(
            main, shlex.split(line), stdin, {"TALLYRING_URL": ring.url("eu")}
        )
        assert result.exit_code == exit_code, result.output
        ring.converge()
        return result.output

    return run


def run_script(cli, script):
    """Run the commands of a guide; returns their output."""
    output = ""
    for line in script.replace("\\\n", "").splitlines():
        printed, _, command = line.rpartition(" | ")
        stdin = printed and shlex.split(printed)[1].replace("\\n", "\n")
        output += cli(command.removeprefix("tallyring "), stdin)
    return output


def test_league_guide(ring, game, cli, capsys, tmp_path):
    start, grouping, division, tiers = (
        each.body for each in fences(page("docs/guides/leagues.md"))
    )
    assert "ann: bronze (the first tier)\n" in run_script(cli, start)
    assert game.board("ladder").definition["groups"] == [json.loads(grouping)]
    run_example(division, game)
    assert "ann 30 bronze" in capsys.readouterr().out
    assert "imported 2 tiers: 2 changed" in run_script(cli, tiers)
    assert "'gilt' is not one of" in cli("tier import ladder league -", "member,tier\nx,gilt\n", 1)
    with pytest.raises(Malformed):
        game.import_tiers("ladder", "league", {"x": "gold", "y": "Gold"})
    assert game.tier("ladder", "league", "x").source == "default"

    game.add("ladder", "cy", 5)
    ring.converge()
    with Reader(ring.redis_url("eu"), clock=ring.clock) as direct:
        for source in (game, direct):
            ann, cy = (source.rank("ladder", member, group="league") for member in ("ann", "cy"))
            assert (ann.tier, ann.move, ann.band, ann.score) == ("gold", None, "champion", 30)
            assert [(r.tier, r.move) for r in source.top("ladder", group=cy.group)] == [
                ("silver", "up")
            ]
    cli(f"board export ladder --window week --output {tmp_path}/live.csv")
    header, *rows = (tmp_path / "live.csv").read_text().splitlines()
    assert (header.endswith("bands.league,moves.league"), rows[-1].endswith(",up")) == (True, True)

    ring.advance(days=7)
    cy = until(lambda: game.final_rank("ladder", "previous:week", "cy", group="league"))
    assert (cy.tier, cy.move, cy.groups["league"].move) == ("silver", "up", "up")
    assert [row.move for row in game.final_top("ladder", cy.window, group=cy.group)] == ["up"]
    with pytest.raises(Malformed, match="not a division"):
        game.final_top("ladder", cy.window, group="league:silver")
    until(lambda: game.tier("ladder", "league", "cy").tier == "gold")
    export = tmp_path / "final.jsonl"
    assert "are valid" in cli(f"final ladder {cy.window} --output {export}")
    export.write_text(export.read_text().replace('"move":"up"', '"move":null', 1))
    assert "move" in cli(f"final verify {export}", exit_code=1)
    asyncio.run(review_a_week_of_the_league(ring, game, tmp_path))
    cli("board retire ladder --yes")


async def review_a_week_of_the_league(ring, game, folder):
    """One cheater is the champion, and another is promoted from a division of two."""
    url, week = ring.url("eu"), f"week:{ring.now:%G-W%V}"
    review, job = Review(url, "ladder"), Job(folder, url, url, "ladder", first=week)
    bot, honest = members(0, 2)  # of one shard, and so of one division

    def tiers():
        return [game.tier("ladder", "league", member).tier for member in (bot, honest)]

    await review.hold()
    game.set_tier("ladder", "league", "eve", "gold")
    for member, points in (("eve", 900), ("ann", 30), ("cy", 20), (bot, 800), (honest, 10)):
        game.add("ladder", member, points)
    until(lambda: game.rank("ladder", honest, group="league").total == 2)
    ring.advance(days=7)
    assert (await review.held_rows())[0].groups["league"].band == "champion"
    until(lambda: tiers() == ["silver", "bronze"])
    game.add("ladder", honest, 7)
    await job.run()
    assert job.payments() == []
    game.disqualify("ladder", week, bot)
    await review.remove_and_approve("eve")
    await job.run()
    assert job.payments() == [("ann", 50)]
    until(lambda: tiers() == ["bronze", "silver"])
    until(lambda: game.rank("ladder", honest, group="league").tier == "silver")
    assert game.rank("ladder", honest).score == 7


@pytest.mark.parametrize(("window", "has_league"), [("week", True), ("day", False), ("all", False)])
def test_an_export_has_a_league_only_in_its_window(ring, game, cli, tmp_path, window, has_league):
    league = {
        "name": "league",
        "size": 10,
        "tiers": [{"name": "low", "promote": 1}, {"name": "high"}],
    }
    windows = [{"name": name} for name in ("week", "day", "all")]
    game.create(
        board := f"export-{window}",
        rule="sum",
        windows=windows,
        groups=[{"name": "country"}, league | {"window": "week"}],
    )
    game.add(board, "ann", 5, groups={"country": "DE"})
    ring.converge()
    cli(f"board export {board} --window {window} --output {tmp_path}/live.csv")
    (row,) = csv.DictReader((tmp_path / "live.csv").read_text("utf-8-sig").splitlines())
    assert (row["score"], row["groups.country"]) == ("5", "DE")
    assert row.get("groups.league") == ("low" if has_league else None)
    cli(f"board retire {board} --yes")


def test_groups_guide(game, cli):
    blocks = fences(page("docs/guides/groups.md"))
    start, unscored, own_tiers, *_of_clans = (each.body for each in blocks if each.info == "sh")
    run_script(cli, start)
    assert "skill:expert/" in run_script(cli, own_tiers)
    assert "country:DE: 1 member" in run_script(cli, unscored)
    after = game.add("medals", "bob", 40, groups={"country": "US"})
    mine = {"board": "medals", "group": "country", "group_of": "bob"}
    reads = [mine, mine | {"group_of": "nobody"}, mine | {"member": "bob"}, mine | {"group": None}]
    own, *errors = game.read(reads, after=after)
    assert (own.group, [row.member for row in own]) == ("country:DE", ["bob", "ann"])
    assert [error.code for error in errors] == ["not_ranked", "malformed", "malformed"]

    after = game.merge_member("ann", into="amy")
    for board, group, name in (("medals", "country", "DE"), ("duels", "skill", "expert/")):
        assert game.rank(board, "amy", group=group, after=after).group.startswith(f"{group}:{name}")


def test_tiers_outlive_empty_and_expired_windows_and_end_with_erasure(ring, game):
    windows = ["all", {"name": "day", "grace": "3d", "keep": "1d"}]
    game.define("daily", rule="best", windows=windows, groups=[LEAGUE])
    for _ in range(3):  # all three days are open, so the later two wait for their tiers
        game.write(Entry("daily", "zoe", score=5))
        ring.advance(days=1)
    with pytest.raises(NotRanked):
        game.rank("daily", "zoe", window="previous:day", group="league")
    with pytest.raises(Malformed):
        game.rank("daily", "zoe", group="league")
    ring.advance(days=30)
    finals = until(lambda: len(feed := game.finals(board="daily").finals) == 3 and feed)
    places = [game.final_rank("daily", each.window, "zoe", group="league") for each in finals]
    moves = [(place.tier, place.move) for place in places]
    assert moves == [("low", "up"), ("high", "down"), ("low", "up")]

    def tier_played(member):
        return game.rank("daily", member, window="day", group="league").tier

    game.score("daily", "zoe", 1)
    assert until(lambda: tier_played("zoe")) == "high"
    game.set_score("daily", "yan", 7, window="day", reason="support")
    assert until(lambda: tier_played("yan")) == "low"
    game.erase("zoe")
    with pytest.raises(MemberErased):
        game.tier("daily", "league", "zoe")
    until(lambda: game.erasure("zoe").complete)
    assert not game.request("DELETE", "/v1/members/zoe", None, {"dry_run": "true"})["cells"]


def test_guests_that_sign_in_keep_their_tiers_and_count_once(ring, game, cli):
    game.define("climb", rule="sum", windows=["week"], groups=[LEAGUE | {"size": 4}])
    guests = [f"guest-{number}" for number in range(24)]
    game.set_tier("climb", "league", "guest-0", "high")
    game.write(*(Entry("climb", guest, add=500 - index) for index, guest in enumerate(guests)))
    ring.converge()
    divisions = {guest: game.rank("climb", guest, group="league").group for guest in guests}
    assert "climb league: tier high, from guest-0" in cli("merge guest-0 --into user-guest-0")
    assert "merged into it" in cli("tier show climb league user-guest-0")
    for guest in guests[1:]:
        game.merge_member(guest, into=f"user-{guest}")
    ring.converge()
    users = {guest: game.rank("climb", f"user-{guest}", group="league") for guest in guests}
    assert {guest: row.group for guest, row in users.items()} == divisions
    with Reader(ring.redis_url("eu"), clock=ring.clock) as direct:
        assert {row.member for row in direct.top("climb", limit=100)} == {
            row.member for row in users.values()
        }
    ring.advance(days=8)
    until(lambda: game.finals(board="climb").finals)
    finals = [
        game.final_rank("climb", "previous:week", f"user-{guest}", group="league")
        for guest in guests
    ]
    assert [row.move for row in finals] == [row.move for row in users.values()]
    assert sum(row.move == "up" for row in finals) == len({*divisions.values()}) - 1
    assert until(lambda: game.tier("climb", "league", "user-guest-1").tier == "high")
    assert game.tier("climb", "league", "user-guest-0").tier == "high"
    cli("audit")
