"""Fetches rows of finals from peers, and serves them (calls of Kind.FINAL).

    final = [space, hash, number]     reply = [sender, chunk or nil]

The caller has a certificate with the hash and checks all rows against it, so it need not trust the
peer. A missing or damaged chunk is nil: another peer may have it.
"""

from __future__ import annotations

import asyncio

from agent.boards.finals.protocol import HASH_BYTES
from agent.boards.finals.rows import CHUNK_BYTES_MAX
from agent.errors import ExchangeRefused
from agent.gossip.client import Client, call_peer
from agent.gossip.frame import Call, Kind, array, integer, octets, pack, pack_sender
from agent.gossip.peer_connection import SUSPECT_S
from agent.gossip.peers import Peers
from agent.limits import SPACE_BYTES_MAX
from agent.store.lists.list_file import StoredList
from agent.store.lists.old_rows import old_chunk


class ChunkMissing(ValueError):
    """No reachable agent has an intact copy of a chunk."""


class FinalCalls:
    """Makes and answers calls for rows of finals.

    Args:
        peers: what is known of the others.
        client: the sockets.
    """

    def __init__(self, peers: Peers, client: Client) -> None:
        self._peers = peers
        self._client = client
        self._last = ""  # who had the last chunk: it has the next one, too

    def unreachable(self) -> list[str]:
        """The peers with no recent exchange, whose writes do not arrive through others either."""
        peers = self._peers
        stale_ms = peers.now_ms() - SUSPECT_S * 1_000
        return [
            agent.name
            for agent in peers.others()
            if (link := peers.link_of(agent.name)) is not None
            and link.state != "ok"
            and peers.state.times.get(agent.name, 0) < stale_ms
        ]

    def has_heard_all(self) -> bool:
        """Whether every peer responds, so that a chunk that none provides is lost."""
        links = (self._peers.link_of(agent.name) for agent in self._peers.others())
        return all(link and link.log and link.state == "ok" and not link.bridge for link in links)

    async def fetch(self, space: bytes, hash_: bytes, number: int) -> bytes | None:
        """Fetch a chunk of a final from any peer, unchecked; None where none has it now."""
        names = [agent.name for agent in self._peers.others()]
        unreachable = self.unreachable()
        for name in sorted(names, key=lambda name: (name in unreachable, name != self._last)):
            if (chunk := await self.fetch_from(name, space, hash_, number)) is not None:
                self._last = name
                return chunk
        return None

    async def fetch_from(self, name: str, space: bytes, hash_: bytes, number: int) -> bytes | None:
        """Fetch a chunk from one peer; None if it lacks it or does not respond."""
        link = self._peers.link_of(name)
        if link is None or not (link.log or link.bridge):
            return None
        try:
            body = [space, hash_, number]
            (chunk,) = await call_peer(self._peers, self._client, link, Kind.FINAL, body, 1)
            return None if chunk is None else octets(chunk, "chunk", CHUNK_BYTES_MAX)
        except ExchangeRefused:  # its exchanges report the cause
            return None

    async def answer(self, call: Call) -> bytes:
        """Answer a call with a chunk.

        Raises:
            ExchangeRefused: malformed; the field is named.
            StoreError: the file can't be read.
        """
        space, hash_, number = array(call.body, "final", 3)
        where = octets(space, "final.space", SPACE_BYTES_MAX)
        which = octets(hash_, "final.hash", HASH_BYTES)
        at = integer(number, "final.number", 0)
        return pack([pack_sender(self._peers.me()), await self.local(where, which, at)])

    async def local(self, space: bytes, hash_: bytes, number: int) -> bytes | None:
        """A chunk that this agent has, unless it is corrupt."""
        async_store = self._peers.async_store
        lists, chunk = async_store.store.lists, None
        if (members := lists.of(space).get(hash_)) is not None:
            chunk = await asyncio.to_thread(lists.chunk, StoredList(space, hash_, members), number)
        return chunk or await async_store.read(
            lambda snapshot: old_chunk(snapshot.connection, space, hash_, number)
        )

    async def chunk(self, space: bytes, hash_: bytes, number: int) -> bytes:
        """A chunk from this agent, or else from a peer. Raises ChunkMissing if none has it."""
        chunk = await self.local(space, hash_, number) or await self.fetch(space, hash_, number)
        if chunk is None:
            raise ChunkMissing(f"no reachable agent has chunk {number} of the final standings")
        return chunk
