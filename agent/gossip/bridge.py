"""Replicates with peers that have another shard count; the rules are in agent/replica/bridge.py.

    request  = [vv, cursor]      without a cursor on the current log, the response has no chunk
    response = [sender, shards, parent, chunk, seq, lag_ms, alarms]

`parent` is a cursor or nil. `seq` is the sender's newest commit, and `lag_ms` how far it is behind
the caller's agent. Each side pulls; nothing is pushed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import NamedTuple

import structlog

from agent.config import SHARDS
from agent.errors import DamagedCell, ExchangeRefused, TallyringError
from agent.gossip import wire
from agent.gossip.bridge_state import Bridge
from agent.gossip.client import Client
from agent.gossip.frame import (
    Call,
    Frame,
    Kind,
    array,
    integer,
    pack,
    pack_call,
    pack_sender,
    read_sender,
    refuse,
    unpack,
)
from agent.gossip.peer_connection import PeerConnection
from agent.gossip.peers import Peers
from agent.gossip.unpacking import unpacked
from agent.replica import bridge
from agent.replica.exchange import Chunk, ChunkLimits, Cursor, LogSnapshot, Sender
from agent.scheduling.failure_log import FailureLog
from agent.shards import ShardId, moved_url
from agent.store.paced_merge import commit_merge

logger = structlog.get_logger()

POLLS_PER_INTERVAL = 2


class Response(NamedTuple):
    """A decoded response."""

    sender: Sender
    shards: int
    parent: Cursor | None
    chunk: Chunk | None
    seq: int
    lag_s: float | None
    alarms: tuple[str, ...]


class Bridges:
    """Reads the logs of related shards at other counts, and serves this shard's log to them.

    Args:
        serves_ranks: whether clients can read this shard's ranks.
    """

    def __init__(
        self, peers: Peers, client: Client, limits: ChunkLimits, serves_ranks: Callable[[], bool]
    ) -> None:
        self._peers, self._client, self._limits = peers, client, limits
        self._serves_ranks = serves_ranks
        self._own = ShardId.of(peers.config.ring.name)
        self._poll_s = peers.config.gossip.interval_s / POLLS_PER_INTERVAL

    async def run(self) -> None:
        """Keep one task for each shard that is to be read, until cancelled."""
        await self._peers.joined.wait()
        async with asyncio.TaskGroup() as tasks:
            running: dict[tuple[str, str, int], asyncio.Task[None]] = {}
            while True:
                wanted = self._sources()
                for source in wanted - running.keys():
                    running[source] = tasks.create_task(self._follow(*source))
                for source in running.keys() - wanted:
                    running.pop(source).cancel()
                await asyncio.sleep(self._poll_s)

    def _sources(self) -> set[tuple[str, str, int]]:
        """(agent, the URL of its link, shard) for each peer that has or may have another count.

        The shard that announced a peer exists at every later count, so it can report the count.
        """
        sources = set()
        for agent in self._peers.others():
            if (link := self._peers.links.get(agent.url)) is None:
                continue
            is_rejected = link.failures_in_a_row and link.last_error_code == "other_ring"
            if link.bridge or is_rejected or agent.shard != self._own.shard:
                shards = {agent.shard, *(link.bridge.sources if link.bridge else ())}
                sources |= {(agent.name, agent.url, shard) for shard in shards}
        return sources

    def _note_count(self, link: PeerConnection, shards: int) -> None:
        if shards != (link.bridge.shards if link.bridge else self._own.count):
            logger.info("peer_shard_count_changed", peer=link.name, shards=shards)
            link.bridge = None if shards == self._own.count else Bridge(self._own, shards)

    async def _follow(self, name: str, url: str, shard: int) -> None:
        """Read one shard's log until cancelled."""
        peers, clock = self._peers, asyncio.get_running_loop().time
        failures = FailureLog("bridge_failed")
        connection = PeerConnection(moved_url(url, shard - self._own.shard), name)
        cursor: Cursor | None = None
        while True:
            try:
                sent_s = clock()
                response = await self._request(connection, shard, cursor)
                link = peers.links.get(url)
                has_more = link is not None and await self._accept(link, shard, response, sent_s)
                cursor = bridge.cursor_on(peers.state, response.sender.log, response.parent)
                failures.succeeded()
            except TallyringError as error:
                has_more = False
                if isinstance(error, DamagedCell):
                    peers.found_damage(error.key)
                if (link := peers.links.get(url)) and link.bridge:
                    failures.failed(error, peer=name, shard=shard)
            if not has_more:
                await asyncio.sleep(self._poll_s)

    async def _request(
        self, connection: PeerConnection, shard: int, cursor: Cursor | None
    ) -> Response:
        peers = self._peers
        body = [wire.pack_pairs(peers.state.vv), cursor]
        call = Call(Kind.BRIDGE, peers.config.ring.name, peers.next_number(), peers.me(), body)
        try:
            frame = await self._client.call(
                connection, peers.secrets.current(), pack_call(call), shard=shard
            )
        except ExchangeRefused as error:
            await peers.take_consequence(error)
            raise
        response = await unpacked(_unpack_response, frame, len(frame.payload))
        if (agent := response.sender.agent) != connection.name:
            refuse("refused", f"{connection.url} is agent {agent!r}, not {connection.name!r}")
        return response

    async def _accept(
        self, link: PeerConnection, shard: int, response: Response, sent_s: float
    ) -> bool:
        """Join a response's rows and record the progress; returns whether more is waiting."""
        peers, chunk = self._peers, response.chunk
        self._note_count(link, response.shards)
        if (known := link.bridge) is None or (source := known.sources.get(shard)) is None:
            return False
        source.responded_s, source.its_lag_s = sent_s, response.lag_s
        source.alarms = response.alarms
        link.alarms = [*{alarm: None for each in known.sources.values() for alarm in each.alarms}]
        if (responded_s := known.responded_s) is not None:
            link.reached(responded_s, peers.now_ms() - round(1_000 * (sent_s - responded_s)))
        if chunk is None:
            return True
        if chunk.to > chunk.start:
            merge = bridge.merge_of(link.name, chunk)
            if not await commit_merge(peers.queue, merge, can_wait=not chunk.head):
                return False
        if chunk.head:
            source.read_s = sent_s
            peers.bridged[response.sender.inc] = response.seq
            peers.wake_waiters()
        return not chunk.head

    async def respond(self, call: Call) -> bytes:
        """Handle a call of Kind.BRIDGE from any shard of the ring."""
        peers, me, reader = self._peers, self._peers.me(), ShardId.of(call.ring)
        packed_vv, packed_cursor = array(call.body, "bridge", 2)
        vv, cursor = wire.read_vv(packed_vv), wire.read_cursor(packed_cursor)

        def read(snapshot: LogSnapshot) -> tuple[list[object] | None, int]:
            if cursor is None or cursor.log != me.log or not is_related:
                return None, 0
            chunk = bridge.chunk_for(snapshot, reader, cursor, vv, self._limits)
            return wire.pack_chunk(chunk), snapshot.vv.get(me.inc, 0)

        is_related = self._own.shard in reader.relatives(self._own.count)
        chunk, seq = await peers.async_store.read_log(read)
        lag_s = None
        if (link := peers.link_of(call.sender.agent)) is not None:
            self._note_count(link, reader.count)
            if link.bridge and self._serves_ranks() and not peers.queue.refusing:
                lag_s = link.bridge.own_lag_s(asyncio.get_running_loop().time())
        lag_ms = None if lag_s is None else round(1_000 * lag_s)
        parent, alarms = bridge.parent_of(peers.state), [*peers.region_alarms()]
        return pack([pack_sender(me), self._own.count, parent, chunk, seq, lag_ms, alarms])


def _unpack_response(frame: Frame) -> Response:
    packed_sender, shards, parent, chunk, seq, lag_ms, alarms = array(unpack(frame), "bridge", 7)
    sender = read_sender(packed_sender)
    if integer(shards, "shards", 1) not in SHARDS:
        refuse("malformed", f"shards: {shards} is not a shard count")
    return Response(
        sender,
        shards,
        wire.read_cursor(parent),
        None if chunk is None else wire.read_chunk(chunk, sender.log),
        integer(seq, "seq", 0),
        None if lag_ms is None else integer(lag_ms, "lag_ms", 0) / 1_000,
        wire.read_alarms(alarms),
    )
