"""`tallyring try` shows two living regions, and leaves nothing behind unless it is asked to."""

from __future__ import annotations

import asyncio
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path
from select import select
from tempfile import TemporaryFile, mkdtemp
from typing import Self
from urllib.parse import urlsplit

import pytest
from click.testing import CliRunner
from tallyring import Client

from cluster.cli import main
from cluster.local_ring.ring import LocalRing
from cluster.sample_game import game as small_game
from tests.integration.fixtures.clean_shell import checkout_in, paste
from tests.unit.documents import ROOT, fences, page, sections

WAIT_S = 60.0
POLL_S = 0.1
CTRL_C = b"\x03"

pytestmark = pytest.mark.skipif(
    sys.platform != "linux", reason="elsewhere a session does not take the terminal that it opens"
)


class Terminal:
    """`tallyring try` on a terminal of its own, with a display and a folder for temporary files."""

    def __init__(self, folder: Path, *arguments: object) -> None:
        self.keyboard, self._screen = os.openpty()
        self.temporary = Path(mkdtemp(prefix="try-"))  # short: sockets are in it
        browser = folder / "xdg-open"
        browser.write_text(f'#!/bin/sh\necho "$1" >> {shlex.quote(str(folder))}/opened\n')
        browser.chmod(0o755)
        there = 'exec "$0" "$@" <"$SCREEN" >"$SCREEN" 2>&1'
        command = [sys.executable, "-m", "cluster.cli", "try", *map(str, arguments)]
        settings = {
            "SCREEN": os.ttyname(self._screen),
            "COLUMNS": "80",
            "DISPLAY": ":0",
            "PATH": f"{folder}:{os.defpath}",
            "TMPDIR": str(self.temporary),
        }
        self.process = subprocess.Popen(
            ["sh", "-c", there, *command],  # noqa: S607 -- any shell will do
            cwd=ROOT,
            env=os.environ | settings,
            start_new_session=True,  # which the first terminal that it opens then controls
        )
        self._text = ""

    def until(self, last: str) -> str:
        """Everything that the terminal shows, once this is there."""
        until_s = time.monotonic() + WAIT_S
        while last not in self._text:
            if not select([self.keyboard], [], [], POLL_S)[0]:
                going = self.process.poll() is None and time.monotonic() < until_s
                assert going, self._text
                continue
            self._text += os.read(self.keyboard, 4096).decode().replace("\r\n", "\n")
        return self._text

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.wait()
        os.close(self._screen)


def shell(line: str, says: str) -> str:
    """Run a line as it was printed until it says something."""
    until_s = time.monotonic() + WAIT_S
    while True:
        done = subprocess.run(["sh", "-c", line], cwd=ROOT, capture_output=True, text=True)  # noqa: PLW1510, S607
        if says in done.stdout:
            return done.stdout
        assert time.monotonic() < until_s, f"{line}: {done.stdout}{done.stderr}"
        time.sleep(POLL_S)


def answers(url: str) -> bool:
    """Whether a server listens there."""
    address = urlsplit(url)
    with socket.socket() as caller:
        return caller.connect_ex((address.hostname, address.port)) == 0


def rows(table: str) -> str:
    """A table without its first line, which says how old it is."""
    return table.partition("\n")[2]


def check_readme(eu: str, us: str, folder: Path) -> None:
    """The README's first write and read print what it shows, by curl and by the client."""
    text = sections(page("README.md"), 2)["First write and read"]
    text = text.replace("http://127.0.0.1:7401", eu).replace("http://127.0.0.1:7402", us)
    setup, curl, shown, client = (block.body for block in fences(text))
    output = paste(setup + curl, folder)
    assert re.fullmatch(".+".join(map(re.escape, shown.strip().split("…"))), output.strip()), output
    assert paste(f"{setup}python -c {shlex.quote(client)}", folder) == client.rpartition("# ")[2]
    # The guides need nothing more than that terminal.
    define, read, _ = (block.body for block in fences(page("docs/guides/rank-change.md")))
    assert '"board":"weekly"' in paste(setup + define + read, folder)


