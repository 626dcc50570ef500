"""Track which configured seeds have responded, and which are this agent itself."""

from __future__ import annotations

import asyncio
import socket
from urllib.parse import urlsplit

from agent.config import Config
from agent.replica.membership import Ring


class Seeds:
    """The URLs in `ring.seeds`, as seen since this process started.

    urls: the seeds that may lead to another agent.
    reached: the seeds at which an agent of the ring has responded.
    own_urls: the URLs at which this agent has reached itself, possibly through a load balancer.
    regions: the region of each seed that another shard has identified.
    agents_of_shards: for each other shard, the region of its active agents, by their URL here.
    """

    def __init__(self, config: Config) -> None:
        self._config = config
        self.own_urls = {config.advertise}
        self.urls = {seed.rstrip("/") for seed in config.ring.seeds} - self.own_urls
        self.reached: set[str] = set()
        self.regions: dict[str, str] = {}
        self.agents_of_shards: dict[int, dict[str, str]] = {}

    @property
    def unreached(self) -> set[str]:
        """The seeds that have not responded."""
        return self.urls - self.reached - self.own_urls

    def awaited(self, ring: Ring) -> list[str]:
        """Return the seeds that may be agents missing from `ring`; certification waits for them.

        A known agent's URL is not among them: certification already requires that agent, unless an
        operator has excluded or removed it. A region that only other shards know counts too.
        """
        peer_urls = {agent.url for agent in ring.agents.values() if agent.name != self._config.name}
        known = {self._config.agent.region, *(agent.region for agent in ring.agents.values())}
        unmet = {
            url
            for agents in self.agents_of_shards.values()
            for url, region in agents.items()
            if region not in known
        }
        if not peer_urls:
            return sorted(self.urls | unmet)
        # A machine that runs only other shards never responds on this shard's port. Its region
        # then runs this shard on another machine.
        seeds = {url for url in self.unreached - peer_urls if self.regions.get(url) not in known}
        return sorted(seeds | unmet)

    async def reached_self(self, url: str) -> None:
        """Record that `url` led to this agent, and drop the seed if it cannot lead elsewhere."""
        self.own_urls.add(url)
        if url in self.urls and await asyncio.to_thread(_is_local, url, self._config.listen[1]):
            self.urls.discard(url)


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
