"""A seeded history gives its plain sums in every window, in whichever shape it is saved."""

from collections import Counter, defaultdict
from itertools import count
from random import Random

import aiohttp
import pytest
import pytest_asyncio
from tallyring import AsyncClient

from cluster.local_ring.ring import LocalRing
from tests.integration.commands.history_shapes import SHAPES, random_history
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.regions_rig import SETTINGS, Regions

pytestmark = pytest.mark.asyncio(loop_scope="module")
NUMBERS = count()
CALENDARS = [("America/New_York", 0), ("UTC", 4), ("Europe/Berlin", 5), ("Asia/Tokyo", 0)]
WINDOW_IDS = {"day": "%Y-%m-%d", "week": "%G-W%V", "month": "%Y-%m", "year": "%Y"}
LONG_WINDOWS = {"months": ["month", "year"], "one_column_per_year": ["year"]}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def agent():
    async with LocalRing(("eu",), settings=SETTINGS) as ring, aiohttp.ClientSession() as session:
        await Regions(ring, session).set_clock("2039-11-20T12:00:00Z")
        yield ring["eu"]


@pytest_asyncio.fixture(loop_scope="module")
async def game(agent):
    async with AsyncClient(agent.url, timeout_s=60) as client:
        yield client


def plain_sums(history, windows):
    sums = defaultdict(Counter)
    for moment, member in history.plays:
        sums["all"][member] += 1
        for name in windows:
            sums[f"{name}:{history.day_of(moment):{WINDOW_IDS[name]}}"][member] += 1
    return sums


async def stored_sums(game, board, window_ids):
    sums = {}
    for window in window_ids:
        page = await game.request("GET", f"/v1/boards/{board}/scores", query={"window": window})
        sums[window] = {row["member"]: row["score"] for row in page["scores"]}
    return sums


async def define(game, history, windows):
    board = f"b{next(NUMBERS)}"
    calendar = {"zone": history.zone.key, "reset_hour": history.reset_hour}
    specs = [{"name": name, "keep": "800d", "certify": False} | calendar for name in windows]
    await game.define(board, rule="sum", windows=["all", *specs])
    return board


@pytest.mark.parametrize("shape", SHAPES)
@pytest.mark.parametrize("seed", [0, 1])
async def test_import_equals_plain_sums(agent, game, tmp_path, seed, shape):
    await check_shape(agent, game, tmp_path, seed, shape)


@pytest.mark.parametrize("seed", range(2, 12))
async def test_more_seeds(agent, game, tmp_path, seed):
    for shape in SHAPES:
        await check_shape(agent, game, tmp_path, seed, shape)


async def check_shape(agent, game, tmp_path, seed, shape):
    cli = Cli(agent)
    history = random_history(Random(seed), *CALENDARS[seed % len(CALENDARS)])
    windows = LONG_WINDOWS.get(shape, WINDOW_IDS)
    saved = SHAPES[shape](history)
    files = [tmp_path / f"{number}.txt" for number in range(len(saved.files))]
    for file, text in zip(files, saved.files, strict=True):
        file.write_bytes(text.encode())
    board = await define(game, history, windows)
    expected = plain_sums(history, windows)
    bare = ["board", "import", board, *files, "--past"]
    command = [*bare, *saved.options, "--timezone", history.zone.key]

    preview = await cli.answers(*command, "--dry-run")
    largest = {each["member"]: each["score"] for each in preview["largest"]}
    assert sorted(largest.values()) == sorted(expected["all"].values())[-5:]
    assert await stored_sums(game, board, ["all"]) == {"all": {}}

    assert (await cli.answers(*command))["imported"] == preview["imported"] > 0
    assert await stored_sums(game, board, expected) == expected
    assert (await cli.answers(*command))["imported"] == 0
    await cli.says(*command, "--undo")
    assert not any((await stored_sums(game, board, expected)).values())

    for options in [], ["--timezone", history.zone.key]:
        result = await cli.call(*bare, *options)
        stored = await stored_sums(game, board, expected)
        if result.exit_code == 0:
            assert stored == expected
        else:
            assert (result.exit_code, any(stored.values())) == (1, False)
