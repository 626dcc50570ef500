"""Builds each benchmark request twice: HTTP for an agent, RESP for Valkey."""

from __future__ import annotations

import time
from array import array
from collections.abc import Callable, Iterator, Sequence
from random import Random
from typing import Any, NamedTuple

import msgspec

from agent.shards import shard_of

HOT_MEMBERS = 10
_RESULT = b'{"member":"m%08d","add":%d,"key":"%016x","at":%d}'
_SPREAD = 7_368_787  # a prime: has no factor in common with any round number


def _http(method: str, path: str, body: Any = None) -> bytes:
    content = b"" if body is None else msgspec.json.encode(body)
    head = f"{method} {path} HTTP/1.1\r\nHost: 127.0.0.1\r\n"
    if content:
        head += f"Content-Type: application/json\r\nContent-Length: {len(content)}\r\n"
    return head.encode() + b"\r\n" + content


def _resp(*parts: str) -> bytes:
    encoded = [part.encode() for part in parts]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%b\r\n" % (len(p), p) for p in encoded)


def _batch(board: str, members: list[str]) -> bytes:
    entries = [{"member": member, "add": 1} for member in members]
    return _http("POST", f"/v1/boards/{board}/entries", {"entries": entries})


def _pipeline(board: str, members: list[str]) -> bytes:
    return b"".join(_resp("ZINCRBY", board, "1", member) for member in members)


def single(board: str, resp: bool) -> list[bytes]:
    """One increment of one hot member."""
    if resp:
        return [_resp("ZINCRBY", board, "1", "hot")]
    return [_http("POST", f"/v1/boards/{board}/entries", {"member": "hot", "add": 1})]


def counter(name: str) -> list[bytes]:
    """One increment of one counter, by its short form."""
    return [_http("POST", f"/v1/counters/{name}", {"by": 1})]


def hot_batch(board: str, resp: bool, size: int) -> list[bytes]:
    """A batch over HOT_MEMBERS members."""
    members = [f"hot{i % HOT_MEMBERS}" for i in range(size)]
    return [(_pipeline if resp else _batch)(board, members)]


def new_batches(board: str, resp: bool, size: int, first: int, batches: int) -> list[bytes]:
    """Batches of new members, numbered from `first` on."""
    make = _pipeline if resp else _batch
    return [
        make(board, [f"n{first + b * size + i:010}" for i in range(size)]) for b in range(batches)
    ]


def key(random: Random) -> str:
    """A random idempotency key of 16 characters, as clients make them."""
    return f"{random.getrandbits(64):016x}"


def keyed_batches(
    board: str, keyed: bool, size: int, members: int | None, batches: int, seed: int
) -> list[bytes]:
    """Requests of `size` entries with keys, for some hot members or (None) new ones.

    With `keyed` each entry has a key of its own and the time of now; else they are the same ones
    without. Another `seed` gives other keys and other new members.
    """
    random, now_ms = Random(seed), time.time_ns() // 1_000_000
    made = []
    for batch in range(batches):
        entries: list[dict[str, Any]] = []
        for i in range(size):
            number = batch * size + i
            name = f"k{seed:04}{number:08}" if members is None else f"hot{number % members}"
            entries.append({"member": name, "add": 1})
            if keyed:
                entries[-1] |= {"key": key(random), "at": now_ms}
        body = entries[0] if size == 1 else {"entries": entries}
        made.append(_http("POST", f"/v1/boards/{board}/entries", body))
    return made


def _real_time_ms() -> int:
    return time.time_ns() // 1_000_000


class Results(NamedTuple):
    """Keyed match results of random members, `size` per request; each seed has its own keys.

    shard: only members of this shard of two.
    clock: returns the results' `at`; it must be picklable.
    retries: another seed. Each request ends with the first result of that seed's request.
    """

    board: str
    size: int
    population: int
    seed: int
    shard: int | None = None
    clock: Callable[[], int] = _real_time_ms
    retries: int | None = None

    def requests(self) -> Iterator[bytes]:
        """Return endless requests, each built when it is sent so that its `at` is current."""
        numbers: Sequence[int] = range(self.population)
        if self.shard is not None:
            numbers = [n for n in numbers if shard_of(member(n).encode(), 2) == self.shard]
        own, other = Random(self.seed), Random(self.retries)

        def request() -> bytes:
            keys, at_ms = array("Q", own.randbytes(8 * self.size)), self.clock()
            if self.retries is not None:
                keys[-1] = array("Q", other.randbytes(8 * self.size))[0]
            entries = [_RESULT % (numbers[k % len(numbers)], k % 97, k, at_ms) for k in keys]
            body = entries[0] if self.size == 1 else b'{"entries":[%b]}' % b",".join(entries)
            return _http("POST", f"/v1/boards/{self.board}/entries", msgspec.Raw(body))

        return iter(request, None)


def random_batches(
    board: str, resp: bool, size: int, population: int, seed: int, batches: int
) -> list[bytes]:
    """Batches of random existing members."""
    make, random = _pipeline if resp else _batch, Random(seed)
    return [
        make(board, [member(random.randrange(population)) for _ in range(size)])
        for _ in range(batches)
    ]


def ranks(board: str, resp: bool, population: int, seed: int, count: int) -> list[bytes]:
    """The rank of one random member."""
    random = Random(seed)
    names = [member(random.randrange(population)) for _ in range(count)]
    if resp:
        return [_resp("ZREVRANK", board, name) for name in names]
    return [_http("GET", f"/v1/boards/{board}/entries/{name}") for name in names]


def ranks_at(
    board: str, population: int, places: tuple[int, int], query: str, count: int
) -> list[bytes]:
    """The ranks of random members who have these places, from the first up to before the second."""
    random = Random(1)
    names = [member(placed_at(random.randrange(*places), population)) for _ in range(count)]
    return [_http("GET", f"/v1/boards/{board}/entries/{name}{query}") for name in names]


def placed_at(place: int, population: int) -> int:
    """The number of the member at a place, from 0: those of all places are spread evenly."""
    return place * _SPREAD % population


def place_of(number: int, population: int) -> int:
    """The place of a member, by its number: the reverse of `placed_at`."""
    return number * pow(_SPREAD, -1, population) % population


def ranks_together(board: str, population: int, seed: int, size: int, count: int) -> list[bytes]:
    """The ranks of `size` random members in one request."""
    random = Random(seed)
    return [
        _http(
            "POST",
            "/v1/ranks",
            {
                "reads": [
                    {"board": board, "member": member(random.randrange(population))}
                    for _ in range(size)
                ]
            },
        )
        for _ in range(count)
    ]


def top(board: str) -> list[bytes]:
    """The first page of a board."""
    return [_http("GET", f"/v1/boards/{board}/entries")]


def bare() -> list[bytes]:
    """A request to the empty handler."""
    return [_http("GET", "/")]


def member(number: int) -> str:
    """The name of a member of the large board."""
    return f"m{number:08}"


def fill(board: str, resp: bool, first: int, size: int) -> list[bytes]:
    """One request that adds `size` members to the large board."""
    return [(_pipeline if resp else _batch)(board, [member(first + i) for i in range(size)])]
