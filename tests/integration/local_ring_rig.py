"""Requests, waits, writers and small disks for tests on a ring of agent processes."""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from agent.shards import shard_of
from cluster.checker.scores import check_everything
from cluster.expected import BoardSpec, Expectation
from cluster.local_ring.agent import LocalAgent
from cluster.local_ring.ring import LocalRing, RingError
from tests.waiting import eventually

POLL_S = 0.02
LISTENS = "0A"  # the state of a socket in /proc/net/tcp
TRACEBACK = "Traceback (most recent call last)"
SETTINGS: dict[str, dict[str, Any]] = {
    "gossip": {"backoff_max_s": 0.5, "interval_s": 0.2},
    "ring": {"confirm_s": 1.0},
    "projection": {"check_s": 0.5},
}
SUM = BoardSpec("b", "sum", ties="member")


def members(shard: int, count: int, shards: int = 2, prefix: str = "m") -> list[str]:
    """The first names that belong to one shard of a ring with `shards` shards."""
    names = (f"{prefix}{number}" for number in range(10_000))
    return [name for name in names if shard_of(name.encode(), shards) == shard][:count]


def process_at(port: int) -> int:
    """The process that listens on a port."""
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    sockets = {row[9] for row in rows if (int(row[1][-4:], 16), row[3]) == (port, LISTENS)}
    for handle in Path("/proc").glob("[0-9]*/fd/*"):
        try:
            if str(handle.readlink()) in {f"socket:[{inode}]" for inode in sockets}:
                return int(handle.parts[2])
        except OSError:
            continue
    raise AssertionError(f"no process listens on port {port}")


async def ask(
    session: aiohttp.ClientSession, method: str, url: str, body: Any = None
) -> tuple[int, Any]:
    """Send a JSON request to any process, and return the status and document of its response."""
    async with session.request(method, url, json=body) as response:
        return response.status, await response.json(content_type=None)


async def answer(
    session: aiohttp.ClientSession, agent: LocalAgent, method: str, path: str, body: Any = None
) -> tuple[int, dict[str, Any]]:
    """Status and document of any answer."""
    return await ask(session, method, agent.url + path, body)


async def send(
    session: aiohttp.ClientSession, agent: LocalAgent, method: str, path: str, body: Any = None
) -> dict[str, Any]:
    """The document of an answer that must be a success."""
    return await succeeding(method, lambda: answer(session, agent, method, path, body))


async def succeeding(
    method: str, ask: Callable[[], Awaitable[tuple[int, dict[str, Any]]]]
) -> dict[str, Any]:
    """The document of an answer that must be a success."""
    status, document = await answered(method, ask)
    assert status < 300, document
    return document


async def answered(
    method: str, ask: Callable[[], Awaitable[tuple[int, dict[str, Any]]]]
) -> tuple[int, dict[str, Any]]:
    """Status and document of an answer.

    A read is sent again while the window is being filled, as the answer's hint says.
    """
    while True:
        status, document = await ask()
        if method != "GET" or document.get("code") != "rebuilding":
            return status, document
        await asyncio.sleep(POLL_S)


async def define(session: aiohttp.ClientSession, ring: LocalRing, *specs: BoardSpec) -> None:
    """Define boards at the first agent and wait until all know and serve them."""
    agents = list(ring.agents.values())
    for spec in specs:
        await send(session, agents[0], "PUT", f"/v1/boards/{spec.name}", spec.document())
    for agent in agents:
        for spec in specs:
            await serves(session, agent, spec.name)


async def serves(session: aiohttp.ClientSession, agent: LocalAgent, board: str) -> None:
    """Wait until an agent serves a board."""

    async def known() -> bool:
        status, _ = await answer(session, agent, "GET", f"/v1/boards/{board}/entries")
        return status == 200

    await eventually(known)


async def add(session: aiohttp.ClientSession, agent: LocalAgent, member: str, amount: int) -> None:
    body = {"member": member, "add": amount}
    await send(session, agent, "POST", "/v1/boards/b/entries", body)


async def scores(
    session: aiohttp.ClientSession, agent: LocalAgent, board: str = "b"
) -> dict[str, int] | None:
    """A whole small board; None while it is not served."""
    status, page = await answer(session, agent, "GET", f"/v1/boards/{board}/entries?limit=1000")
    return {e["member"]: e["score"] for e in page["entries"]} if status == 200 else None


async def show(session: aiohttp.ClientSession, ring: LocalRing, want: dict[str, int]) -> None:
    """Wait until every agent shows exactly this on board `b`."""
    for agent in ring.agents.values():
        await eventually(partial(scores, session, agent), equals=want, poll_s=POLL_S)


async def all_equal(ring: LocalRing, expectation: Expectation) -> None:
    """Wait until every region shows what is expected, over HTTP and in Redis."""

    async def equal() -> bool:
        try:
            verdict = await check_everything(ring.agents.values(), expectation)
        except aiohttp.ClientError:
            return False
        return verdict.equal

    await eventually(equal, poll_s=POLL_S)


