"""Rings of agent processes with certificates, each reachable through a single port."""

import ssl
import time
from collections import Counter
from contextlib import asynccontextmanager
from functools import partial

import aiohttp

from cluster.local_ring.agent import AgentProcess
from cluster.local_ring.ring import LocalRing
from tests.integration.command_rig import Cli
from tests.integration.local_ring_rig import SUM, TRACEBACK
from tests.waiting import eventually

POLL_S = 0.1


def strict_context(ca_file):
    """Verify as Python 3.13 does by default."""
    context = ssl.create_default_context(cafile=ca_file)
    context.verify_flags |= ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


class OnePortRing:
    """`totals` is the oracle: the sum of all increments per member."""

    def __init__(self, ring, certificates, session):
        self.ring = ring
        self.certificates = certificates
        self.ca_file = certificates / "ca.pem"
        self.session = session
        self.totals = Counter()
        self._round = 0

    def url(self, name):
        return self.ring[name].settings["ring"]["advertise"]

    def enable_tls(self, name, **settings):
        files = {"cert_file": f"{name}.pem", "key_file": f"{name}.key", "ca_file": "ca.pem"}
        paths = {setting: str(self.certificates / file) for setting, file in files.items()}
        self.ring[name].settings["tls"] = paths | settings
        self.ring.change(name, "ring", "advertise", self.url(name).replace("http:", "https:"))

    async def start(self, *names):
        for agent in map(self.ring.agents.get, names):
            agent.process = AgentProcess(agent.config, agent.log)
        for name in names:
            await eventually(partial(self.is_ready, name), poll_s=POLL_S)

    async def is_ready(self, name):
        assert self.ring[name].process.returncode is None, self.ring[name].end_of_log
        return (await self.request(name, "GET", "/readyz?shard=all&for=ranks"))[0] == 200

    async def request(self, name, method, path, body=None):
        """The status and the JSON or text of a response; status 0 if there was none."""
        try:
            async with self.session.request(method, self.url(name) + path, json=body) as response:
                is_json = "json" in response.content_type
                return response.status, await (response.json() if is_json else response.text())
        except aiohttp.ClientConnectionError as error:
            return 0, str(error)

    async def define(self, name):
        status, board = await self.request(name, "PUT", "/v1/boards/b", SUM.document())
        assert status == 200, board
        await self.converged()

    async def write(self, name):
        """Increment 100 members, retrying with the same keys until all are accepted."""
        self._round += 1
        amounts = {f"m{n}": (n + 1) * 1_000 + n * self._round % 17 for n in range(100)}
        event = {"key": f"round-{self._round}", "at": time.time_ns() // 1_000_000}
        entries = [{"member": member, "add": add, **event} for member, add in amounts.items()]

        async def accepted():
            status, result = await self.request(
                name, "POST", "/v1/boards/b/entries", {"entries": entries}
            )
            assert status != 400, result
            return status == 200 and not result.get("refused")

        await eventually(accepted, poll_s=POLL_S)
        self.totals.update(amounts)
        return Counter(amounts)

    async def standings(self, name):
        status, page = await self.request(name, "GET", "/v1/boards/b/entries?limit=1000")
        if status != 200:
            return page
        return [(entry["rank"], entry["member"], entry["score"]) for entry in page["entries"]]

    async def converged(self, *names, totals=None):
        expected = ranked(self.totals if totals is None else totals)
        for name in names or self.ring.agents:
            await eventually(partial(self.standings, name), equals=expected, poll_s=POLL_S)


def ranked(totals):
    return [(rank, *entry) for rank, entry in enumerate(totals.most_common(), 1)]


@asynccontextmanager
async def one_port_ring(certificates, names, shards):
    """Stopped agents. Of the advertised ports, only the base port accepts connections."""
    await Cli().says("tls", "init", *names, "--dir", certificates)
    settings = {
        "ring": {"shards": shards, "machines": [], "confirm_s": 0.5},
        "gossip": {"backoff_max_s": 0.5, "interval_s": 0.5},
    }
    connector = aiohttp.TCPConnector(ssl=strict_context(certificates / "ca.pem"))
    async with (
        LocalRing([], links=True, settings=settings) as ring,
        aiohttp.ClientSession(connector=connector) as session,
    ):
        for name in names:
            agent = await ring.add(name, start=False)
            while len(agent.proxies) > 1:
                await agent.proxies.pop().stop()
        yield OnePortRing(ring, certificates, session)
        for agent in ring.agents.values():
            assert TRACEBACK not in agent.log.read_text(), agent.log.read_text()
