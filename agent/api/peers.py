"""Endpoints for peers, and for the other shards of this region.

Peer messages for other shards of this machine are forwarded, so that one open port is enough.
"""

from __future__ import annotations

from http import HTTPStatus

from agent.api.call import Call
from agent.api.http.response import Response
from agent.limits import PEER_BODIES_BYTES_MAX, PEER_MESSAGE_BYTES_MAX
from agent.region import shard_server
from agent.region.shard_client import ShardCall
from agent.service.services import Services

SHARD_PEER = ShardCall("peer", bytes, tuple[int, str, bytes])


@SHARD_PEER
async def _deliver(services: Services, message: bytes) -> tuple[int, str, bytes]:
    return await services.exchange_server.answer(message)


async def peer(call: Call) -> Response:
    """Handle an authenticated peer message (see docs/internals/protocol.md)."""
    message = await call.receive(PEER_MESSAGE_BYTES_MAX, call.frontend.peer_bodies)
    status, media, reply = await call.services.exchange_server.answer(message)
    return _response(status, media, reply)


async def forward_peer(call: Call) -> Response:
    """Forward a peer message to a shard of this machine, which authenticates it (internal)."""
    services = call.services
    shard = services.shards.parse_local(call.parts["shard"])
    message = await call.receive(PEER_MESSAGE_BYTES_MAX, call.frontend.peer_bodies)
    status, media, reply = await SHARD_PEER.ask_local(services, shard, message)
    return _response(status, media, reply)


async def answer_calls(call: Call) -> Response:
    """Handle calls from another shard in this region (internal)."""
    call.frontend.auth.check_shard(call.request)
    body = await call.receive(PEER_BODIES_BYTES_MAX // 2, call.frontend.peer_bodies)
    reply = await shard_server.dispatch(call.services, call.parts["call"], body)
    return Response(reply, "application/octet-stream")


def _response(status: int, media: str, reply: bytes) -> Response:
    response = Response(reply, media, status)
    if status == HTTPStatus.CONFLICT:  # an agent that reached itself needs a new load balancer pick
        response.force_close()
    return response
