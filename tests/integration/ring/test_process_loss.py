"""The production layout survives the loss of any one process, and work that does not complete.

Each region has a proxy from deploy/, a reader, an agent and Redis. Both clients write, read and
stream throughout, while each process of their first region is killed, and then each is frozen. That
region also has a receiver, and its disk stalls and its Redis fills up.
"""

import asyncio
import os
import re
import signal
import ssl
import time
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from itertools import count, product
from pathlib import Path

import aiohttp
import pytest
from redis.asyncio import Redis

from bench.local_reader import LocalReader
from bench.rank_servers import start_server
from cluster.local_ring.agent import free_port
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.either_client import (
    background,
    following,
    needs_node,
    python,
    typescript,
)
from tests.integration.fixtures.local_ring_rig import SETTINGS, SUM, assert_no_traceback
from tests.integration.fixtures.proxy_rig import CADDY, NGINX, reverse_proxy
from tests.integration.fixtures.stalling_disk import allow_stalls, stalled_disk
from tests.waiting import eventually

pytestmark = [needs_node, *NGINX.marks, *CADDY.marks, pytest.mark.timeout(900)]

PAUSE_S = 0.25
# The reader is last, because its streams may then stay on the agent.
PROCESSES = ("proxy", "agent", "redis", "receiver", "reader")
STATES = {signal.SIGKILL: "Z", signal.SIGSTOP: "T"}
FAULTS = [("stalled", "disk"), ("full", "redis"), *product(("SIGKILL", "SIGSTOP"), PROCESSES)]

until = partial(eventually, poll_s=PAUSE_S)


