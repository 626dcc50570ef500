"""The recipes of the guide to levels and tournaments, on one shard and on two."""

import asyncio
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
from tallyring import Malformed, UnknownWindow

from cluster.testing.ring import Ring
from tests.integration.fixtures.command_rig import Cli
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


def test_tournaments(ring, game, guide):
    for name, days in (("friday", 1), ("winter", 90)):
        guide.create_tournament(game, name, ring.now, ring.now + timedelta(days=days))
        game.add(f"cup.{name}", "guest", 3)
    game.merge_member("guest", into="bob")
    assert guide.tournaments(game) == ["cup.friday", "cup.winter"]
    ring.advance(days=9)
    ring.converge()
    expired, running = game.member_ranks("bob", prefix="cup.").boards
    assert (expired.window, expired.entry, running.entry.score) == (None, None, 3)
    for command in COMMANDS.splitlines():
        assert "cup.friday" in tallyring(ring, *command.split()[1:])
    assert guide.tournaments(game) == ["cup.winter"]
