"""Decides when an agent that could not store its peers' writes has caught up with them.

Invariant: after a start, a pause or a period in which its disk rejected writes, an agent marks
its ranks as stale until it has read each peer's log, or until further waiting would not help.

A busy peer's log grows while it is read, so it is read in *passes*. A pass ends at the row that was
the newest when it began. For example, `us` has 100,000 unread rows, and writes 8,000 more during
that first pass. The second pass is shorter, so the agent is catching up, and keeps waiting. If `us`
writes another 8,000 during the second pass, the backlog no longer shrinks, and the wait ends.

A network partition starts no wait. When it heals, every region would otherwise have stale ranks at
the same time, and clients would have none to prefer.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from math import inf
from typing import NamedTuple

from agent.gossip.peer_connection import PeerConnection
from agent.replica.catch_up import SHORTER
from agent.replica.exchange import Chunk


class _Pass(NamedTuple):
    """A pass through a peer's log: its last position, its length, and the position reached."""

    end_lsn: int
    length: float
    read_lsn: int


class Backlogs:
    """The state of one wait, which always ends.

    A peer is no longer awaited once its log is read or its backlog has stopped shrinking, or if
    calls to it fail before its first reply. The whole wait ends if no awaited log has advanced for
    `patience_s`.
    """

    def __init__(self, patience_s: float) -> None:
        self._patience_s = patience_s
        self.restart()

    def restart(self) -> None:
        """Wait for all peers again."""
        self._began_s = asyncio.get_running_loop().time()
        self._advanced_s: float | None = None  # unset until the first check or progress
        self._passes: dict[str, _Pass] = {}
        self._finished = set[str]()
        self.has_ended = False
        self._ignored_failures = 0

    def restart_after_pause(self) -> None:
        """Wait for all peers again, including those whose call timed out because of the pause."""
        self.restart()
        self._ignored_failures = 1

    def record(self, peer: str, chunk: Chunk, read_lsn: int, requested_s: float) -> None:
        """Record a reply's last chunk, and the position in that log after merging it."""
        if self.has_ended or peer in self._finished or requested_s < self._began_s:
            return
        end_lsn, length, before_lsn = self._passes.get(peer, _Pass(0, inf, read_lsn))
        if read_lsn > before_lsn:
            self._advanced_s = asyncio.get_running_loop().time()
        newest_lsn = max(chunk.to, chunk.newest)
        unread = newest_lsn - read_lsn
        has_pass_ended = read_lsn >= end_lsn
        if unread <= 0 or (has_pass_ended and unread > SHORTER * length):
            self._finished.add(peer)
        elif has_pass_ended:
            end_lsn, length = newest_lsn, unread
        self._passes[peer] = _Pass(end_lsn, length, read_lsn)

    def remain(self, links: Mapping[str, PeerConnection | None]) -> bool:
        """Whether the wait continues, given the connection to each peer, by name."""
        now_s = asyncio.get_running_loop().time()
        self._advanced_s = self._advanced_s or now_s
        is_stalled = now_s - self._advanced_s > self._patience_s
        if is_stalled or not any(self._is_awaited(name, link) for name, link in links.items()):
            self.has_ended = True
        return not self.has_ended

    def _is_awaited(self, peer: str, link: PeerConnection | None) -> bool:
        if peer in self._finished:
            return False
        return peer in self._passes or not self._is_failing(link)

    def _is_failing(self, link: PeerConnection | None) -> bool:
        """Whether calls fail at the peer or in the network; local errors have no code."""
        if link is None or not link.last_error_code:
            return False
        return link.failures_in_a_row > self._ignored_failures
