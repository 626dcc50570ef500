"""Finds the agent of a reader that has no `ring.machines`.

The agent's listening address comes first, because `ring.advertise` is meant for peers: it may name
a proxy, which lacks the shards' ports and sends writes back to the reader. But the reader may run
on another machine, where any process can have that port. An address is therefore used only after
shard 0 has accepted the region's credentials there.
"""

from __future__ import annotations

import socket
from contextlib import suppress

from yarl import URL

from agent.config import EVERY_ADDRESS, Config
from agent.errors import Unavailable
from agent.region.reader_policy import READER_POLICY
from agent.region.shard_client import Shards


class AgentSearch:
    """Gives `shards` its machine. Until one is found, all shards are unreachable."""

    def __init__(self, config: Config, shards: Shards) -> None:
        self._shards, self._advertised = shards, config.advertise
        self._local = None if config.ring.machines else _local_url(config)
        if self._local is not None:
            shards.machines, shards.own_host = (), URL(self._local).host

    async def run(self) -> None:
        """Search once; raises Unavailable if the agent responds at neither address."""
        if self._local is not None and not await self._use_local(self._local):
            await self._shards.probe(0, READER_POLICY.name, self._advertised)
            if not await self._use_local(self._local):  # it may have started meanwhile
                self._shards.machines = (self._advertised,)

    async def _use_local(self, url: str) -> bool:
        with suppress(Unavailable):
            await self._shards.probe(0, READER_POLICY.name, url)
            self._shards.machines = (url,)
            return True
        return False


def _local_url(config: Config) -> str | None:
    """The URL of `agent.listen`; None if that is not an address of this machine."""
    host, port = config.listen
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    if host in EVERY_ADDRESS:
        host = "::1" if family == socket.AF_INET6 else "127.0.0.1"
    try:
        with socket.socket(family) as probe:
            probe.bind((host, 0))
    except OSError:
        return None
    return str(URL.build(scheme="https" if config.tls.cert_file else "http", host=host, port=port))