def check_sample_screen(url: str) -> None:
    """The sample game has profiles, bands, moves since yesterday, groups and final standings."""
    ada = {"board": "trophies", "member": "ada"}
    with Client(url) as game:
        top, friends, country, division, reward = game.read(
            [
                {"board": "trophies", "limit": 3, "profiles": True, "compare": "yesterday"},
                {"board": "trophies", "members": ["ada", "ben", "zoe"]},
                ada | {"group": "country"},
                ada | {"group": "league", "window": "day"},
                ada | {"window": "previous:day", "final": True},
            ]
        )
    assert [(row.rank, row.band) for row in top] == [(1, "gold"), (2, "gold"), (3, "gold")]
    assert all(row.profile.name for row in top)
    first, second, third = (row.compared_rank for row in top)
    assert first == 1
    assert second > 2
    assert third not in (None, 3)
    assert {row.member for row in friends.entries} == {"ada", "ben", "zoe"}
    assert country.total == 5
    assert (division.total, division.tier) == (6, "minor")
    assert (reward.total, reward.band) == (24, "silver")


def test_two_regions_live_until_their_terminal_is_closed(tmp_path: Path) -> None:
    with Terminal(tmp_path) as terminal:
        text = terminal.until("Ctrl-C stops both regions and removes their files.")
        assert max(map(len, text.splitlines())) <= 80
        assert re.search(r"region us.*kill -9 \d+$", text, re.MULTILINE)
        console, activate, commands, league, puzzles = re.findall(
            r"(?:^  .*\n)+", text, re.MULTILINE
        )
        write, read, client = commands.split("\n", 2)
        eu, us = console.strip().rstrip("/"), read.rpartition(" ")[2].strip()
        # These are not repeated: the banner means that both regions have all sample data.
        check_sample_screen(us)
        check_sample_screen(eu)
        shell(f"cat {shlex.quote(str(tmp_path / 'opened'))}", console.strip())

        check_readme(eu, us, checkout_in(tmp_path))
        assert "ann: 90" in paste(activate + write, ROOT)
        read, client, league = (f"{activate.strip()}; {each}" for each in (read, client, league))
        shell(read, "ann is 25 of 25")
        assert eu in client
        shell(f"{client.strip()}; {read}", " 120 ")
        top = read.replace("rank trophies ann", "top trophies --window day")
        shell(read.replace("rank trophies ann", "rank trophies ada --profiles"), "Ada Okafor")
        export, country, division, tier, rewards = league.splitlines()
        assert "Finn Lindqvist" in shell(f"{export}; {country}", "Ada Okafor")
        assert "league:minor/" in shell(f"{export}; {division}", ": 6 members")
        assert "ada: minor (by the window" in shell(f"{export}; {tier}", "ada")
        assert shell(f"{export}; {rewards}", "Ada Okafor").count("gold") == 3
        shell(f"{export}; {rewards}", "is held for review")
        jumps = rewards.replace("final trophies", "jumps trophies --window")
        shell(f"{export}; {jumps.removesuffix(' --profiles')}", ": 1 jump of")
        solves, likes, views = puzzles.splitlines()
        shell(f"{export}; {solves}", "5 counters")
        shell(f"{export}; {likes}", "actor ada")
        assert len(re.findall(r"day:\S+ +\d{3}\n", shell(f"{export}; {views}", "day:"))) >= 6
        ranks = rows(shell(top, "day:"))
        while rows(shell(top, "day:")) == ranks:  # somebody wins the next match
            time.sleep(POLL_S)

        os.close(terminal.keyboard)
        terminal.process.wait(WAIT_S)
    terminal.temporary.rmdir()  # which is empty
    assert not any(map(answers, re.findall(r"http://[\w.:]+", text)))