async def refused_start(ring: LocalRing, name: str) -> str:
    """Start an agent that must refuse to; returns what it printed. It never shows a traceback."""
    agent = ring[name]
    before = agent.log.stat().st_size
    with pytest.raises(RingError, match="ended with code"):
        await ring.start(name)
    agent.process = None
    said = agent.log.read_bytes()[before:].decode(errors="replace")
    assert TRACEBACK not in said
    return said


@contextmanager
def small_disk(folder: Path, size: str) -> Iterator[None]:
    """A tmpfs of a fixed size at a folder; the test is skipped where it can't be mounted."""
    folder.mkdir(parents=True, exist_ok=True)
    if os.name != "posix" or os.geteuid() != 0:
        pytest.skip("only root may mount a small disk")
    mount, umount = shutil.which("mount"), shutil.which("umount")
    if mount is None or umount is None:
        pytest.skip("there is no mount command")
    line = [mount, "-t", "tmpfs", "-o", f"size={size},mode=700", "tallyring-test", str(folder)]
    done = subprocess.run(line, capture_output=True, text=True, check=False)
    if done.returncode:
        pytest.skip(f"a small disk can't be mounted here: {done.stderr.strip()}")
    try:
        yield
    finally:
        subprocess.run([umount, "-l", str(folder)], check=True)


def remount(folder: Path, options: str) -> None:
    """Change a small disk: `ro`, `rw`, `size=...`."""
    mount = shutil.which("mount")
    assert mount is not None
    subprocess.run([mount, "-o", f"remount,{options}", str(folder)], check=True)


async def ring_of(session: aiohttp.ClientSession, agent: LocalAgent) -> dict[str, Any]:
    """GET /v1/ring."""
    return await send(session, agent, "GET", "/v1/ring")


async def member_of(
    session: aiohttp.ClientSession, agent: LocalAgent, name: str
) -> dict[str, Any] | None:
    """One member as an agent sees it."""
    members = (await ring_of(session, agent))["members"]
    return next((member for member in members if member["name"] == name), None)


async def all_met(session: aiohttp.ClientSession, ring: LocalRing) -> None:
    """Wait until every agent that runs has read every other one's log."""
    running = [agent for agent in ring.agents.values() if agent.process is not None]

    async def met() -> bool:
        for agent in running:
            shown = await ring_of(session, agent)
            active = [m for m in shown["members"] if m["status"] == "active"]
            if len(active) < len(running) or not shown["identity"]["complete"]:
                return False
        return True

    await eventually(met)


async def metric(session: aiohttp.ClientSession, agent: LocalAgent, name: str) -> float:
    """The value of one metric over all shards, named with its labels as it is printed."""
    value = 0.0
    for url in agent.urls:
        async with session.get(f"{url}/metrics") as response:
            text = await response.text()
        line = next(line for line in text.splitlines() if line.startswith(f"{name} "))
        value += float(line.rpartition(" ")[2])
    return value


@dataclass
class Writing:
    """Increments of member `m` that were acknowledged, and refusals, by agent's folder."""

    acknowledged: dict[str, int] = field(default_factory=dict)
    refused: dict[str, dict[str, Any]] = field(default_factory=dict)
    broken: int = 0

    @property
    def total(self) -> int:
        """All that were acknowledged."""
        return sum(self.acknowledged.values())


@asynccontextmanager
async def writing(
    session: aiohttp.ClientSession, agents: Iterable[LocalAgent]
) -> AsyncIterator[Writing]:
    """Add 1 to `m` at each agent again and again, until the block ends or it refuses."""
    done = Writing()
    ends = asyncio.Event()

    async def write(agent: LocalAgent) -> None:
        path, body = "/v1/boards/b/entries", {"member": "m", "add": 1}
        name = agent.folder.name  # a copy has another one's name, and a folder of its own
        while not ends.is_set():
            try:
                status, document = await answer(session, agent, "POST", path, body)
            except aiohttp.ClientError:
                done.broken += 1
                return
            if status != 200:
                done.refused[name] = document
                return
            done.acknowledged[name] = done.acknowledged.get(name, 0) + 1
            await asyncio.sleep(0)

    async with asyncio.TaskGroup() as group:
        for agent in agents:
            group.create_task(write(agent))
        try:
            yield done
        finally:
            ends.set()


@asynccontextmanager
async def never_dips(
    session: aiohttp.ClientSession, agents: Iterable[LocalAgent]
) -> AsyncIterator[dict[str, int]]:
    """Read `m` again and again, as a subscriber of the total would: it must never fall."""
    seen: dict[str, int] = {}
    ends = asyncio.Event()

    async def read(agent: LocalAgent) -> None:
        while not ends.is_set():
            shown = await scores(session, agent)
            if shown is not None and "m" in shown:
                before = seen.get(agent.name, 0)
                assert shown["m"] >= before, f"{agent.name}: {before}, then {shown['m']}"
                seen[agent.name] = shown["m"]
            await asyncio.sleep(POLL_S)

    async with asyncio.TaskGroup() as group:
        for agent in agents:
            group.create_task(read(agent))
        try:
            yield seen
        finally:
            ends.set()
