"""The steps for one local agent run in a clean shell, and have the effects that the page states."""

import asyncio
import json
import shlex
import subprocess
from contextlib import contextmanager
from urllib.error import HTTPError, URLError
from urllib.request import Request, urlopen

import pytest
from tallyring import Client, TallyringError

from cluster.local_ring.agent import free_port
from tests.integration.fixtures.clean_shell import checkout_in, environment_of, paste
from tests.unit.documents import fences, page
from tests.waiting import eventually

WAIT_S = 60


def wait_until(condition, **options):
    asyncio.run(eventually(condition, **options))


def is_ready(url):
    try:
        with urlopen(f"{url}/readyz", timeout=WAIT_S) as response:  # noqa: S310
            return json.load(response)["ready"]
    except URLError:
        return False


@contextmanager
def running(command, folder, url):
    script = f". .venv/bin/activate\nexec {command}"
    process = subprocess.Popen(["/bin/bash", "-c", script], cwd=folder, env=environment_of(folder))
    try:
        wait_until(lambda: is_ready(url))
        with Client(url) as game:
            yield game
    finally:
        process.terminate()
        assert process.wait(WAIT_S) == 0


def prizes(game):
    return [(result.member, result.row.score) for result in game.final_results({}, board="cup")]


def scores(game, **options):
    return [(row.member, row.score) for row in game.top("wins", **options)]


@pytest.mark.timeout(300)  # each command is a process
def test_local_agent_keeps_its_boards_until_its_data_is_removed(tmp_path):
    folder, port = checkout_in(tmp_path), free_port()
    url = f"http://127.0.0.1:{port}"
    text = page("docs/local-agent.md").replace("7401", str(port))
    blocks = [fence.body for fence in fences(text)]
    _install, configure, start, create, backend, output, start_over = blocks
    paste(configure, folder)

    with running(start, folder, url) as game:
        printed = paste(f"{create}python -c {shlex.quote(backend)}", folder)
        assert printed.endswith(f"\n{output}")
        with pytest.raises(TallyringError) as error:
            game.add("wins", "cy", 10, ack="replicated")
        assert error.value.code == "not_replicated"
        with pytest.raises(HTTPError, match="403"):
            urlopen(Request(f"{url}/v1/boards", headers={"Origin": "http://localhost:3000"}))  # noqa: S310

    with running(start, folder, url) as game:
        assert scores(game) == [("ann", 30), ("bob", 20), ("cy", 10)]
        season = {"name": "season:s", "start": "2026-01-01T00:00:00Z", "every": "3s", "grace": "1s"}
        game.create("cup", rule="sum", windows=[season])
        game.add("cup", "ann", 5)
        wait_until(lambda: prizes(game), equals=[("ann", 5)])

    paste(start_over, folder)
    with running(start, folder, url) as game:
        paste(create, folder)
        assert scores(game, after=game.add("wins", "dee", 1)) == [("ann", 30), ("dee", 1)]
