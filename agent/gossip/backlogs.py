"""Tracks whether this agent has caught up with its peers since it last could not store rows.

That is after a start or a pause, or after its disk rejected writes. A partition starts no wait,
because all regions would then be behind each other at once when it heals.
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
    """One pass through a peer's log: where it ends, its length, and how far it has come."""

    end_lsn: int
    length: float
    read_lsn: int


class Backlogs:
    """Waits for each peer's log to be read to its head.

    The wait always ends. A pass reads what a peer had when it began, and another follows only if it
    is shorter. A peer is not awaited if calls to it fail, or once no awaited log has advanced for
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
        self._has_ended = False
        self._ignored_failures = 0

    def restart_after_pause(self) -> None:
        """Wait for all peers again, including those whose call timed out because of the pause."""
        self.restart()
        self._ignored_failures = 1

    def record(self, peer: str, chunk: Chunk, read_lsn: int, requested_s: float) -> None:
        """Record a reply's last chunk, and the position in that log after merging it."""
        if self._has_ended or peer in self._finished or requested_s < self._began_s:
            return
        end_lsn, length, before_lsn = self._passes.get(peer, _Pass(0, inf, read_lsn))
        if read_lsn > before_lsn:
            self._advanced_s = asyncio.get_running_loop().time()
        newest_lsn = max(chunk.to, chunk.newest)
        left = newest_lsn - read_lsn
        if left <= 0 or (read_lsn >= end_lsn and left > SHORTER * length):
            self._finished.add(peer)
        elif read_lsn >= end_lsn:
            end_lsn, length = newest_lsn, left
        self._passes[peer] = _Pass(end_lsn, length, read_lsn)

    def remain(self, links: Mapping[str, PeerConnection | None]) -> bool:
        """Whether the wait continues, given the connection to each peer, by name."""
        now_s = asyncio.get_running_loop().time()
        self._advanced_s = self._advanced_s or now_s
        self._has_ended |= now_s - self._advanced_s > self._patience_s or all(
            name in self._finished or (name not in self._passes and self._is_failing(link))
            for name, link in links.items()
        )
        return not self._has_ended

    def _is_failing(self, link: PeerConnection | None) -> bool:
        """Whether calls fail at the peer or in the network; local errors have no code."""
        if link is None or not link.last_error_code:
            return False
        return link.failures_in_a_row > self._ignored_failures
