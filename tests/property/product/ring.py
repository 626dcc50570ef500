"""The real ring on which a history runs: agent processes with Valkey, links and a reader."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
import time
from contextlib import AsyncExitStack, contextmanager
from pathlib import Path
from urllib.parse import quote

import aiohttp
from click.testing import CliRunner

from agent.config import load
from agent.shards import files_of
from agent.store.backup import write_backup
from agent.store.lock import DATABASE
from agent.store.manual_clock import ManualClock
from cluster.cli import main
from cluster.local_ring.agent import AgentProcess, free_port
from cluster.local_ring.convergence import pending_work
from cluster.local_ring.ring import LocalRing
from tests.property.product.comparison import MismatchError, ResponseError, checks_of, expect
from tests.property.product.model import REGIONS
from tests.property.product.steps_deployment import SHARDS_MAX
from tests.property.product.windows import moment, timestamp

OPENAPI = json.loads((Path(__file__).parents[3] / "docs/reference/openapi.json").read_text())
ROUTES = {
    operation["operationId"]: (method.upper(), path)
    for path, operations in OPENAPI["paths"].items()
    for method, operation in operations.items()
}
READER_REGION = REGIONS[0]
EXIT_S = 60.0
POLL_S, POLL_MAX_S = 0.02, 0.5
SETTINGS = {
    "agent": {"clock": "manual"},
    "api": {"cache_top_pages": False, "late_ms_max": 600_000, "rank_wait_s": 5, "shard_read_s": 5},
    "gossip": {"interval_s": 0.3, "backoff_max_s": 0.2},
    "ring": {"confirm_s": 0.2, "shards": SHARDS_MAX},  # reserves the ports for a split
    "keeping": {"interval_s": 0.2, "clock_settle_s": 0.2},
    "projection": {"sliding_s": 0.2, "trend_s": 0.2},
    "archive": {"enabled": True, "every": "1h"},  # an agent also uploads when it stops
}


class ReleasedProcess(AgentProcess):
    """An agent that runs the code of another source tree."""

    def __init__(self, tree, agent):
        command = [sys.executable, "-m", "agent", "--config", agent.config]
        with agent.log.open("ab") as log:
            self._popen = subprocess.Popen(command, stdout=log, stderr=log, **_in_tree(tree))
        self.pid = self._popen.pid

    @property
    def returncode(self):
        return self._popen.poll()

    def wait(self, timeout_s=None):
        return self._popen.wait(timeout_s)


def _in_tree(tree):
    return {"cwd": tree, "env": os.environ | {"PYTHONPATH": str(tree)}}


WRITE_BACKUP = """
import pathlib, sys, agent.store.backup as backup
backup.write_backup(*map(pathlib.Path, sys.argv[1:3]), int(sys.argv[3]))
"""


async def _run_python(tree, *arguments):
    options = {"capture_output": True, "check": True, **_in_tree(tree)}
    await asyncio.to_thread(subprocess.run, [sys.executable, *arguments], **options)


class Agents(LocalRing):
    """A local ring whose regions can differ in their code and shards."""

    def __init__(self, folder, shards, released_tree, clock_ms):
        backups = {"to": str(folder / "store"), "every": "14d"}
        (folder / "store").mkdir()
        settings = SETTINGS | {"backup": backups}
        super().__init__(REGIONS, folder=folder / "ring", links=True, settings=settings)
        self.shards, self.clock_ms = shards, clock_ms
        self.trees = dict.fromkeys(REGIONS, released_tree)
        self.reader_address = f"127.0.0.1:{free_port()}"

    async def add(self, name, *, start=True):
        agent = await super().add(name, start=False)
        self.set_shards(name, self.shards)
        if name == READER_REGION:
            self.change(name, "agent", "readers", 1)
            self.change(name, "agent", "readers_listen", self.reader_address)
        if start:
            await self.start(name)
        return agent

    def set_shards(self, name, shards):
        self.shards = self[name].shards = shards
        self.change(name, "ring", "shards", shards)

    def launch(self, name):
        agent = self[name]
        for database in agent.databases:  # or it would start in 1970
            database.parent.mkdir(0o700, parents=True, exist_ok=True)
            ManualClock.open(database.parent, self.clock_ms).save()
        if self.trees.get(name) is None:
            return super().launch(name)
        agent.process = ReleasedProcess(self.trees[name], agent)
        return agent.process


class Ring:
    """Sends requests by their operation IDs, and carries out an operator's procedures.

    patience_s: for how long a difference from the model may last.
    """

    def __init__(self, folder, model, released_tree, patience_s):
        self.folder, self.model, self.patience_s = folder, model, patience_s
        tree, shards = released_tree if model.old_regions else None, model.shards[model.home]
        self.agents = Agents(folder, shards, tree, _milliseconds(model.now))
        self.payout_store, self.payout_ledger = {}, {}
        self._last_region, self._is_partitioned = None, False

    async def __aenter__(self):
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(self.agents)
            self._session = await stack.enter_async_context(aiohttp.ClientSession())
            self._stack = stack.pop_all()
        return self

    async def __aexit__(self, *_):
        for region in self.regions:
            self.agents.kill(region)
        await self._stack.aclose()

    @property
    def regions(self):
        return [name for name, agent in self.agents.agents.items() if agent.process]

    def url(self, region):
        return self.agents[region].url

    def peer_url(self, region):
        return self.agents[region].advertise

    def backup_file(self, taken_at):
        return self.folder / f"{taken_at}.backup"

    async def _request(self, url, route, body, arguments):
        """The document of a response; ResponseError if the request or its only row is rejected."""
        method, path = ROUTES[route]
        query = {}
        for name, value in arguments.items():
            if f"{{{name}}}" in path:
                path = path.replace(f"{{{name}}}", quote(value, safe=""))
            elif value is not None:
                query[name] = json.dumps(value) if isinstance(value, bool) else value
        async with self._session.request(method, url + path, json=body, params=query) as response:
            document = await response.json()
        problem = next(iter(document.get("refused") or ()), None) if response.ok else document
        if problem:
            raise ResponseError(problem["code"], f"{method} {path}: {problem['detail']}")
        return document

    async def read(self, route, region, body=None, **arguments):
        """One region is read through its reader, which starts a little later than its agent."""
        if region != READER_REGION:
            return await self._request(self.url(region), route, body, arguments)
        try:
            return await self._request(
                f"http://{self.agents.reader_address}", route, body, arguments
            )
        except aiohttp.ClientConnectionError as error:
            raise ResponseError("unreachable", f"the reader: {error}") from None

    async def write(self, route, region, body=None, **arguments):
        """Send a write, once its region has the earlier ones. `busy` is retried, as by a client."""
        await self._turn_to(region)
        deadline_s = time.monotonic() + self.patience_s
        while True:
            try:
                return await self._request(self.url(region), route, body, arguments)
            except ResponseError as error:
                if error.code != "busy" or time.monotonic() > deadline_s:
                    raise
            await asyncio.sleep(0.1)

    async def _turn_to(self, region):
        if region != self._last_region:
            await self.converge()
        self._last_region = region

    async def command(self, region, *arguments):
        """Run a command against a region's API, and return its JSON output."""
        await self._turn_to(region)
        return await _run_command(*arguments, "--url", self.url(region))

    async def operate(self, region, *arguments):
        """Run a command on a region's files, with the code that the region runs."""
        arguments = *arguments, "--config", self.agents[region].config
        if (tree := self.agents.trees.get(region)) is None:
            await _run_command(*arguments)
            return
        await _run_python(tree, "-m", "cluster.cli", *arguments)

    async def back_up(self, region, now):
        """Date the backup by the manual clock. `tallyring backup` would use the system's."""
        await self.converge()
        for config, file in files_of(load(self.agents[region].config), self.backup_file(now)):
            arguments = config.agent.data_dir / DATABASE, file, _milliseconds(now)
            if tree := self.agents.trees[region]:
                await _run_python(tree, "-c", WRITE_BACKUP, *map(str, arguments))
            else:
                await asyncio.to_thread(write_backup, *arguments)

    async def set_clock(self, now):
        self.agents.clock_ms = _milliseconds(now)
        body = {"now": timestamp(now)}
        requests = (self._request(self.url(each), "set_clock", body, {}) for each in self.regions)
        await asyncio.gather(*requests)

    expect = staticmethod(expect)

    @contextmanager
    def expecting(self, *codes):
        """Require that the block is rejected with one of these codes, or succeeds without any."""
        try:
            yield
        except ResponseError as error:
            if error.code not in codes:
                raise MismatchError("the response", error.detail, codes or "success") from None
        else:
            expect("the response", "success", codes or "success")

    async def wait_until(self, checks):
        """Repeat the checks that fail until all have passed."""
        deadline_s, pause_s = time.monotonic() + self.patience_s, POLL_S
        while True:
            outcomes = await asyncio.gather(*(check() for check in checks), return_exceptions=True)
            errors = [each for each in outcomes if each is not None]
            if not errors:
                return
            for error in errors:
                if not isinstance(error, MismatchError):
                    raise error
            if time.monotonic() > deadline_s:
                raise errors[0]
            checks = [check for check, outcome in zip(checks, outcomes, strict=True) if outcome]
            await asyncio.sleep(pause_s)
            pause_s = min(1.5 * pause_s, POLL_MAX_S)

    async def converge(self):
        """Wait until the regions that replicate shard by shard have each other's writes."""
        is_apart = self._is_partitioned or len({self.agents[r].shards for r in self.regions}) > 1
        sides = [[each] for each in self.regions] if is_apart else [self.regions]

        async def check():
            for side in sides:
                expect("pending work", await pending_work(self.agents, self._session, *side), [])

        await self.wait_until([check])

    async def compare(self, boards=None):
        """Wait until everything that the regions serve of these boards, or of all, is right."""
        await self.converge()
        for checks in checks_of(self, self.model, boards or self.model.boards):
            await self.wait_until(checks)

    async def disconnect(self):
        await self.converge()
        self.agents.cut_off(REGIONS[0])
        self._is_partitioned = True

    async def reconnect(self):
        self.agents.heal()
        self._is_partitioned = False

    async def kill(self, region):
        self.agents.kill(region)
        self.agents[region].end_valkey()

    async def stop(self, region):
        expect("the exit code", await self.agents.stop(region), 0)

    async def start(self, region):
        await self.agents.start(region)

    async def split(self, region, shards):
        await self.converge()
        await self.stop(region)
        await self.operate(region, "ring", "split", "--to", shards)
        self.agents.set_shards(region, shards)
        await self.start(region)

    async def upgrade(self, region):
        await self.stop(region)
        self.agents.trees[region] = None
        await self.start(region)

    async def add_region(self, region):
        await self.agents.add(region)

    async def recover_data(self, lost_region, region):
        for database in self.agents[lost_region].databases:
            await self.command(region, "import", "--quarantine", database)

    async def wait_for_exit(self, region):
        agent = self.agents[region]
        expect("the exit code", await asyncio.to_thread(agent.process.wait, EXIT_S), 0)
        agent.process = None


def _milliseconds(now):
    return round(moment(now).timestamp() * 1_000)


async def _run_command(*arguments):
    line = [*map(str, arguments), "--json"]
    result = await asyncio.to_thread(CliRunner().invoke, main, line, catch_exceptions=False)
    if result.exit_code:
        raise MismatchError(f"the command {' '.join(line[:3])}", result.output, "success")
    return json.loads(result.stdout.splitlines()[-1])
