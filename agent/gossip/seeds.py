"""Track which configured seeds may still lead to an unknown agent.

A seed names a machine. One that runs only other shards never responds on this shard's port, so the
region's other shards report what they know of it (agent/region/known_regions.py).
"""

from __future__ import annotations

import asyncio
import socket
from contextlib import suppress
from pathlib import Path
from typing import TypeVar
from urllib.parse import urlsplit

import msgspec

from agent.config import Config
from agent.replica.membership import Ring

REPORTS_FILE, OWNERS_FILE = "seeds.json", "seed-agents.json"

Stored = TypeVar("Stored")


class ShardReport(msgspec.Struct, frozen=True):
    """What another shard knows of the ring's machines, by the URLs that this shard would call.

    runs_shard: whether each machine has announced that it runs this shard.
    regions: the region of each active agent.
    """

    runs_shard: dict[str, bool]
    regions: dict[str, str]


class Seeds:
    """The URLs in `ring.seeds`.

    urls: the seeds that may lead to another machine.
    reached: the agent that has responded at each seed since this process started.
    own_urls: the URLs at which this agent has reached itself, possibly through a load balancer.
    without_shard: the seeds whose machines do not run this shard.
    """

    def __init__(self, config: Config) -> None:
        self._config = config
        self.own_urls = {config.advertise}
        self.urls = {seed.rstrip("/") for seed in config.ring.seeds} - self.own_urls
        self.reached: dict[str, str] = {}
        # Stored, because a restart may coincide with the loss of the only shards that know.
        self._file = config.agent.data_dir / REPORTS_FILE
        self._reports = _read(self._file, dict[int, ShardReport])
        # By seed, the agent that has advertised it. The ring keeps only an agent's newest URL.
        self._owners_file = config.agent.data_dir / OWNERS_FILE
        self._owners = _read(self._owners_file, dict[str, str])
        self.without_shard = self._without_shard()

    def awaited(self, ring: Ring) -> list[str]:
        """Return the seeds that may be agents missing from `ring`.

        Joining, catching up and certification wait for them. A known agent's present or former URL
        is not among them: that agent is awaited by name, unless an operator has excluded or removed
        it. A region that only other shards know counts too.
        """
        peer_urls = {agent.url for agent in ring.agents.values() if agent.name != self._config.name}
        urls = self.urls - self.without_shard
        if peer_urls:
            urls -= {*peer_urls, *self.reached, *self.own_urls, *ring.former_urls()}
            urls -= {url for url, name in self._owners.items() if name in ring.agents}
        return sorted(urls | self._in_unknown_regions(ring))

    async def note_owners(self, ring: Ring) -> None:
        """Remember which seeds are the URLs of known agents, in case those agents move."""
        seeds = {seed.rstrip("/") for seed in self._config.ring.seeds}
        owners = {agent.url: agent.name for agent in ring.agents.values() if agent.url in seeds}
        if not owners.items() <= self._owners.items():
            self._owners |= owners
            await asyncio.to_thread(_write, self._owners_file, msgspec.json.encode(self._owners))

    async def note_report(self, shard: int, report: ShardReport) -> None:
        """Record another shard's report. A seed that it no longer identifies keeps its entry."""
        previous = self._reports.get(shard, ShardReport({}, {}))
        machines = previous.runs_shard | report.runs_shard
        report = ShardReport({u: machines[u] for u in machines.keys() & self.urls}, report.regions)
        if report != previous:
            self._reports[shard] = report
            self.without_shard = self._without_shard()
            await asyncio.to_thread(_write, self._file, msgspec.json.encode(self._reports))

    def _without_shard(self) -> set[str]:
        claims = {claim for report in self._reports.values() for claim in report.runs_shard.items()}
        return {url for url, runs in claims if not runs and (url, True) not in claims}

    def _in_unknown_regions(self, ring: Ring) -> set[str]:
        """The machines of the regions that only other shards know."""
        known = {self._config.agent.region, *(agent.region for agent in ring.agents.values())}
        return {
            url
            for report in self._reports.values()
            for url, region in report.regions.items()
            if region not in known
        }

    async def reached_self(self, url: str) -> None:
        """Record that `url` led to this agent, and drop the seed if it cannot lead elsewhere."""
        self.own_urls.add(url)
        if url in self.urls and await asyncio.to_thread(_is_local, url, self._config.listen[1]):
            self.urls.discard(url)


def _read(file: Path, kind: type[Stored]) -> Stored:
    try:
        return msgspec.json.decode(file.read_bytes(), type=kind)
    except (OSError, msgspec.DecodeError):
        return kind()


def _write(file: Path, content: bytes) -> None:
    temp_file = file.with_suffix(".new")
    with suppress(OSError):  # without the file, a restarted shard waits for those seeds again
        temp_file.write_bytes(content)
        temp_file.replace(file)


def _is_local(url: str, port: int) -> bool:
    """Whether `url` has this port, and a host that resolves only to addresses of this machine."""
    parts = urlsplit(url)
    if parts.port != port:
        return False
    try:
        addresses = socket.getaddrinfo(parts.hostname, 0, type=socket.SOCK_STREAM)
        for family, kind, _, _, address in addresses:
            if address[0] != "::1":  # localhost resolves to it even when IPv6 is disabled
                with socket.socket(family, kind) as probe:
                    probe.bind(address)
    except OSError:
        return False
    return True
