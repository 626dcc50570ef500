"""A copy of examples/puzzle runs by its README, against installed wheels."""

import asyncio
import os
import re
import runpy
import shlex
import shutil
import signal
from asyncio.subprocess import PIPE
from contextlib import asynccontextmanager, suppress
from datetime import UTC, date, datetime
from zoneinfo import ZoneInfo

import aiohttp
import psutil
import pytest
from tallyring import WindowClosed

from cluster.local_ring.agent import free_port
from cluster.testing.ring import Ring
from tests.integration.docs.test_docs_install import ISOLATED, wheel_environment
from tests.integration.fixtures.console_rig import CHROMIUM
from tests.integration.fixtures.packages_rig import shell
from tests.unit.documents import ROOT, fences, page, sections
from tests.waiting import eventually, has_exited

PUZZLE = ROOT / "examples/puzzle"
PLAY, TEST, DEPLOY = (each.body for each in fences(page("examples/puzzle/README.md")))
GENERATED = shutil.ignore_patterns("__pycache__", "build", "*.egg-info", "*.db", "*.outbox*")
answer = runpy.run_path(PUZZLE / "words.py")["answer"]


@pytest.fixture(scope="module")
def path(tmp_path_factory):
    client = tmp_path_factory.mktemp("client") / "source"
    shutil.copytree(ROOT / "client", client, ignore=GENERATED)
    return f"{wheel_environment(tmp_path_factory, client)}/bin:{os.environ['PATH']}"


@pytest.fixture
def copy(tmp_path):
    return shutil.copytree(PUZZLE, tmp_path / "my game", ignore=GENERATED)


@asynccontextmanager
async def serving(command, folder, **variables):
    """Yield the process and its URL, once that responds."""
    port = free_port()
    arguments = shlex.split(command.replace("8000", str(port)))
    process = await asyncio.create_subprocess_exec(
        *arguments, cwd=folder, env=ISOLATED | variables, stdin=PIPE, stdout=PIPE
    )

    async def responds():
        assert process.returncode is None
        with suppress(aiohttp.ClientConnectionError):
            async with aiohttp.request("GET", f"http://127.0.0.1:{port}/") as response:
                return response.ok

    try:
        await eventually(responds, poll_s=0.2)
        yield process, f"http://127.0.0.1:{port}"
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.communicate()


async def solve_and_see(url, utc_offset_min, *texts):
    """Solve the puzzle as a new guest, and wait until its standings have these texts."""
    jar, cookies = aiohttp.CookieJar(unsafe=True), {"utc_offset": str(utc_offset_min)}
    async with aiohttp.ClientSession(url, cookie_jar=jar, cookies=cookies) as browser:
        day = re.search(r"word of ([\d-]+)", await (await browser.get("/")).text())[1]
        solved = await browser.post("/guess", data={"word": answer(date.fromisoformat(day))})
        assert "Solved!" in await solved.text()

        async def missing():
            standings = await (await browser.get("/standings")).text()
            return [text for text in texts if text not in standings]

        await eventually(missing, equals=[], poll_s=0.2)


@pytest.fixture
def morning():
    """A UTC offset in minutes at which no midnight is near."""
    return (11 - datetime.now(UTC).hour) * 60


def test_the_game_has_under_400_lines():
    files = [*PUZZLE.glob("*.py"), *PUZZLE.glob("templates/*")]
    assert 0 < sum(len(file.read_text().splitlines()) for file in files) < 400


@pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed")
@pytest.mark.timeout(600)
async def test_its_own_tests_pass(path, copy):
    assert re.search(
        r"= \d+ passed in", await shell(TEST, copy, PATH=path, PYTEST_ADDOPTS="-p no:asyncio")
    )


async def test_one_command_starts_it_and_play_survives_each_region(path, copy, morning):
    files = set(copy.iterdir())
    async with serving(PLAY, copy, PATH=path) as (process, url):

        async def enter(region):
            process.stdin.write(f"{region}\n".encode())
            await process.stdout.readuntil(b"Running: ")
            return (await process.stdout.readline()).decode().strip()

        assert await enter("eu") == "us"
        await solve_and_see(url, morning, "1601 solved", "You are 1st, top 1%")
        assert await enter("eu") == "eu, us"
        await solve_and_see(url, morning, "1602 solved", "certified winners")
        assert await enter("us") == "eu"
        await solve_and_see(url, morning, "You are 1st")

        children = psutil.Process(process.pid).children(recursive=True)
        process.send_signal(signal.SIGTERM)
        assert await process.wait() == 0
    await eventually(lambda: all(has_exited(child) for child in children))
    assert set(copy.iterdir()) - files <= {copy / "__pycache__"}


async def test_deploying_again_keeps_a_review(path, copy, morning):
    create, serve = DEPLOY.splitlines()
    with Ring(["eu"], settings={"agent": {"clock": "system"}}) as ring:
        variables = {"PATH": path, "REGIONS": ring.url("eu"), "SECRET_KEY": "test"}
        await shell(create, copy, **variables)
        ring.client().update("times", review="manual")
        await shell(create, copy, **variables)
        async with serving(serve, copy, **variables) as (_, url):
            await solve_and_see(url, morning, "1 solved", "You are 1st")
        assert ring.client().board("times").definition["review"] == "manual"
        with pytest.raises(ValueError, match="system clock"):
            ring.advance(days=1)


def test_the_recipe_for_own_dates_also_works_on_a_sum_board():
    guide = sections(page("docs/guides/boards.md"), 3)["Each player's own date"]
    zone, grace = re.search(r"day,zone=(\S+),grace=(\w+)", guide).groups()
    retention = re.search(r"`key_retention` to `(\w+)`", guide)[1]
    start = datetime(2020, 3, 10, tzinfo=ZoneInfo(zone))
    with Ring(["eu"], now=start) as ring:
        game, day = ring.client(timeout_s=60), {"name": "day", "zone": zone, "grace": grace}
        game.create("points", rule="sum", windows=[day], key_retention=retention)
        game.add("points", "ann", at=start)
        ring.set_time(datetime(2020, 3, 11, 12, 59, tzinfo=UTC))
        assert game.add("points", "ann", at=start).score == {"day:2020-03-10": 2}
        ring.advance(minutes=2)
        with pytest.raises(WindowClosed):
            game.add("points", "ann", at=start)
