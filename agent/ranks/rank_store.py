"""Rank store: opens the clients of the region's Redis or embedded server."""

from __future__ import annotations

from agent.config import EMBEDDED, Config
from agent.ranks.client import READ_CONNECTIONS_MAX, WRITE_CONNECTIONS_MAX, RankClient
from agent.ranks.embedded import EmbeddedValkey, as_agent
from agent.ranks.url_options import check_url


class RankStore:
    """The clients of a Redis or Valkey, and the server itself where it is embedded.

    writes: for the projector alone. reads: for everything else, so that reads never delay writes.
    replica: for reads of ranks that may be a moment older, if one is configured.
    is_embedded: the server is the embedded one, which this process or another one runs.
    """

    def __init__(
        self,
        url: str,
        timeout_s: float,
        embedded: EmbeddedValkey | None,
        shard: int = 0,
        *,
        replica: bool = False,
        is_embedded: bool = False,
    ) -> None:
        self.url = url
        self.embedded = embedded
        self.is_embedded = is_embedded or embedded is not None
        self.writes = RankClient(url, timeout_s, WRITE_CONNECTIONS_MAX, shard=shard)
        renewal, finder = self.writes.renewal, self.writes.finder
        self.reads = RankClient(
            url, timeout_s, READ_CONNECTIONS_MAX, renewal, shard=shard, finder=finder
        )
        self.reads.keys = self.writes.keys  # so that audits use the keys that the projector chose
        self.replica = (
            RankClient(url, timeout_s, READ_CONNECTIONS_MAX, shard=shard, replica=True)
            if replica
            else None
        )

    @classmethod
    async def open(cls, config: Config, *, is_embedded: bool = False) -> RankStore:
        """Start the embedded server if it is configured; ConfigError if the URL can't be used."""
        embedded = None
        url = config.redis.url
        if url == EMBEDDED:
            embedded = EmbeddedValkey.of(config)
            await embedded.start()
            url = as_agent(embedded.url)
        check_url(url)
        replica = config.redis.read == "replica"
        timeout_s, shard = config.redis.timeout_s, config.served[0]
        return cls(url, timeout_s, embedded, shard, replica=replica, is_embedded=is_embedded)

    async def run(self) -> None:
        """Restart the embedded server when it dies, until `close`; returns at once without one."""
        if self.embedded is not None:
            await self.embedded.run()

    async def close(self) -> None:
        """Close the clients and stop the embedded server."""
        await self.writes.close()
        await self.reads.close()
        if self.replica is not None:
            await self.replica.close()
        if self.embedded is not None:
            await self.embedded.stop()
