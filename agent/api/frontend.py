"""The state that the HTTP layer keeps between requests."""

from __future__ import annotations

from agent.api.http.auth import Auth
from agent.api.http.shares import Shares
from agent.api.live_channels import Live
from agent.api.page_cache import TopPages
from agent.api.player_reads import PlayerReads
from agent.limits import BODIES_BYTES_MAX, EXPORTS_MAX, PEER_BODIES_BYTES_MAX
from agent.service.services import RankServices


class Frontend:
    """A process's services with the authentication, caches and quotas of its HTTP API.

    live: the caller runs `live.run()` for as long as it serves requests. It updates `staleness`.
    bodies, peer_bodies: the bytes that unfinished requests hold. exports: those in progress.
    """

    def __init__(self, services: RankServices) -> None:
        config, secrets = services.config, services.secrets.current
        self.services = services
        self.auth = Auth(services.tokens, secrets, config.agent.region, config.ring.name)
        self.top = TopPages(services.overload)
        sets = services.ranks.sets
        self.staleness = services.ranks.staleness
        self.live = Live(services.overload, sets.watermarks, services.shards.count, self.staleness)
        self.player_reads = PlayerReads(config.api.player_reads_per_s)
        self.bodies = Shares("buffered request bytes", BODIES_BYTES_MAX)
        self.peer_bodies = Shares("buffered peer message bytes", PEER_BODIES_BYTES_MAX)
        self.exports = Shares("exports", EXPORTS_MAX)
