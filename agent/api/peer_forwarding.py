"""Forwards peer messages to the other shards of this machine, so that one open port is enough."""

from __future__ import annotations

from aiohttp import web

from agent.api.call import Call
from agent.api.http.route import Route
from agent.api.services import Services
from agent.limits import PEER_MESSAGE_BYTES_MAX
from agent.region.shard_client import ShardCall

SHARD_PEER = ShardCall[bytes, tuple[int, str, bytes]]("peer", bytes, tuple[int, str, bytes])


@SHARD_PEER
async def _deliver(services: Services, message: bytes) -> tuple[int, str, bytes]:
    return await services.answer(message)


@Route(
    "POST", "/v1/peer/{shard}", None, codes=("too_large", "busy"), media="application/octet-stream"
)
async def forward_peer(call: Call) -> web.Response:
    """Forward a peer message to a shard of this machine, which authenticates it (internal)."""
    services = call.services
    shard = services.shards.parse_local(call.path("shard"))
    message = await call.receive(PEER_MESSAGE_BYTES_MAX, services.peer_bodies)
    status, media, reply = await SHARD_PEER.ask_local(services, shard, message)
    return web.Response(body=reply, status=status, content_type=media)