def state_of(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    except (FileNotFoundError, ProcessLookupError):
        return "Z"


class Region:
    def __init__(self, stack, session, ring, name, program, certificate):
        self.stack, self.session, self.ring, self.name = stack, session, ring, name
        self.port, self.redis_port, self.pids = free_port(), free_port(), {}
        self.url = f"https://127.0.0.1:{self.port}"
        self.proxy = partial(reverse_proxy, program, certificate, port=self.port, has_tokens=False)
        self.redis_folders = (ring.folder / f"redis-{name}-{n}" for n in count())

    async def set_up(self, *, has_receiver):
        self.ring.use_redis(self.name, f"redis://127.0.0.1:{self.redis_port}")
        self.agent = await self.ring.add(self.name, start=False)
        self.reader = LocalReader(self.agent)
        self.readers = {"reader": self.reader}
        if has_receiver:
            self.readers["receiver"] = LocalReader(self.agent)
            self.proxy = partial(self.proxy, receiver_port=self.readers["receiver"].port)
        for reader in self.readers.values():
            self.stack.push_async_callback(reader.stop)
        for process in ("redis", "agent", *self.readers, "proxy"):
            await self.start(process)

    async def start(self, name):
        match name:
            case "redis":
                folder, port = next(self.redis_folders), self.redis_port
                process = (await start_server(self.stack, folder, "--save", "", port=port)).process
            case "agent":
                await self.ring.start(self.name)
                process = self.agent.process
            case "reader" | "receiver":
                await self.readers[name].start()
                process = self.readers[name].process
            case _:
                proxy = self.proxy(agent_port=self.agent.port, reader_port=self.reader.port)
                process = self.stack.enter_context(proxy)
        self.pids[name] = process.pid

    @asynccontextmanager
    async def fault(self, kind, part):
        if kind == "stalled":
            with stalled_disk(self.agent):
                yield
        elif kind == "full":
            async with Redis(host="127.0.0.1", port=self.redis_port) as redis:
                await redis.config_set("maxmemory", 1)
                yield
                assert (await redis.info("errorstats"))["errorstat_OOM"]["count"]
                await redis.config_set("maxmemory", 0)
        else:
            async with self.signalled(signal.Signals[kind], part):
                yield

    @asynccontextmanager
    async def signalled(self, number, process):
        pid = self.pids[process]
        assert state_of(pid) not in STATES.values()
        os.kill(pid, number)
        try:
            await eventually(lambda: state_of(pid), equals=STATES[number])
            yield
            assert state_of(pid) == STATES[number]
        finally:
            if number == signal.SIGSTOP:
                os.kill(pid, signal.SIGCONT)
        if number == signal.SIGKILL:
            await self.start(process)

    async def is_current(self):
        """What a load balancer sees through the proxy."""
        url, timeout = f"{self.url}/readyz?for=current", aiohttp.ClientTimeout(total=2)
        try:
            async with self.session.get(url, timeout=timeout) as response:
                return response.ok
        except (aiohttp.ClientError, TimeoutError):
            return False

    async def streams(self):
        total = 0
        for server in (self.reader, self.agent):
            async with self.session.get(f"{server.url}/metrics") as response:
                text = await response.text()
            total += float(re.search(r"(?m)^tallyring_live_listeners\S* (.+)", text)[1])
        return total


class Player:
    """One client's traffic. Each phase has its own member, which stale ranks do not contain."""

    def __init__(self, name, call, pages, urls):
        self.name, self.call, self.pages, self.urls = name, call, pages, urls
        self.member, self.acknowledged = name, Counter()
        self.top, self.ranked, self.has_finished = {}, set(), False

    async def write(self):
        amount = 0
        while member := self.member:
            amount += 1
            entry = member, amount, f"key-{amount}", time.time_ns() // 10**6
            while await self.call("add", *entry) not in self.urls:  # noqa: ASYNC110 -- retries
                await asyncio.sleep(PAUSE_S)
            self.acknowledged[member] += amount
            await asyncio.sleep(PAUSE_S)

    async def read(self):
        while member := self.member:
            self.top, batch = await asyncio.gather(self.call("top"), self.call("batch", member))
            if isinstance(batch[0], int):
                self.ranked.add(member)
            await asyncio.sleep(PAUSE_S)

    async def play(self):
        """Write and read until `member` is None."""
        await asyncio.gather(self.write(), self.read())
        self.has_finished = True

    async def sees_new_writes(self, phase):
        member = self.member = f"{self.name}-{phase}"

        def behind():
            views = {"write": self.acknowledged, "top": self.top, "batch": self.ranked}
            views["stream"] = self.pages[-1] if self.pages else {}
            return [name for name, view in views.items() if member not in view]

        await until(behind, equals=[])

    async def sees(self, expected):
        await until(partial(self.call, "top"), equals=expected)
        await until(lambda: self.pages[-1], equals=expected)


async def lose_each_process(tls_folder, *programs):
    async with AsyncExitStack() as stack:
        enter, ca_file = stack.enter_async_context, tls_folder / "ca.pem"
        connector = aiohttp.TCPConnector(
            ssl=ssl.create_default_context(cafile=ca_file), force_close=True
        )
        session = await enter(aiohttp.ClientSession(connector=connector))
        ring = await enter(LocalRing([], settings=SETTINGS))
        eu, us = regions = [
            Region(stack, session, ring, name, program, tls_folder / "eu")
            for name, program in zip(("eu", "us"), programs, strict=True)
        ]
        for region in regions:
            await region.set_up(has_receiver=region is eu)
        await ring.define([SUM])
        urls, players = [eu.url, us.url], []
        direct = [await enter(python([region.reader.url])) for region in regions]
        for call in direct:
            await until(partial(call, "top"), equals={})
        for client in (python, typescript):
            call = await enter(client(urls, ca_file))
            player = Player(client.__name__, call, await enter(following(call)), urls)
            await enter(background(player.play()))
            players.append(player)

        async def is_at_home():
            return await eu.is_current() and not await us.streams() and await eu.streams() == 2

        only_eu, written_in_eu = await enter(python([eu.url], ca_file)), Counter()
        for kind, part in FAULTS:
            await until(is_at_home)
            phase = f"{programs[0]}-{kind}-{part}"
            async with eu.fault(kind, part), asyncio.TaskGroup() as checks:
                for player in players:
                    checks.create_task(player.sees_new_writes(phase))
                await until(eu.is_current, equals=part in eu.readers)
                if part in eu.readers:
                    entry = phase, 1, "key", time.time_ns() // 10**6
                    await until(partial(only_eu, "add", *entry), equals=eu.url)
                    written_in_eu[phase] = 1
                await until(us.is_current)
        await until(is_at_home)

        for player in players:
            player.member = None
        await until(lambda: all(player.has_finished for player in players))
        expected = dict(sum((player.acknowledged for player in players), written_in_eu))
        for call in direct:
            await until(partial(call, "top"), equals=expected)
        for player in players:
            await player.sees(expected)
        for region in regions:
            assert_no_traceback(region.agent.log, *(each.log for each in region.readers.values()))


@pytest.mark.usefixtures("production_deadlines")
async def test_no_write_is_lost_and_reads_become_current(tmp_path, monkeypatch):
    """The two rings run concurrently, because they mostly wait for timeouts."""
    allow_stalls(monkeypatch)
    await Cli().says("tls", "init", "eu", "--dir", tmp_path)
    async with asyncio.TaskGroup() as rings:
        rings.create_task(lose_each_process(tmp_path, "nginx", "caddy"))
        rings.create_task(lose_each_process(tmp_path, "caddy", "nginx"))
