"""Builds the merged writes that receivers send to a shard."""

from __future__ import annotations

import time
from random import Random
from typing import NamedTuple

import msgspec

from agent.entry import Entry
from agent.gossip.ring_secret import shard_token
from agent.region.counting import SHARD_COUNT, ShardEntries
from agent.region.shard_wire import PATH, SHARD
from bench import requests
from bench.workload import BOARD
from cluster.local_ring.agent import LocalAgent
from cluster.local_ring.ring import LocalRing

COUNT_PATH = PATH + SHARD_COUNT.name
_results = msgspec.msgpack.Decoder(list[tuple[bool, msgspec.Raw]])


class ShardCalls(NamedTuple):
    """The calls that one shard gets per second, and the results in all of them; at least one each.

    token: as from `token_of`.
    """

    token: str
    per_s: float
    results_per_s: float

    def request(self, random: Random, players: range, marker: bytes = b"") -> bytes:
        """Build a call for random players; `marker` replaces the first of them."""
        size = int(self.results_per_s / self.per_s + random.random())
        members = [*map(requests.member, random.choices(players, k=size))]
        members[0] = marker.decode() or members[0]
        at_ms = time.time_ns() // 1_000_000
        entries = [
            Entry(member, random.randrange(1, 100), at=at_ms, key=f"{random.getrandbits(64):016x}")
            for member in members
        ]
        groups = [(BOARD, entries, [*range(size)])]
        call = ShardEntries(groups, "application/json", False, False, requests=size)
        headers = f"Authorization: {SHARD} {self.token}\r\n"
        return requests.http("POST", COUNT_PATH, msgspec.msgpack.encode([call]), headers)


def token_of(ring: LocalRing, agent: LocalAgent) -> str:
    """Return the token with which an agent's receivers call its shards."""
    secret = (ring.folder / "ring.secret").read_bytes()
    return shard_token(secret, agent.name, agent.settings["ring"]["name"])


def is_counted(body: bytes) -> bool:
    """Return whether a shard's response reports success."""
    return all(succeeded for succeeded, _ in _results.decode(body))