@pytest.fixture(params=["linux", "darwin"])
def platform(request, monkeypatch):
    """Run child processes with and without Linux's own interfaces."""
    if request.param != "linux":
        monkeypatch.setenv("PYTHONPATH", str(ROOT / "tests/other_platform"), prepend=os.pathsep)
    shell(f"{sys.executable} -c 'import sys; print(sys.platform)'", request.param)


@pytest.mark.usefixtures("platform")
def test_kept_data_survives_a_restart_a_crash_and_a_restore(tmp_path: Path) -> None:
    kept = tmp_path / "game"
    with Terminal(tmp_path, "--no-browser", "--keep", kept) as terminal:
        terminal.until("Ctrl-C stops both regions and keeps their files.")
        os.write(terminal.keyboard, CTRL_C + CTRL_C)  # an impatient one
        text = terminal.until(f"{kept}/us/agent.toml\n")
        assert terminal.process.wait(WAIT_S) == 0
        os.close(terminal.keyboard)
    terminal.temporary.rmdir()
    assert not (tmp_path / "opened").exists()
    assert (kept / ".gitignore").read_text() == "*\n", "its secret is not to be committed"

    start = next(line for line in text.splitlines() if line.endswith("/eu/agent.toml"))
    again = CliRunner(env={"PATH": os.defpath}).invoke(main, ["try", "--keep", str(kept)])
    assert again.exit_code == 1
    assert start in again.stderr.splitlines()
    tallyring, url = f"{sys.executable} -m cluster.cli", re.findall(r"http://[\w.:]+", text)[0]
    files = f"{tmp_path}/eu.backup --config {kept}/eu/agent.toml"

    @contextmanager
    def serving(stop: signal.Signals):
        with TemporaryFile() as log:
            agent = subprocess.Popen(shlex.split(start), cwd=ROOT, stderr=log)
            try:
                shell(f"{tallyring} top trophies --url {url}", "24 members")
                yield
            finally:
                agent.send_signal(stop)
                assert agent.wait(WAIT_S) == (0 if stop == signal.SIGTERM else -stop)
            log.seek(0)
            assert b"Traceback" not in log.read()

    with serving(signal.SIGKILL):
        subprocess.run(shlex.split(f"{tallyring} backup {files}"), cwd=ROOT, check=True)
    with serving(signal.SIGTERM):  # without Linux, it must first stop the orphaned Valkey
        pass
    shutil.rmtree(kept / "eu/data")
    subprocess.run(shlex.split(f"{tallyring} restore {files}"), cwd=ROOT, check=True)
    with serving(signal.SIGTERM):
        pass


async def test_a_region_that_dies_comes_back(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(small_game, "AWAY_S", 0.1)
    sentences: asyncio.Queue[str] = asyncio.Queue()
    async with LocalRing(("eu",)) as ring, asyncio.TaskGroup() as group:
        watching = group.create_task(small_game._keep_up(ring, "eu", sentences.put_nowait))
        assert ring["eu"].process is not None
        ring["eu"].process.kill()
        assert "eu exited" in await sentences.get()
        assert await sentences.get() == "eu has restarted"
        watching.cancel()


RING = """
import asyncio, pathlib, sys
from cluster.local_ring.ring import LocalRing

async def run():
    async with LocalRing(("eu",), folder=pathlib.Path(sys.argv[1])) as ring:
        print(ring["eu"].url, flush=True)
        await asyncio.Event().wait()

asyncio.run(run())
"""


def test_agents_end_when_the_process_that_started_them_is_killed(tmp_path: Path) -> None:
    line = [sys.executable, "-c", RING, str(tmp_path / "ring")]
    with subprocess.Popen(line, cwd=ROOT, stdout=subprocess.PIPE, text=True) as ring:
        assert ring.stdout is not None
        url = ring.stdout.readline().strip()
        assert answers(url)
        ring.kill()
    until_s = time.monotonic() + WAIT_S
    while answers(url):
        assert time.monotonic() < until_s
        time.sleep(POLL_S)
