"""Starts, stops and partitions a ring of agent processes on this machine.

    folder/ring.secret, .gitignore
    folder/NAME/agent.toml, data/, agent.log

With `links=True` every agent is reached by its peers through a proxy of its own, which is the URL
that it advertises. Each agent calls from a loopback address of its own (`gossip.source_address`),
so that a proxy knows the caller: an agent is cut off by refusing all callers at its proxy, and its
own calls at all other proxies. Clients reach each agent directly, even in a partition. On a
system with only one loopback address (macOS), a partition isolates every agent.
"""

from __future__ import annotations

import asyncio
import os
import secrets
import shutil
import signal
import tempfile
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Any, Self

import aiohttp

from agent.errors import StoreError
from agent.ranks.embedded import as_agent
from agent.store.last_commit import remove_notes
from agent.store.lock import locked, wait_for_flush
from cluster.local_ring.agent import (
    AgentProcess,
    LocalAgent,
    free_port,
    has_loopback_addresses,
    release_ports,
)
from cluster.local_ring.board_spec import BoardSpec
from cluster.local_ring.proxy import Proxy

READY_S = 60.0
ANSWER_S = 5.0  # per request, so that a hung one does not use up READY_S
STOP_S = 25.0  # includes the time limit of the last archive upload
POLL_S = 0.05
SHARDS = int(os.environ.get("TALLYRING_RING_SHARDS", "1"))  # agents read the same variable


class RingError(Exception):
    """An agent did not start or stop; the message includes the end of its log."""


