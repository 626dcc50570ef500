"""One agent of a local ring: its process, files and addresses.

Agents start from a fork server, which saves importing the code for each. Modules must therefore not
generate random state at import time, which all agents would share.
"""

from __future__ import annotations

import json
import multiprocessing
import os
import signal
import socket
import sqlite3
import sys
from collections import deque
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path
from random import SystemRandom
from typing import Any, cast
from urllib.parse import quote

import aiohttp
from redis import Redis
from redis.exceptions import RedisError

from agent.config import Config, load
from agent.errors import words_of
from agent.ranks.keys import TAGS
from agent.shards import config_of
from agent.store.journal import segments
from agent.store.lock import DATABASE
from cluster.local_ring.proxy import Proxy
from cluster.processes import end_with_parent, safe_imports

LOG_SHOWN_LINES = 30
PORTS = (10_240, 32_000)
HELD_MAX = 64  # reserved ports; more than one ring needs

_random = SystemRandom()
_held: deque[socket.socket] = deque()
_server = multiprocessing.get_context("forkserver")
_server.set_forkserver_preload(["cluster.local_ring.preload"])


class AgentProcess:
    """A running agent process; its output goes to the file `log`.

    With `reader`, its address and number of processes, it is a reader instead.
    """

    def __init__(self, config: Path, log: Path, reader: tuple[str, int] | None = None) -> None:
        # A daemon process does not block this one from exiting.
        arguments = (config, log, dict(os.environ), reader)
        self._process = _server.Process(target=_run, args=arguments, daemon=True)
        with safe_imports():
            self._process.start()
        assert self._process.pid is not None
        self.pid = self._process.pid

    @property
    def returncode(self) -> int | None:
        """The exit code, or the negative signal number; None while it runs."""
        return self._process.exitcode

    def wait(self, timeout_s: float | None = None) -> int | None:
        """Wait for the exit code; None on timeout."""
        self._process.join(timeout_s)
        return self.returncode

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal, unless the process has exited."""
        if self.returncode is None:
            os.kill(self.pid, number)

    def terminate(self) -> None:
        """Stop the agent cleanly with SIGTERM."""
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        """Kill the agent with SIGKILL."""
        self.send_signal(signal.SIGKILL)


def _run(
    config: Path, log: Path, environment: dict[str, str], reader: tuple[str, int] | None
) -> None:
    """Run `python -m agent --config CONFIG`, or a reader, in the forked process."""
    from agent.__main__ import main  # noqa: PLC0415 -- only the forked process uses it

    os.environ.clear()  # the fork server has the environment from when it was started
    os.environ.update(environment)
    os.setsid()  # Ctrl-C then reaches only the parent, which stops all agents
    end_with_parent()
    with log.open("ab") as output:
        for stream in (sys.stdout, sys.stderr):
            os.dup2(output.fileno(), stream.fileno())
    if reader is not None:
        from agent.reader.main import run  # noqa: PLC0415 -- likewise

        sys.exit(run(config, *reader))
    sys.exit(main(["--config", str(config)]))


def has_loopback_addresses() -> bool:
    """Whether a socket can use another loopback address than 127.0.0.1."""
    try:
        with socket.socket() as caller:
            caller.bind(("127.0.0.11", 0))
            return True
    except OSError:
        return False


def free_port(wanted: int | None = None, count: int = 1) -> int:
    """Return the first of `count` consecutive free TCP ports on 127.0.0.1, preferably `wanted`.

    Random ports are below the ephemeral range, so that no outgoing connection takes one first. A
    UDP socket reserves each number against other calls of this function without blocking a TCP
    server.
    """
    while True:
        first = wanted or _random.randint(*PORTS)
        wanted = None
        if all(_hold(port) for port in range(first, first + count)):
            return first


def release_ports(ports: range) -> None:
    """Let `free_port` choose ports again that it has returned to this process."""
    for holder in [each for each in _held if each.getsockname()[1] in ports]:
        _held.remove(holder)
        holder.close()


def _hold(port: int) -> bool:
    """Reserve a port against other calls of `free_port`; returns whether it was free."""
    address = ("127.0.0.1", port)
    holder = socket.socket(type=socket.SOCK_DGRAM)
    with socket.socket() as probe:
        # Like a server, ignore connections in TIME_WAIT.
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            holder.bind(address)
            probe.bind(address)
        except OSError:
            holder.close()
            return False
    _held.append(holder)
    while len(_held) > HELD_MAX:
        _held.popleft().close()
    return True


@dataclass(slots=True)
class LocalAgent:
    """An agent's files and addresses, and its process while it runs.

    port: that of shard 0. Further shards use consecutive ports, as do their proxies.
    """

    name: str
    folder: Path
    port: int
    source: str
    redis_url: str
    shards: int = 1
    proxies: list[Proxy] = field(default_factory=list)
    process: AgentProcess | None = None
    settings: dict[str, dict[str, Any]] = field(default_factory=dict)

    @property
    def url(self) -> str:
        """The URL of its base port, which serves clients if it runs shard 0."""
        return f"http://127.0.0.1:{self.port}"

    @property
    def first_url(self) -> str:
        """The URL for clients, whichever shards it runs."""
        return self.urls[0] if self.settings.get("agent", {}).get("run") else self.url

    @property
    def served(self) -> Sequence[int]:
        """The shards that it runs."""
        return _config_in(self.config).served

    @property
    def is_supervised(self) -> bool:
        """Whether its process supervises others, which hold its files and ports."""
        return self.shards > 1 or bool(self.settings.get("agent", {}).get("readers"))

    @property
    def urls(self) -> list[str]:
        """The URLs for clients of all shards that it runs."""
        return [f"http://127.0.0.1:{self.port + shard}" for shard in self.served]

    @property
    def proxy(self) -> Proxy | None:
        """Its link to its peers, if there is a proxy in front of it."""
        return self.proxies[0] if self.proxies else None

    def keys(self, name: str, kind: str = "lb") -> list[str]:
        """The keys of a name in its Redis, one for each shard."""
        return [f"{kind}:{{{tag}}}:{name}" for tag in TAGS[: self.shards]]

    @property
    def databases(self) -> list[Path]:
        """Its SQLite files, one for each shard that it runs."""
        config = _config_in(self.config)
        return [config_of(config, shard).agent.data_dir / DATABASE for shard in config.served]

    @property
    def advertise(self) -> str:
        """The URL for peers: that of its proxy, if it has one."""
        if self.proxy is None:
            return self.url
        host, port = self.proxy.address
        return f"http://{host}:{port}"

    @property
    def log(self) -> Path:
        """The file with its output, appended to across restarts."""
        return self.folder / "agent.log"

    @property
    def config(self) -> Path:
        """Its configuration file."""
        return self.folder / "agent.toml"

    @property
    def data_dir(self) -> Path:
        """The folder with its SQLite file and its Valkey's files."""
        return self.folder / "data"

    @property
    def cells(self) -> int:
        """The number of cells on its disk, also while it runs."""
        return sum(_numbers(database)[0] for database in self.databases)

    @property
    def records(self) -> int:
        """The number of idempotency records on its disk."""
        return sum(_numbers(database)[1] for database in self.databases)

    @property
    def end_of_log(self) -> str:
        """The last lines of its log."""
        with suppress(OSError):
            lines = self.log.read_text(errors="replace").splitlines()
            return "\n".join(lines[-LOG_SHOWN_LINES:])
        return "(no log)"

    @property
    def resident_bytes(self) -> int:
        """The resident memory of its process; 0 if unknown."""
        if self.process is None:
            return 0
        with suppress(OSError):
            for line in Path(f"/proc/{self.process.pid}/status").read_text().splitlines():
                if line.startswith("VmRSS:"):
                    return int(line.split()[1]) * 1024
        return 0

    async def why_not_ready(self, session: aiohttp.ClientSession) -> str:
        """Why it cannot accept writes and serve ranks yet; empty if it is ready."""
        try:
            urls = self.urls
            for url in urls:
                async with session.get(f"{url}/readyz?for=ranks") as response:
                    if response.status != 200:
                        return await response.text()
            async with session.get(f"{urls[0]}/v1/ring") as response:
                name = (await response.json())["agent"]
                return "" if name == self.name else f"agent {name} answers at {urls[0]}"
        except (aiohttp.ClientConnectionError, TimeoutError) as error:
            return words_of(error)

    def write_config(self) -> None:
        """Write its settings as TOML, atomically: other threads and processes read the file."""
        lines = []
        for section, fields in self.settings.items():
            lines.append(f"[{section}]")
            lines += [f"{name} = {json.dumps(value)}" for name, value in fields.items()]
            lines.append("")
        draft = self.config.with_suffix(".new")
        draft.touch(0o600)  # an agent warns of a readable file with a Redis login
        draft.write_text("\n".join(lines))
        draft.replace(self.config)

    def end_valkey(self) -> None:
        """Stop the Valkey that a killed agent left behind.

        By now another server may listen on the port, so it is asked for its folder first.
        """
        with (
            suppress(RedisError, OSError),
            Redis.from_url(self.redis_url, socket_timeout=1.0, decode_responses=True) as server,
        ):
            folder = cast("dict[str, str]", server.config_get("dir"))["dir"]
            if Path(folder).is_relative_to(self.data_dir.resolve()):
                server.shutdown(nosave=True)


def _config_in(path: Path) -> Config:
    """Load a configuration, unless its file and variables are unchanged: waits poll it."""
    variables = [(name, os.environ[name]) for name in os.environ if name.startswith("TALLYRING_")]
    return _loaded(path, path.read_bytes(), tuple(variables))


@lru_cache(64)
def _loaded(path: Path, _content: bytes, variables: tuple[tuple[str, str], ...]) -> Config:
    return load(path, dict(variables))


def _numbers(database: Path) -> tuple[int, int]:
    """Count (cells, records) as of the journal's newest commit, or else from the tables."""
    newest = None
    for segment in segments(database):
        for changes in segment.changes():
            newest = changes.numbers
        os.close(segment.file)
    if newest is not None:
        return newest.cells, newest.records
    with closing(sqlite3.connect(f"file:{quote(str(database))}?mode=ro", uri=True)) as file:
        cells, records = file.execute("SELECT cells, facts FROM state").fetchone()
        return cells, records
