"""The recipes of the guide to levels and tournaments, on one shard and on two."""

import asyncio
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
from tallyring import Malformed, UnknownBoard, UnknownWindow

from cluster.testing.ring import Ring
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.payout_rig import Job, Review
from tests.unit.documents import fences, page

*RECIPES, COMMANDS = (block.body for block in fences(page("docs/guides/levels.md")))
LEVELS = [f"level.ice.{level:03}" for level in range(105)]


@pytest.fixture(scope="module")
def guide():
    exec("".join(RECIPES), names := {})  # noqa: S102
    return SimpleNamespace(**names)


@pytest.fixture(scope="module", params=[1, 2])
def ring(request):
    settings = {"ring": {"shards": request.param}}
    with Ring(["eu"], now=datetime(2040, 1, 2, 1, tzinfo=UTC), settings=settings) as ring:
        yield ring


@pytest.fixture(scope="module")
def game(ring, guide):
    game = ring.client("eu", timeout_s=60)
    guide.create_level(game, "iceberg", 1)
    for level in range(len(LEVELS)):
        guide.create_level(game, "ice", level)
    return game


def tallyring(ring, *arguments):
    return asyncio.run(Cli().says(*arguments, "--url", ring.url("eu")))


def test_level_select(ring, game, guide):
    expected = dict.fromkeys(LEVELS)
    for number, board in enumerate(LEVELS[::13]):
        for rival in range(number):
            game.score(board, f"rival{rival}", rival)
        written = game.score(board, "ann", 50 + number)
        expected[board] = 50 + number, number + 1
    ring.converge()
    assert guide.level_select(game, "ann", "ice", after=written) == expected
    ring.advance(days=7)
    ring.converge()
    assert guide.level_select(game, "ann", "ice", "week") == dict.fromkeys(LEVELS)
    assert guide.level_select(game, "ann", "ice", "previous:week") == expected
    game.score(LEVELS[0], "user", 40)
    merged = game.merge_member("ann", into="user")
    assert guide.level_select(game, "user", "ice", after=merged) == expected | {LEVELS[0]: (40, 1)}
    assert guide.level_select(game, "ann", "ice", "previous:week") == expected
    assert guide.level_select(game, "ann", "fire") == {}
    with pytest.raises(UnknownWindow):
        guide.level_select(game, "ann", "ice", "weekly")
    with pytest.raises(Malformed, match="prefix"):
        guide.level_select(game, "ann", "*")


@pytest.mark.usefixtures("game")
def test_command_lists_all_pages_of_a_prefix(ring):
    words = tallyring(ring, "board", "list", "--prefix", "level.ice.").split()
    assert [word for word in words if word.startswith("level")] == LEVELS


async def review_and_pay_friday(url, folder):
    """Change the payout job as the guide says, and remove the leader during the review."""
    job, review = Job(folder, url, url, window="season"), Review(url, "cup.friday", "season:main")
    job.edit(", board='xp'", "")
    job.edit("if not final.window", 'if not final.board.startswith("cup.") or not final.window')
    assert [row.member for row in await review.held_rows()] == ["eve", "bob"]
    await job.run()
    assert job.payments() == []
    await review.remove_and_approve("eve")
    await job.run()
    assert job.payments() == [("bob", 100)]


def test_tournaments(ring, game, guide, tmp_path):
    for name, days in (("friday", 1), ("winter", 90)):
        guide.create_tournament(game, name, ring.now, ring.now + timedelta(days=days))
        game.add(f"cup.{name}", "guest", 3)
    game.merge_member("guest", into="bob")
    game.add("cup.friday", "eve", 900)
    assert guide.tournaments(game) == ["cup.friday", "cup.winter"]
    ring.advance(days=9)  # beyond `keep`
    asyncio.run(review_and_pay_friday(ring.url("eu"), tmp_path))
    ring.advance(days=8)
    ring.converge()
    expired, running = game.member_ranks("bob", prefix="cup.").boards
    assert (expired.window, expired.entry, running.entry.score) == (None, None, 3)
    for command in COMMANDS.splitlines():
        assert "cup.friday" in tallyring(ring, *command.split()[1:])
    assert guide.tournaments(game) == ["cup.winter"]


def test_retried_lap_stays_with_its_version_of_the_level(ring, game, guide):
    def laps():
        ring.converge()
        rows = game.member_ranks("cy", prefix="track.canyon.").boards
        return {row.board: row.entry.score for row in rows}

    old_lap = (game, "cy", "canyon", 1, 40_000, ring.now)
    guide.publish_track(game, "canyon", 1)
    guide.report_lap(*old_lap)
    ring.advance(minutes=1)
    guide.publish_track(game, "canyon", 2)
    guide.report_lap(game, "cy", "canyon", 2, 55_000, ring.now)
    guide.report_lap(*old_lap)
    assert laps() == {"track.canyon.v001": 40_000, "track.canyon.v002": 55_000}
    game.ban("cy", board="track.canyon.v001")
    tallyring(ring, "board", "retire", "track.canyon.v001", "--yes")
    with pytest.raises(UnknownBoard):
        guide.report_lap(*old_lap)
    assert laps() == {"track.canyon.v002": 55_000}


@pytest.mark.parametrize("commands", [["reset"], ["retire", "delete"]], ids=" ".join)
def test_retried_lap_leads_a_board_whose_name_is_reused(ring, game, commands):
    board, ended = f"reused.{commands[-1]}", ring.now
    game.create(board, rule="best", order="low")
    game.score(board, "old", 40_000, key="lap", at=ended)
    ring.advance(minutes=1)
    for command in commands:
        tallyring(ring, "board", command, board, "--yes")
    game.create(board, rule="best", order="low")
    game.score(board, "new", 55_000)
    ring.converge()
    assert [row.member for row in game.top(board)] == ["new"]
    retried = game.score(board, "old", 40_000, key="lap", at=ended)
    assert [row.member for row in game.top(board, after=retried)] == ["old", "new"]


@pytest.mark.parametrize(
    ("board", "definition", "ranked"),
    [
        ("deleted.sum", {"rule": "sum"}, {"new"}),
        ("deleted.mean", {"rule": "mean"}, {"new"}),
        ("deleted.kept", {"rule": "sum", "results": "keep", "windows": ["day"]}, {"new", "old"}),
    ],
)
def test_keys_and_bans_outlive_a_deleted_board(ring, game, board, definition, ranked):
    game.create(board, **definition)
    game.add(board, "old", 5, key="match", at=ring.now)
    game.ban("cheater", board=board)
    tallyring(ring, "board", "retire", board, "--yes")
    assert "idempotency keys" in tallyring(ring, "board", "delete", board, "--yes")
    game.create(board, **definition)
    for member in ("old", "new", "cheater"):
        game.add(board, member, 5, key="match", at=ring.now)
    ring.converge()
    assert {row.member for row in game.top(board)} == ranked
