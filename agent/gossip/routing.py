"""The two routes to a peer's shard: its own port, or forwarding by its machine's base port."""

from __future__ import annotations

from contextlib import suppress

from agent.errors import ExchangeRefused
from agent.gossip.peer_call import PATH
from agent.shards import url_of


def routes_to(url: str, shard: int) -> list[str]:
    """The URLs that accept messages for the shard at `url`, the direct one first."""
    if shard:
        with suppress(ValueError, KeyError):  # an invalid URL fails when it is called
            return [url + PATH, f"{url_of(url, -shard)}{PATH}/{shard}"]
    return [url + PATH]


def is_final(error: ExchangeRefused) -> bool:
    """Whether the intended shard rejected the call, so that another route would not help."""
    return error.proven and error.reason not in ("other_ring", "replay")


def combined(direct: ExchangeRefused, forwarded: ExchangeRefused | None = None) -> ExchangeRefused:
    """The error to report after every route has failed."""
    if forwarded is None or direct.proven or direct.detail == forwarded.detail:
        return direct
    if forwarded.reason in ("unauthorized", "other_ring"):
        return forwarded
    detail = f"{direct.detail}; through the base port: {forwarded.detail}"
    return ExchangeRefused(direct.reason, detail)
