"""Runs an agent from any source tree, using only its configuration file and HTTP API."""

import json
import os
import signal
import subprocess
import sys
import tarfile
import time
import tomllib
from contextlib import closing, suppress
from datetime import datetime
from http.client import HTTPConnection
from pathlib import Path

import pytest

from cluster.commands.common.api import Api
from cluster.commands.common.terminal import CommandError
from cluster.local_ring.agent import AgentProcess, free_port

ROOT = Path(__file__).parents[2]
RELEASES = Path(__file__).with_name("releases")
INTERFACE = Path(__file__).with_name("interface.txt")
FINALS = Path(__file__).with_name("finals")


def export_release(commit, folder, paths=(".", ":!tests")):
    """Extract a release's code from git and return its tree. Skips a test without that history."""
    export = ["git", "archive", commit, "pyproject.toml", *paths]
    extract = ["tar", "-x"]
    try:
        archive = subprocess.run(export, cwd=ROOT, capture_output=True, check=True)
    except (OSError, subprocess.CalledProcessError):
        pytest.skip(f"commit {commit} is not in the git history")
    tree = folder / commit
    tree.mkdir()
    subprocess.run(extract, cwd=tree, input=archive.stdout, check=True)
    # Otherwise the release would report the installed version.
    version = tomllib.loads((tree / "pyproject.toml").read_text())["project"]["version"]
    (tree / "tallyring.egg-info").write_text(f"Name: tallyring\nVersion: {version}\n")
    return tree


def run_in(tree, script, *arguments):
    """Run a script with a source tree's packages, and decode the JSON lines that it prints."""
    check = f"""
import sys
for name in {{"agent", "cluster", "tallyring"}} & sys.modules.keys():
    assert sys.modules[name].__file__.startswith({str(tree)!r}), name
"""
    run = subprocess.run(
        [sys.executable, "-c", script + check, *arguments],
        cwd=tree,
        env=os.environ | {"PYTHONPATH": f"{tree}:{tree / 'client'}"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert run.returncode == 0, (tree.name, run.stderr)
    return [json.loads(line) for line in run.stdout.splitlines()]


def archive(folder, target):
    """Pack a folder without the embedded Redis, owners or timestamps."""
    with tarfile.open(target, "w:xz") as tar:
        for path in sorted(folder.rglob("*")):
            entry = tarfile.TarInfo(str(path.relative_to(folder)))
            if path.is_file() and not entry.name.startswith(("valkey", "redis")):
                assert bytes(folder.parent) not in path.read_bytes(), path
                entry.size, entry.mode = path.stat().st_size, 0o600
                with path.open("rb") as file:
                    tar.addfile(entry, file)


def unpack(path, folder):
    """Extract a recorded folder."""
    folder.mkdir(0o700)
    with tarfile.open(path) as tar:
        for entry in tar:
            (folder / entry.name).parent.mkdir(0o700, parents=True, exist_ok=True)
            (folder / entry.name).write_bytes(tar.extractfile(entry).read())


def without_new_fields(current, recorded):
    if isinstance(recorded, dict):
        return {name: without_new_fields(current[name], recorded[name]) for name in recorded}
    if isinstance(recorded, list):
        return [without_new_fields(*pair) for pair in zip(current, recorded, strict=True)]
    return current


def wait_for(read, expected=True):
    """Poll until `read()` returns `expected`; a timeout reports the last value."""
    deadline_s = time.monotonic() + 60
    while True:
        try:
            value = read()
        except CommandError as error:
            value = error.message
        if value == expected or time.monotonic() > deadline_s:
            break
        time.sleep(0.1)
    assert value == expected, value


class Forked(AgentProcess):
    """The current code, which the fork server has already imported."""

    def poll(self):
        return self.returncode


class Agent:
    """An agent whose wall clock starts at `now`, whatever today's date is."""

    def __init__(self, folder, name, now, tree=ROOT, seeds=(), *, shards=1, clock="manual"):
        self.tree, self.data_dir, self.config = tree, folder / name, folder / f"{name}.toml"
        self.process, self.shards = None, shards
        address = f"127.0.0.1:{free_port(count=shards)}"
        self.api = Api(f"http://{address}", None, as_json=True)
        shift_ms = round((datetime.fromisoformat(now).timestamp() - time.time()) * 1000)
        secret = folder / "ring.secret"
        secret.touch(0o600)
        secret.write_text("only-for-the-compatibility-tests\n")
        self.config.write_text(
            f'[agent]\nregion = "{name}"\nlisten = "{address}"\ndata_dir = "{name}"\n'
            f'clock = "{clock}"\nclock_shift_ms = {shift_ms}\nlog_level = "warning"\n'
            f'[ring]\nname = "game"\nsecret_file = "ring.secret"\nseeds = {json.dumps(seeds)}\n'
            + (f"shards = {shards}\n" if shards > 1 else "")  # unknown to the first release
            + "confirm_s = 0.5\n[keeping]\ninterval_s = 0.2\n"
            "[gossip]\ninterval_s = 0.5\nbackoff_max_s = 1.0\n"
        )

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop()

    def python(self, *arguments, **options):
        """Start Python with the agent's source tree first on its path."""
        return subprocess.Popen(
            [sys.executable, *map(str, arguments)],
            cwd=self.tree,
            env=os.environ | {"PYTHONPATH": f"{self.tree}:{self.tree / 'client'}"},
            **options,
        )

    def command(self, *arguments):
        """Run a command of the agent's source tree on its configuration."""
        assert self.python("-m", "cluster.cli", *arguments, "--config", self.config).wait() == 0

    def start(self):
        if self.tree == ROOT:
            self.process = Forked(self.config, self.config.with_suffix(".log"))
        else:
            arguments = "-m", "agent", "--config", self.config
            self.process = self.python(*arguments, start_new_session=True)
        wait_for(self._is_ready)

    def start_reader(self):
        """Run a reader instead. The configuration must name an agent and an external Redis."""
        listen = self.api.url.removeprefix("http://")
        arguments = "-m", "cluster.cli", "reader", "--config", self.config, "--listen", listen
        self.process = self.python(*arguments, start_new_session=True)
        wait_for(self._is_ready)

    def _is_ready(self):
        assert self.process.poll() is None, "the agent exited"
        return "entries" in self.api.get("/v1/boards/counters/entries")

    def stop(self):
        if self.process is not None and self.process.poll() is None:
            self.process.terminate()
            try:
                assert self.process.wait(60) == 0
            finally:
                self.kill()

    def kill(self):
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()

    def fetch(self, url):
        """The status and body of any response to a GET."""
        with closing(HTTPConnection(self.api.url.removeprefix("http://"), timeout=30)) as http:
            http.request("GET", url)
            response = http.getresponse()
            return response.status, response.read()

    def set_clock(self, now):
        self.api.send("POST", "/v1/clock", {"now": now})

    def write(self, board, *entries):
        return self.api.send("POST", f"/v1/boards/{board}/entries", {"entries": entries})["entries"]

    def scores(self, board, window=None):
        page = self.api.get(f"/v1/boards/{board}/entries", window=window)
        return {entry["member"]: entry["score"] for entry in page["entries"]}

    def metrics(self):
        chunks = []
        self.api.download("/metrics", {}, {}, chunks.append)
        return b"".join(chunks).decode()
