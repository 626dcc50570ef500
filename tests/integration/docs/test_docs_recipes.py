"""The shell recipes of the guides run as written."""

import asyncio
import json
import os
import sys
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import pytest_asyncio
from tallyring import AsyncClient, KeyExpired, OutOfRange, TallyringError

from cluster.local_ring.agent import free_port
from cluster.local_ring.ring import LocalRing
from tests.unit.documents import fences, page, sections
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def ring():
    async with LocalRing(("eu",), settings={"ring": {"shards": 1}}) as ring:
        yield ring


@pytest_asyncio.fixture(loop_scope="module")
async def game(ring):
    async with AsyncClient(ring["eu"].url, timeout_s=60) as game:
        yield game


class Terminal:
    """Runs a page's commands in a folder, with the virtual environment activated."""

    def __init__(self, folder, url):
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        self._folder = folder
        self._variables = os.environ | {"PATH": path, "TALLYRING_URL": url, "RING": "local"}

    async def start(self, script):
        return await asyncio.create_subprocess_exec(
            "bash", "-euc", script, cwd=self._folder, env=self._variables
        )

    async def run(self, script):
        assert await (await self.start(script)).wait() == 0, script


def scripts(name, heading):
    return [fence.body for fence in fences(sections(page(name), 2)[heading])]


async def score(game, board, window=None):
    with suppress(TallyringError):
        return (await game.rank(board, "ann", window=window)).score


async def test_undo_a_reset(ring, game, tmp_path):
    port, terminal = str(free_port()), Terminal(tmp_path, ring["eu"].url)
    recipe = scripts("docs/guides/corrections.md", "Undo a reset")
    restore, start, copy = (script.replace("7901", port) for script in recipe)
    await game.define("cup", rule="sum")
    await game.add("cup", "ann", 40)
    await game.add("cup", "guest", 7)
    await terminal.run(f"tallyring backup eu.backup --config {ring['eu'].config}")
    await game.request("POST", "/v1/boards/cup/reset")
    assert (await game.add("cup", "ann", 2)).score == {"all": 2}
    await game.add("cup", "guest", 1)
    await game.merge_member("guest", into="user")
    export, import_ = copy.splitlines()

    await terminal.run(restore)
    agent = await terminal.start(f"exec {start}")
    try:
        async with AsyncClient(f"http://127.0.0.1:{port}") as rescue:
            await eventually(lambda: score(rescue, "cup"), equals=40)
        await terminal.run(export)
    finally:
        agent.terminate()
        await agent.wait()
    file = tmp_path / "cup.csv"
    file.write_text(file.read_text().replace("guest", "user"))
    await terminal.run(import_)
    await eventually(lambda: score(game, "cup"), equals=42)
    assert (await game.explain("cup", "user")).score == 8


async def test_widen_the_score_range(ring, game, tmp_path):
    widen, unlimit = scripts("docs/guides/scoring.md", "Score range")
    define, widen = widen.split("\n", 1)
    terminal = Terminal(tmp_path, ring["eu"].url)
    await terminal.run(define)
    await game.add("gold", "highest", 134_217_727)
    await game.add("gold", "lowest", -134_217_728)
    for member, amount in (("highest", 1), ("lowest", -1)):
        with pytest.raises(OutOfRange):
            await game.add("gold", member, amount)
    await game.remove_score("gold", "lowest")
    await terminal.run(widen + unlimit)
    await eventually(lambda: score(game, "gold"), equals=9_000_000_200_000_000)


async def test_opening_examples(ring, game, tmp_path):
    terminal = Terminal(tmp_path, ring["eu"].url)
    define, retry, correct, export = (
        fences(page(f"docs/guides/{name}.md"))[0].body
        for name in ("boards", "retries", "corrections", "export")
    )
    await game.define("trophies", rule="sum", windows=["all", "day"])  # as `make try` does
    await terminal.run(define + retry)
    await eventually(lambda: score(game, "points"), equals=30)
    await eventually(lambda: score(game, "trophies"), equals=3)
    await terminal.run(correct)
    await eventually(lambda: score(game, "trophies"), equals=120)

    await game.rank("trophies", "guest-2", after=await game.add("trophies", "guest-2", 5))
    await terminal.run(export)
    await game.merge_member("guest-2", into="bob")
    file = tmp_path / "trophies.csv"
    file.write_text(file.read_text().replace("ann,3", "ann,75").replace("guest-2", "bob"))
    await terminal.run(*scripts("docs/guides/export.md", "Import it again"))
    await eventually(lambda: score(game, "trophies", "day"), equals=75)
    await game.merge_member("guest-2", into="bob")
    days = [await game.explain("trophies", member, window="day") for member in ("guest-2", "bob")]
    assert [each.score for each in days] == [None, 5]
    await terminal.run(*scripts("docs/guides/boards.md", "Change a board"))


async def test_move_the_clock(tmp_path):
    request, response = scripts("docs/guides/testing.md", "Move the clock over HTTP")
    settings = {"agent": {"clock": "manual"}, "ring": {"shards": 1}}
    async with LocalRing(("eu",), settings=settings) as ring:
        await Terminal(tmp_path, ring["eu"].url).run(f"exec > response.json\n{request}")
    assert json.loads((tmp_path / "response.json").read_text()) == json.loads(response)


async def test_a_client_must_follow_the_manual_clock():
    settings = {"agent": {"clock": "manual"}, "ring": {"shards": 1}}
    future = datetime.now(UTC).replace(microsecond=0) + timedelta(days=7)
    async with (
        LocalRing(("eu",), settings=settings) as ring,
        AsyncClient(ring["eu"].url) as plain,
        AsyncClient(ring["eu"].url, clock=future.timestamp) as following,
    ):
        await plain.define("xp", rule="sum")
        with pytest.raises(OutOfRange):  # the agent is in 1970
            await plain.add("xp", "ann", 1)
        await plain.request("POST", "/v1/clock", {"now": future.isoformat()})
        with pytest.raises(KeyExpired) as rejected:
            await plain.add("xp", "ann", 1)
        assert "manual clock" in rejected.value.hint
        await plain.add("xp", "ann", 10, at=future)
        assert (await following.add("xp", "ann", 20)).score == {"all": 30}
