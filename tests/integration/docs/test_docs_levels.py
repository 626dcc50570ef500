"""The recipes of the guide to levels and tournaments, on one shard and on two."""

import asyncio
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
from tallyring import BoardRetired, UnknownWindow

from cluster.testing.ring import Ring
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.payout_rig import Job, Review
from tests.unit.documents import fences, page

BLOCKS = [block.body for block in fences(page("docs/guides/levels.md"))]
RECIPES = [body for body in BLOCKS if body.startswith("def ")]
MOVE_COMMANDS, COMMANDS = (body for body in BLOCKS if body not in RECIPES)
TRACKS = [f"ice.{number:03}" for number in range(105)]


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
    guide.set_up(game)
    return game


def tallyring(ring, *arguments):
    return asyncio.run(Cli().says(*arguments, "--url", ring.url("eu")))


def test_my_records(ring, game, guide):
    expected, totals = {}, {}
    for number, track in enumerate(TRACKS):
        rivals = number % 3
        for rival in range(rivals):
            game.score(f"track.{track}", f"rival{rival}", rival)
        written = guide.report_lap(game, "ann", track, 50 + number, ring.now)
        expected[f"track.{track}"] = 50 + number, rivals + 1
        totals[f"track.{track}"] = rivals + 1
    game.score("track.unplayed", "rival0", 1)
    game.create("track.featured", rule="best", bands=[{"name": "winner", "top": 1}])
    ring.converge()
    assert guide.my_records(game, "ann", after=written) == expected
    assert guide.played_tracks(game).items() >= (totals | {"track.unplayed": 1}).items()
    ring.advance(days=7)
    ring.converge()
    assert guide.my_records(game, "ann", "week") == {}
    assert guide.my_records(game, "ann", "previous:week") == expected
    assert guide.my_records(game, "nobody") == {}
    with pytest.raises(UnknownWindow):
        guide.my_records(game, "ann", "weekly")


def test_board_moves_into_the_family(ring, game, guide, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    game.create("track.dunes", rule="best", order="low", windows=["all", "week"])
    game.score("track.dunes", "dee", 61_000, data={"ghost": "g1"})
    game.score("track.dunes", "eli", 62_000)
    ring.converge()
    for command in MOVE_COMMANDS.splitlines():
        tallyring(ring, *command.split()[1:])
    ring.converge()
    assert game.board("track.dunes").family == "track.*"
    rows = [(row.member, row.score, row.data) for row in game.top("track.dunes")]
    assert rows == [("dee", 61_000, {"ghost": "g1"}), ("eli", 62_000, None)]
    assert guide.my_records(game, "eli") == {"track.dunes": (62_000, 2)}


def test_command_lists_all_pages_of_a_prefix(ring, game):
    boards = [f"level.{track}" for track in TRACKS]
    for board in ("level.iceberg", *boards):
        game.create(board, rule="best")
    words = tallyring(ring, "board", "list", "--prefix", "level.ice.").split()
    assert [word for word in words if word.startswith("level")] == boards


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
    ring.advance(days=9)  # beyond `keep`
    asyncio.run(review_and_pay_friday(ring.url("eu"), tmp_path))
    ring.advance(days=8)
    ring.converge()
    expired, running = game.member_ranks("bob", prefix="cup.").boards
    assert (expired.window, expired.entry, running.entry.score) == (None, None, 3)
    for command in COMMANDS.splitlines():
        assert "cup.friday" in tallyring(ring, *command.split()[1:])
    assert [each.board for each in game.boards(prefix="cup.")] == ["cup.winter"]


def test_retried_lap_stays_with_its_version_of_the_level(ring, game, guide):
    def laps():
        ring.converge()
        return {board: score for board, (score, _) in guide.my_records(game, "cy").items()}

    old_lap = (game, "cy", "canyon.v1", 40_000, ring.now)
    guide.report_lap(*old_lap)
    ring.advance(minutes=1)
    guide.report_lap(game, "cy", "canyon.v2", 55_000, ring.now)
    guide.report_lap(*old_lap)
    assert laps() == {"track.canyon.v1": 40_000, "track.canyon.v2": 55_000}
    guide.retire_track(game, "canyon.v1")
    with pytest.raises(BoardRetired):
        guide.report_lap(*old_lap)
    assert laps() == {"track.canyon.v2": 55_000}
    game.ban("cy", board="track.*")
    guide.report_lap(game, "cy", "canyon.v3", 50_000, ring.now)
    assert laps() == {}


def test_retried_lap_counts_on_a_track_that_was_reset(ring, game, guide):
    old_lap = (game, "flo", "reset", 40_000, ring.now)
    guide.report_lap(*old_lap)
    ring.advance(minutes=1)
    game.request("POST", "/v1/boards/track.reset/reset")
    ring.converge()
    assert game.top("track.reset").total == 0
    assert game.top("track.reset", after=guide.report_lap(*old_lap)).total == 1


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