class LocalRing:
    """A ring of agent processes; leaving its `async with` stops all of them.

    Args:
        names: the agents' names, which are their regions too.
        folder: where everything is kept; a temporary folder, removed at the end, by default.
        links: put a proxy of the class `proxy_type` in front of each agent.
        redis_urls: by name, a server to use instead of an embedded Valkey.
        settings: more settings for every agent: {"section": {"field": value}}.
        ports: by name, the preferred port, used if it is free or was reserved by `free_port`.
            The agent's Valkey prefers that port plus 10.
    """

    def __init__(
        self,
        names: Sequence[str],
        *,
        folder: Path | None = None,
        links: bool = False,
        proxy_type: type[Proxy] = Proxy,
        redis_urls: Mapping[str, str] | None = None,
        settings: Mapping[str, Mapping[str, Any]] | None = None,
        ports: Mapping[str, int] | None = None,
    ) -> None:
        self._own_folder = folder is None
        self.folder = folder or Path(tempfile.mkdtemp(prefix="tallyring-"))
        self._links = links
        self._proxy_type = proxy_type
        self._redis_urls = dict(redis_urls or {})
        self._settings = dict(settings or {})
        self._ports = dict(ports or {})
        self._names = tuple(names)
        self._shards = self._settings.get("ring", {}).get("shards", SHARDS)
        self.agents: dict[str, LocalAgent] = {}

    def __getitem__(self, name: str) -> LocalAgent:
        return self.agents[name]

    async def __aenter__(self) -> Self:
        try:
            self.folder.mkdir(parents=True, exist_ok=True)
            _require_empty(self.folder)
            (self.folder / ".gitignore").write_text("*\n")
            secret = self.folder / "ring.secret"
            secret.write_text(secrets.token_hex(32))
            secret.chmod(0o600)
            for name in self._names:
                await self.add(name, start=False)
            await asyncio.gather(*(self.start(name) for name in self._names))
        except BaseException:  # whatever happened, no process may be left behind
            await self._close()
            raise
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self._close()

    async def add(self, name: str, *, start: bool = True) -> LocalAgent:
        """Add an agent whose seeds are the present agents, and start it."""
        own_source = self._links and has_loopback_addresses()
        port = self._ports.get(name)
        if port and all(abs(port - other.port) >= self._shards for other in self.agents.values()):
            release_ports(range(port, port + self._shards))
        agent = LocalAgent(
            name=name,
            folder=self.folder / name,
            port=free_port(port, self._shards),
            source=f"127.0.0.{len(self.agents) + 11}" if own_source else "",
            redis_url=self._redis_urls.get(name)
            or f"redis://127.0.0.1:{free_port(port and port + 10)}/0",
            shards=self._shards,
        )
        agent.folder.mkdir(parents=True, exist_ok=True)
        if self._links:
            first = free_port(count=self._shards)
            for shard in range(self._shards):
                upstream = "127.0.0.1", agent.port + shard
                agent.proxies.append(self._proxy_type(upstream, port=first + shard))
                await agent.proxies[-1].start()
        seeds = [other.advertise for other in self.agents.values()]
        agent.settings = self._settings_of(agent, seeds)
        agent.write_config()
        self.agents[name] = agent
        if start:
            await self.start(name)
        return agent

    def _settings_of(self, agent: LocalAgent, seeds: list[str]) -> dict[str, dict[str, Any]]:
        settings: dict[str, dict[str, Any]] = {
            "agent": {
                "name": agent.name,
                "region": agent.name,
                "listen": f"127.0.0.1:{agent.port}",
                "data_dir": "data",
            },
            "ring": {
                "name": "local",
                "secret_file": "../ring.secret",
                "advertise": agent.advertise,
                "seeds": seeds,
                **({"machines": [agent.url]} if agent.shards > 1 else {}),
            },
            "gossip": {"source_address": agent.source},
        }
        if agent.name in self._redis_urls:
            settings["redis"] = {"url": as_agent(agent.redis_url)}
        else:
            port = int(agent.redis_url.rpartition(":")[2].partition("/")[0])
            settings["redis"] = {"url": "embedded", "port": port}
        for section, fields in self._settings.items():
            settings[section] = {**settings.get(section, {}), **fields}
        return settings

    def launch(self, name: str) -> AgentProcess:
        """Start a stopped or killed agent without waiting for it."""
        agent = self.agents[name]
        agent.process = AgentProcess(agent.config, agent.log)
        return agent.process

    async def start(self, name: str, within_s: float = READY_S) -> None:
        """Start a stopped or killed agent, and wait until it is ready and its Redis is filled.

        Raises:
            RingError: it exited, or was not ready in time.
        """
        agent, process = self.agents[name], self.launch(name)
        timeout, why = aiohttp.ClientTimeout(total=ANSWER_S), "no answer"
        try:
            async with asyncio.timeout(within_s), aiohttp.ClientSession(timeout=timeout) as session:
                while why := await agent.why_not_ready(session):
                    if process.returncode is not None:
                        raise RingError(
                            f"agent {name} ended with code {process.returncode} at its start"
                            f"\n{agent.end_of_log}"
                        )
                    await asyncio.sleep(POLL_S)
        except TimeoutError:
            raise RingError(
                f"agent {name} was not ready after {within_s:.0f} s: {why}\n{agent.end_of_log}"
            ) from None

    def kill(self, name: str, *, wait_for_workers: bool = True) -> None:
        """Kill an agent with SIGKILL; its embedded Valkey exits with it.

        Args:
            wait_for_workers: return only when no process can write to its database. Its flush
                process outlives it, and would corrupt a file that is restored meanwhile. Pass
                False to test or measure a restart, which must do that waiting itself. The workers
                of a supervised agent are always awaited.
        """
        agent = self.agents[name]
        assert agent.process is not None, f"{name} does not run"
        children = self.pids(name)[1:]
        agent.process.kill()
        agent.process.wait()
        agent.process = None
        if agent.is_supervised:  # its children outlive it briefly, and still write and listen
            _wait_exited(children)
            for database in agent.databases:
                _wait_unlocked(database.parent)
        elif wait_for_workers:
            wait_for_flush(agent.data_dir, on_wait=lambda: None)

    def pids(self, name: str) -> list[int]:
        """The process IDs of a running agent and of those that it supervises (Linux only)."""
        agent = self.agents[name]
        assert agent.process is not None, f"{name} does not run"
        pid = agent.process.pid
        if agent.process.returncode is not None:
            return []
        return [pid, *_children(pid)] if agent.is_supervised else [pid]

    def use_redis(self, name: str, url: str) -> None:
        """Set the Redis of an agent that is added later, instead of an embedded Valkey."""
        self._redis_urls[name] = url

    def change(self, name: str, section: str, field: str, value: Any) -> None:
        """Change a setting of an agent; it takes effect at its next start."""
        agent = self.agents[name]
        agent.settings.setdefault(section, {})[field] = value
        agent.write_config()

    async def stop(self, name: str) -> int:
        """Stop an agent cleanly and return its exit code.

        Raises:
            RingError: it had to be killed.
        """
        agent = self.agents[name]
        process, agent.process = agent.process, None
        if process is None:
            return 0
        process.send_signal(signal.SIGCONT)
        process.terminate()
        try:
            async with asyncio.timeout(STOP_S):
                while process.returncode is None:  # noqa: ASYNC110 -- there is no event to await
                    await asyncio.sleep(POLL_S)
        except TimeoutError:
            process.kill()
            process.wait()
            raise RingError(
                f"agent {name} did not stop in {STOP_S:.0f} s\n{agent.end_of_log}"
            ) from None
        return process.returncode or 0

    async def define(self, boards: Iterable[BoardSpec]) -> None:
        """Define boards at the first agent, and wait until every agent knows them.

        Raises:
            RingError: a definition was rejected, or did not reach every agent in READY_S.
        """
        specs, agents = list(boards), list(self.agents.values())
        async with aiohttp.ClientSession() as session:
            for spec in specs:
                url = f"{agents[0].first_url}/v1/boards/{spec.name}"
                async with session.put(url, json=spec.document()) as response:
                    if response.status != 200:
                        detail = (await response.json())["detail"]
                        raise RingError(f"board {spec.name!r} is refused: {detail}")
            urls = [f"{agent.first_url}/v1/boards/{s.name}" for agent in agents for s in specs]
            try:
                async with asyncio.timeout(READY_S):
                    for url in urls:
                        while not await _is_known(session, url):  # noqa: ASYNC110 -- remote
                            await asyncio.sleep(POLL_S)
            except TimeoutError:
                raise RingError(f"not every agent knew the boards after {READY_S:.0f} s") from None

    def cut_off(self, *names: str, shards: int | None = None) -> None:
        """Partition these agents from all others; their clients and Redis stay connected.

        `shards` limits it to the first N shards. A later shard cannot be partitioned alone,
        because its peers would reach it through the port of shard 0.
        """
        inside = [self.agents[name].source for name in names]
        outside = [agent.source for agent in self.agents.values() if agent.name not in names]
        for agent in self.agents.values():
            assert agent.proxies, "a ring without links can't be cut"
            for proxy in agent.proxies[:shards]:
                if not agent.source or names == (agent.name,):
                    proxy.cut()  # also from agents that are added later
                else:
                    proxy.cut(outside if agent.name in names else inside)

    def heal(self) -> None:
        """Heal all links."""
        for agent in self.agents.values():
            for proxy in agent.proxies:
                proxy.heal()

    @property
    def refused(self) -> tuple[int, int]:
        """The numbers of connections and of bytes that partitions have blocked so far."""
        traffic = [proxy.traffic for agent in self.agents.values() for proxy in agent.proxies]
        return (
            sum(t.refused_connections + t.reset_connections for t in traffic),
            sum(t.refused_bytes for t in traffic),
        )

    @property
    def wire_bytes(self) -> int:
        """The bytes that agents have exchanged through the proxies, HTTP included."""
        traffic = [proxy.traffic for agent in self.agents.values() for proxy in agent.proxies]
        return sum(t.forwarded_up + t.forwarded_down for t in traffic)

    async def _close(self) -> None:
        """Stop all agents, then raise the first error.

        Agents in a temporary folder are killed: the folder is deleted right after.
        """
        failed: RingError | None = None
        if self._own_folder:
            for name, agent in self.agents.items():
                if agent.process is not None:
                    self.kill(name)
        stops = [self.stop(name) for name in self.agents]
        for outcome in await asyncio.gather(*stops, return_exceptions=True):
            if isinstance(outcome, RingError):
                failed = failed or outcome
            elif isinstance(outcome, BaseException):
                raise outcome
        for agent in self.agents.values():
            for proxy in agent.proxies:
                await proxy.stop()
            if agent.name not in self._redis_urls:
                await asyncio.to_thread(agent.end_valkey)
            for database in agent.databases:
                remove_notes(database.parent)
        if self._own_folder:
            shutil.rmtree(self.folder, ignore_errors=True)
        if failed is not None:
            raise failed


async def _is_known(session: aiohttp.ClientSession, url: str) -> bool:
    async with session.get(url) as response:
        return response.status == 200


def _children(parent: int) -> list[int]:
    children = []
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            if int(stat.read_text().rpartition(")")[2].split()[1]) == parent:
                children.append(int(stat.parent.name))
    return children


def _wait_exited(pids: list[int]) -> None:
    """Wait up to STOP_S for processes that are not children of this one."""
    deadline_s = time.monotonic() + STOP_S
    while any(map(_is_running, pids)) and time.monotonic() < deadline_s:
        time.sleep(POLL_S)


def _is_running(pid: int) -> bool:
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return False
    state = stat.rpartition(")")[2].split()[0]
    return state != "Z"


def _wait_unlocked(folder: Path) -> None:
    """Wait up to STOP_S for the process that holds a data folder to exit."""
    deadline_s = time.monotonic() + STOP_S
    while folder.exists() and time.monotonic() < deadline_s:
        with suppress(StoreError), locked(folder):
            return
        time.sleep(POLL_S)


def _require_empty(folder: Path) -> None:
    if any(folder.iterdir()):
        raise RingError(f"{folder} is not empty; a new ring needs a folder of its own")
