"""Builds the benchmark's requests as bytes."""

from __future__ import annotations

import time
from array import array
from collections.abc import Iterator
from random import Random
from typing import NamedTuple

MEMBER = "m%08d"
_RESULT = b'{"member":"m%08d","add":%d,"key":"%016x","at":%d}'
_SPREAD = 7_368_787  # a prime: has no factor in common with any round number


def http(method: str, path: str, body: bytes = b"", headers: str = "") -> bytes:
    """Return an HTTP request; `body` is labeled as JSON, and each header ends with CRLF."""
    head = f"{method} {path} HTTP/1.1\r\nHost: 127.0.0.1\r\n{headers}"
    if body:
        head += f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n"
    return head.encode() + b"\r\n" + body


def resp(*parts: bytes) -> bytes:
    """Return a Redis command."""
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%b\r\n" % (len(p), p) for p in parts)


def now_ms() -> int:
    """Return the Unix time."""
    return time.time_ns() // 1_000_000


class Results(NamedTuple):
    """Keyed match results of random members, `size` per request; each seed has its own keys."""

    board: str
    size: int
    population: int
    seed: int

    def requests(self) -> Iterator[bytes]:
        """Return endless requests, each built when it is sent so that its `at` is current."""
        random = Random(self.seed)

        def request() -> bytes:
            keys, at_ms = array("Q", random.randbytes(8 * self.size)), now_ms()
            entries = [_RESULT % (k % self.population, k % 97, k, at_ms) for k in keys]
            body = entries[0] if self.size == 1 else b'{"entries":[%b]}' % b",".join(entries)
            return http("POST", f"/v1/boards/{self.board}/entries", body)

        return iter(request, None)


def placed_at(place: int, population: int) -> int:
    """The number of the member at a place, from 0: those of all places are spread evenly."""
    return place * _SPREAD % population


def place_of(number: int, population: int) -> int:
    """The place of a member, by its number: the reverse of `placed_at`."""
    return number * pow(_SPREAD, -1, population) % population


def member(number: int) -> str:
    """The name of a member of the large board."""
    return MEMBER % number
