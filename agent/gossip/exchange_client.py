"""Exchange client: sends requests to a peer and merges its replies."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import structlog

from agent.errors import DamagedCell, ExchangeRefused
from agent.gossip import wire
from agent.gossip.client import Client, unpack_reply
from agent.gossip.frame import Call, Kind, pack_call
from agent.gossip.peer_connection import PeerConnection
from agent.gossip.peers import Peers
from agent.gossip.zone_check import PERIOD_MS, ZoneReport, zone_report
from agent.limits import CLOCK_OFF_MS
from agent.replica import exchange
from agent.replica.admission import CopyRuns, Removed, check_process, consequence_of
from agent.replica.exchange import ChunkLimits, PeerView, Reply, Request
from agent.replica.received import Merge
from agent.replica.ring_changes import RetireIncarnation

logger = structlog.get_logger()


class ExchangeClient:
    """Makes exchanges with peers.

    Args:
        peers: what this agent knows of its peers.
        client: sends the calls.
        limits: of a chunk.
    """

    def __init__(self, peers: Peers, client: Client, limits: ChunkLimits) -> None:
        self._peers = peers
        self._client = client
        self._limits = limits

    async def exchange(self, link: PeerConnection) -> bool:
        """Exchange until both are at the other's head, or time is up.

        Returns whether there is more to do.

        Raises:
            ExchangeRefused: the peer could not be reached, or one of the two refused.
            Refused: the writer is busy or the agent is stopping.
        """
        loop = asyncio.get_running_loop()
        ends = loop.time() + self._peers.config.gossip.exchange_budget_s
        while True:
            before = self._progress(link)
            request, reply = await self._round(link)
            pulled = reply.chunk is not None and reply.chunk.head
            pushed = request.push is not None and request.push.head
            if pulled and pushed:
                self._compare(link, request, reply)
                return False
            if loop.time() > ends:
                return True
            if self._progress(link) == before:
                return False  # no progress: the push was ignored, say

    async def _round(self, link: PeerConnection) -> tuple[Request, Reply]:
        """Send one request and merge its reply."""
        peers = self._peers
        began_ms = peers.clock.monotonic_ms()
        request, reply = await self._ask(link)
        took_ms = peers.clock.monotonic_ms() - began_ms
        link.name = link.name or reply.sender.agent
        offset_ms = peers.heard_clock(reply.sender.agent, reply.now_ms, took_ms)
        if abs(offset_ms) > CLOCK_OFF_MS >= abs(link.clock_offset_ms or 0):
            logger.warning("peer_clock_differs", peer=link.name, peer_minus_agent_ms=offset_ms)
        link.clock_offset_ms = offset_ms
        link.exchanges += 1
        view = peers.heard_reply(link, request, reply)
        await peers.check_reader(link.name, reply.cursor)
        if reply.chunk is not None:
            vv = exchange.vector_of(reply, view)
            await peers.queue.submit(Merge(link.name, reply.chunk, vv, peers.now_ms()))
            if reply.chunk.head and vv is not None:
                link.log_read = link.log
        sent, received = len(exchange.rows_in(request.push)), len(exchange.rows_in(reply.chunk))
        logger.debug("exchange_made", peer=link.name, rows_sent=sent, rows_received=received)
        return request, reply

    def _progress(self, link: PeerConnection) -> tuple[int | None, PeerView]:
        """What a round can change: how far the peer's log is read, and what is known of it."""
        reading = self._peers.state.cursors.get(link.log)
        return None if reading is None else reading.lsn, self._peers.view(link.log)

    async def _ask(self, link: PeerConnection) -> tuple[Request, Reply]:
        """Send one request; its reply is of the expected agent."""
        zones = self._unsent_zones(link)
        request, payload = await self._request(link, zones)
        try:
            frame = await self._client.call(link, self._peers.secrets.current(), payload)
        except ExchangeRefused as error:
            await self._take_consequence(error)
            raise
        reply = await unpack_reply(frame)
        self._check_sender(link, reply)
        if zones is not None or link.boot != reply.sender.boot:
            link.boot, link.zones_sent = reply.sender.boot, zones
        return request, reply

    def _unsent_zones(self, link: PeerConnection) -> ZoneReport | None:
        report = zone_report(self._peers.state.catalog, self._peers.now_ms() // PERIOD_MS)
        return None if report == link.zones_sent else report

    def _check_sender(self, link: PeerConnection, reply: Reply) -> None:
        """Refuse the reply of an agent that is not the expected one, or of an older process."""
        sender = reply.sender
        if link.name and sender.agent != link.name:
            # Cursor and view are another agent's: this round is dropped, the next one is right.
            expected, link.name, link.log = link.name, sender.agent, 0
            raise ExchangeRefused("refused", f"{link.url} is agent {link.name!r}, not {expected!r}")
        check_process(self._peers.state, sender)

    async def _take_consequence(self, refusal: ExchangeRefused) -> None:
        peers = self._peers
        match consequence_of(refusal, peers.state):
            case RetireIncarnation() as retirement:
                await peers.queue.submit(retirement)
            case Removed(detail):
                peers.was_removed(detail)
            case CopyRuns(inc, url):
                peers.met_copy(inc, url)

    async def _request(
        self, link: PeerConnection, zones: ZoneReport | None
    ) -> tuple[Request, bytes]:
        peers = self._peers
        me, view, times = peers.me(), peers.view(link.log), peers.state.times_at(peers.now_ms())
        number, ring = peers.next_number(), peers.config.ring.name
        dropping, alarms = peers.dropping(), peers.region_alarms()
        if asyncio.get_running_loop().time() < link.pulls_until:
            view = replace(view, vv=None)  # nothing is pushed without the peer's vector

        def build(snapshot: exchange.LogSnapshot, view: PeerView = view) -> tuple[Request, bytes]:
            request = exchange.build_request(snapshot, me, link.log, view, times, self._limits)
            request = replace(request, root=0 if dropping else request.root, alarms=alarms)
            body = wire.pack_request(request, zones)
            return request, pack_call(Call(Kind.EXCHANGE, ring, number, me, body))

        try:
            return await peers.readers.read(build)
        except DamagedCell as error:  # it is not sent; what the peer has is read all the same
            peers.found_damage(error.key)
            return await peers.readers.read(
                lambda snapshot: build(snapshot, replace(view, vv=None))
            )

    def _compare(self, link: PeerConnection, request: Request, reply: Reply) -> None:
        """Count exchanges after which both claim the same writes and hold other cells."""
        quiet = not exchange.rows_in(request.push) and not exchange.rows_in(reply.chunk)
        if quiet and exchange.diverged(request, reply):
            link.diverged += 1
        elif quiet or request.digest == reply.digest:
            link.diverged = 0
