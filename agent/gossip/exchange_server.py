"""Exchange server: authenticates peers' calls and responds to them."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from functools import partial
from http import HTTPStatus

import structlog

from agent.errors import DamagedCell, ExchangeRefused, Refused, TallyringError
from agent.gossip import frame, proof, schedule, wire
from agent.gossip.frame import Call, Kind
from agent.gossip.peer_call import CONTENT_TYPE
from agent.gossip.peers import Peers
from agent.gossip.unpacking import unpacked
from agent.gossip.zone_check import differing_zones
from agent.replica import exchange
from agent.replica.admission import Callers, confirmation, is_copy
from agent.replica.exchange import NO_BOOT, ChunkLimits
from agent.replica.received import Merge
from agent.replica.ring_changes import Fence
from agent.shards import ShardId, ring_name
from agent.store.paced_merge import commit_merge

logger = structlog.get_logger()

STATUS_OF = {
    "truncated": HTTPStatus.BAD_REQUEST,
    "malformed": HTTPStatus.BAD_REQUEST,
    "wire_version": HTTPStatus.BAD_REQUEST,
    "too_large": HTTPStatus.REQUEST_ENTITY_TOO_LARGE,
    "unauthorized": HTTPStatus.UNAUTHORIZED,
    "replay": HTTPStatus.UNAUTHORIZED,
    "other_ring": HTTPStatus.FORBIDDEN,
    "removed": HTTPStatus.FORBIDDEN,
    "self": HTTPStatus.CONFLICT,
    "stale_boot": HTTPStatus.CONFLICT,
    "fork": HTTPStatus.CONFLICT,
}
Handler = Callable[[Call], Awaitable[bytes]]


class ExchangeServer:
    """Handles calls from peers.

    Args:
        peers: the shared peer state.
        limits: the size limits of a chunk.
        handlers: the handlers for the other kinds of calls.
    """

    def __init__(
        self, peers: Peers, limits: ChunkLimits, handlers: Mapping[Kind, Handler] | None = None
    ) -> None:
        self._peers = peers
        self._limits = limits
        self._callers = Callers(peers.config.advertise)
        # Shards of one agent share its name, and would look like copies of it to `_callers`.
        self._bridge_callers = Callers(peers.config.advertise)
        self._handlers: dict[Kind, Handler] = {
            Kind.EXCHANGE: self._exchange,
            Kind.CONFIRM: self._confirm,
            **(handlers or {}),
        }

    async def answer(self, message: bytes) -> tuple[int, str, bytes]:
        """Handle one call and return (HTTP status, content type, body).

        Never raises for invalid messages. Every response to an authenticated caller is
        authenticated too, including a rejection.
        """
        try:
            parts = frame.unframe(message)
            context = proof.request_context(self._peers.state.boot.nonce)
            secret = proof.check(self._peers.secrets.current(), context, parts)
        except ExchangeRefused as error:
            self._peers.refused[error.reason] += 1
            return self._problem(STATUS_OF[error.reason], error.reason, error.detail)
        status, flags = HTTPStatus.OK, 0
        try:
            call = await unpacked(frame.unpack_call, parts, len(parts.payload))
            self._admit(call)
            payload = await self._handlers[call.kind](call)
        except ExchangeRefused as error:
            self._peers.refused[error.reason] += 1
            status, flags = STATUS_OF[error.reason], frame.FLAG_REFUSED
            payload = frame.pack_refusal(error)
        except (Refused, TallyringError) as error:  # the writer is busy or the agent is stopping
            if isinstance(error, DamagedCell):
                self._peers.found_damage(error.key)
            status, flags = HTTPStatus.SERVICE_UNAVAILABLE, frame.FLAG_REFUSED
            payload = frame.pack_refusal(ExchangeRefused("busy", str(error)))
        sealed = proof.seal(secret, proof.reply_context(parts.proof), payload, flags)
        return int(status), CONTENT_TYPE, sealed

    def _problem(self, status: int, code: str, detail: str) -> tuple[int, str, bytes]:
        """Build the rejection for an unauthenticated caller."""
        problem = {
            "type": f"urn:tallyring:problem:{code}",
            "title": HTTPStatus(status).phrase,
            "status": int(status),
            "code": code,
            "detail": detail,
            "definite": True,
            "hint": "this endpoint is for peers only; GET /openapi.json lists the public API",
        }
        if status == HTTPStatus.UNAUTHORIZED:
            problem["challenge"] = f"{self._peers.state.boot.nonce:x}"
        return int(status), "application/problem+json", json.dumps(problem).encode()

    def _admit(self, call: Call) -> None:
        """Reject an authenticated call from another ring or a superseded process, or a replay."""
        sender, state, config = call.sender, self._peers.state, self._peers.config
        now_s = asyncio.get_running_loop().time()
        is_same_ring = ring_name(call.ring) == ring_name(config.ring.name)
        # A list of final standings is the same at every shard count.
        fetches_across = call.kind == Kind.FINAL and call.ring != config.ring.name
        if is_same_ring and (call.kind == Kind.BRIDGE or fetches_across):
            self._bridge_callers.admit(state, sender, call.number, now_s)
            return
        if call.ring != config.ring.name:
            detail = (
                f"this agent belongs to ring {config.ring.name!r}, but the caller belongs to"
                f" {call.ring!r}"
            )
            if is_same_ring and (shards := ShardId.of(call.ring).count) != config.ring.shards:
                detail += (
                    f"; ring.shards is {config.ring.shards} here and {shards} there. An agent must"
                    " join with the ring's count, and all regions must finish a split"
                )
            raise ExchangeRefused("other_ring", detail)
        # A copy that only requests confirmation has not started yet, and will be rejected.
        if call.kind == Kind.EXCHANGE and is_copy(state, sender):
            self._peers.met_copy(sender.inc, "")
        confirms = call.kind == Kind.CONFIRM
        self._callers.admit(state, sender, call.number, now_s, confirms=confirms)
        if self._callers.alternates(sender):
            self._peers.incidents.note(
                "twin",
                f"two running processes use the agent name {sender.agent!r}; stop one of them, and"
                " restart the remaining one if it rejects writes",
                subject=sender.agent,
            )

    async def _exchange(self, call: Call) -> bytes:
        peers = self._peers
        request = await unpacked(wire.read_request, call, call.size)
        name = request.sender.agent
        peers.joining.pop(name, None)  # it has finished downloading its snapshot
        view = peers.heard_request(request)
        if (report := wire.read_zones(call)) is not None:
            zones = await asyncio.to_thread(differing_zones, report)
            peers.differing_zones[name] = request.sender.boot, zones
        await peers.check_reader(name, request.cursor)
        push = exchange.push_to_join(request, peers.me())
        if push is not None:
            vv = exchange.vector_of(request, view)
            link, now_s = peers.link_of(name), asyncio.get_running_loop().time()
            can_wait = not push.head and link is not None and link.receiving.can_wait(now_s)
            merge = Merge(name, push, vv, peers.now_ms(), request.sender)
            await commit_merge(peers.queue, merge, can_wait=can_wait)
        if wire.read_wants_turn(call):
            await peers.take_turn()
        me, machine_ms = peers.me(), peers.clock.machine_ms()
        times, behind = peers.times(), peers.behind()
        dropping = peers.dropping()

        def build(
            snapshot: exchange.LogSnapshot, request: exchange.Request = request
        ) -> tuple[exchange.Reply, bytes]:
            reply = exchange.build_reply(
                snapshot, me, request, view, times, machine_ms, self._limits, behind
            )
            reply = replace(reply, root=0) if dropping else reply
            return reply, wire.pack_reply(reply)

        try:
            reply, payload = await peers.async_store.read_log(build)
        except DamagedCell as error:
            if push is not None:
                raise
            # A caller pushes only after a reply. Its rows may include the address for the repair.
            peers.found_damage(error.key)
            probe = replace(request, digest=b"", vv=None)
            reply, payload = await peers.async_store.read(partial(build, request=probe))
        peers.answered(request, reply)
        link = peers.link_of(name)
        if link is not None:
            now_s = asyncio.get_running_loop().time()
            link.reachable.set()
            poke_s = peers.config.gossip.poke_s
            link.batches_until = now_s + schedule.batching_s(request, reply, poke_s, me.agent)
            link.rescheduled.set()
            if not exchange.is_probe(request):
                link.succeeded(now_s, peers.now_ms())
            if reply.chunks:
                link.pulled(request, reply, now_s)
            if push is not None and not push.head:
                link.due.set()  # pulling a backlog is faster, and stops the pushes
        sent, received = sum(len(each.rows) for each in reply.chunks), len(exchange.rows_in(push))
        logger.debug("exchange_answered", peer=name, rows_sent=sent, rows_received=received)
        return payload

    async def _confirm(self, call: Call) -> bytes:
        """Return what is known about the caller, after fencing off its older processes."""
        peers, sender = self._peers, call.sender
        previous_fence = peers.state.fences.get(sender.inc, NO_BOOT)
        await peers.queue.submit(Fence(sender.inc, sender.boot))
        now_s, machine_ms = asyncio.get_running_loop().time(), peers.clock.machine_ms()
        copy_runs = bool(self._callers.copies_heard(sender, now_s))
        confirmed = confirmation(
            peers.state, sender, previous_fence, copy_runs=copy_runs, now_ms=machine_ms
        )
        return wire.pack_confirmation(peers.me(), confirmed)
