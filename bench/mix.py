"""An open-loop client that sends a game's mix of requests at Poisson arrival times.

Latency counts from the planned arrival, so a stall is charged to every request that it delays.
The client uses `select` instead of an event loop: it costs less CPU time, and its timers are not
rounded to milliseconds, which would add to every latency and hide differences between servers.
"""

from __future__ import annotations

import gc
import re
import socket
import time
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from itertools import accumulate
from math import inf
from pathlib import Path
from random import Random
from select import select
from typing import NamedTuple

from agent.config import SHARDS
from agent.shards import shard_of
from bench import requests
from bench.figures import Aim, Figure
from bench.load import LoadError, http_complete, percentile_ms
from bench.shard_calls import ShardCalls, is_counted
from bench.workload import BOARD

WRITE, TOP, RANK, AGE = "write", "top-100 page", "rank with neighbors", "rank age"
AFTER = "rank after a write"  # waits until the write is ranked, so it has the limit of AGE
NEIGHBORS = "neighbors=2"
RESULTS_PER_WRITE, READS_PER_RESULT = 4, 3.5
PER_RESULT = {WRITE: 1 / RESULTS_PER_WRITE, TOP: READS_PER_RESULT / 2, RANK: READS_PER_RESULT / 2}
P99_LIMITS_MS = {WRITE: 100, TOP: 30, RANK: 30, AGE: 1_000, AFTER: 1_000}
P99_AIMS = {kind: Aim(limit_ms, at_least=False) for kind, limit_ms in P99_LIMITS_MS.items()}
CONNECTIONS = 64  # per port; twice as many for writes alone, which wait longer than reads
MARKER_S = 0.05  # between writes that include a new member, whose rank age is measured
POLL_S = 0.02  # between looks for those members in Valkey; the resolution of rank age
BACKLOG_S_MAX = 2.0  # a request that waits this long for a connection ends the round
DRAIN_S_MAX = 120.0
_ENTRIES = f"/v1/boards/{BOARD}/entries"
_RESULT = b'{"member":"%b","add":%d,"key":"%016x","at":%d}'
_TOP = requests.http("GET", f"{_ENTRIES}?limit=100")
_RANK = requests.http("GET", f"{_ENTRIES}/%b?%b")
_MEMBER = requests.MEMBER.encode()
_LAST_MEMBER = re.compile(rb'.*"member":"([^"]+)"', re.DOTALL)
_POSITION = re.compile(rb'"position":"([^"]+)"')


class Target(NamedTuple):
    """A region's HTTP ports, and the Valkey port and sorted set in which its ranks appear."""

    write_port: int
    read_port: int
    valkey_port: int
    key: str

    def port_of(self, kind: str) -> int:
        """Return the port that serves a kind of request."""
        return self.write_port if kind == WRITE else self.read_port


@dataclass(frozen=True, slots=True)
class Mix:
    """One round. Player n writes and reads in region n modulo the number of targets.

    stop_file: the round ends early when this file exists.
    gives_up: it also ends once it cannot hold, because a request failed or too many were slow.
    has_markers: rank age is measured, if there are writes.
    reads_back: each write is followed by a rank read with `after`, in place of another rank read.
    calls: by target, the merged writes that it gets instead of clients' writes.
    has_single_writes: each result is a write of its own, as a game server sends it.
    """

    targets: tuple[Target, ...]
    players: int
    results_per_s: float
    seconds: float
    stop_file: Path | None = None
    has_reads: bool = True
    gives_up: bool = False
    has_writes: bool = True
    has_markers: bool = True
    reads_back: bool = False
    rank_query: str = NEIGHBORS
    calls: tuple[ShardCalls, ...] = ()
    has_single_writes: bool = False

    @property
    def shares(self) -> dict[str, float]:
        """The requests per result, for the kinds that arrive at random times."""
        kinds = [WRITE] * self.has_writes + [TOP, RANK] * self.has_reads
        shares = {kind: PER_RESULT[kind] for kind in kinds}
        if self.has_single_writes:
            shares[WRITE] = 1
        if self.calls:
            shares[WRITE] = sum(each.per_s for each in self.calls) / self.results_per_s
        if self.reads_back:
            shares[RANK] -= shares[WRITE]
        return shares

    def is_lost(self, slow: Mapping[str, int]) -> bool:
        """Whether requests over their limit, by kind, exceed 1% of those of the whole round."""
        results, shares = self.seconds * self.results_per_s, self.shares
        shares[AFTER] = PER_RESULT[WRITE]
        return any(count > results * shares[kind] / 100 for kind, count in slow.items())


class Sample(NamedTuple):
    """A request's planned arrival (`time.monotonic`) and latency, which is infinite if it failed.

    For AGE: a write's acknowledgement, and the time until a region ranked it.
    """

    at_s: float
    latency_s: float
    is_estimate: bool = False


@dataclass(frozen=True, slots=True)
class Played:
    """The samples of a round by kind, the client's own CPU time, and the first error response."""

    samples: dict[str, list[Sample]]
    began_s: float = 0.0
    client_cpu_s: float = 0.0
    first_error: str = ""

    def between(self, first_s: float, last_s: float = inf) -> Played:
        """Return the samples of an interval."""
        return Played(
            {
                kind: [sample for sample in samples if first_s <= sample.at_s < last_s]
                for kind, samples in self.samples.items()
            }
        )

    def latency_ms(self, kind: str, share: float) -> float:
        """Return a percentile; infinite without samples."""
        ordered = sorted(sample.latency_s for sample in self.samples[kind])
        return percentile_ms(ordered, share) if ordered else inf

    def p99(self, name: str, kind: str, note: str = "") -> Figure:
        """Return the p99 of a kind of request, with its limit as the aim."""
        return Figure(name, "ms", (self.latency_ms(kind, 0.99),), P99_AIMS[kind], note=note)

    @property
    def failures(self) -> int:
        """The number of requests that were rejected or could not be sent."""
        return sum(each.latency_s == inf for samples in self.samples.values() for each in samples)

    @property
    def holds(self) -> bool:
        """Whether no request failed and every p99 is within its limit."""
        return not self.failures and all(
            self.latency_ms(kind, 0.99) <= P99_LIMITS_MS[kind] for kind in self.samples
        )

    def __str__(self) -> str:
        latencies = ", ".join(
            f"{kind} {self.latency_ms(kind, 0.5):.1f}/{self.latency_ms(kind, 0.99):.0f}"
            for kind in self.samples
        )
        verdict = "holds" if self.holds else "misses"
        return f"{verdict}; p50/p99 ms: {latencies}; {self.failures} failed"


def pooled(rounds: Sequence[Played]) -> Played:
    """Return the samples of several rounds as one."""
    kinds = rounds[0].samples if rounds else ()
    return Played({kind: [s for each in rounds for s in each.samples[kind]] for kind in kinds})


def request_of(
    kind: str, random: Random, players: range, marker: bytes = b"", query: str = NEIGHBORS
) -> bytes:
    """Build a request for random players; in a write, `marker` replaces the first of them."""
    if kind == TOP:
        return _TOP
    if kind == RANK:
        return _RANK % (_MEMBER % random.choice(players), query.encode())
    members = [_MEMBER % number for number in random.choices(players, k=RESULTS_PER_WRITE)]
    members[0] = marker or members[0]
    at_ms = time.time_ns() // 1_000_000
    results = (
        _RESULT % (member, random.randrange(1, 100), random.getrandbits(64), at_ms)
        for member in members
    )
    return requests.http("POST", _ENTRIES, b'{"entries":[%b]}' % b",".join(results))


def read_back(write: bytes, response: bytes, query: str) -> bytes:
    """Build the rank read of a write's last member. The baseline has no position to wait for."""
    member, position = _LAST_MEMBER.match(write), _POSITION.search(response)
    assert member is not None
    return _RANK % (member[1], query.encode() + (b"&after=" + position[1] if position else b""))


def _marker(random: Random) -> bytes:
    """Return a new name that belongs to shard 0 of any ring, so that one sorted set has all."""
    names = iter(lambda: b"new-%012x" % random.getrandbits(48), None)
    return next(name for name in names if shard_of(name, SHARDS[-1]) == 0)


def serial_requests(kind: str, players: int) -> Iterable[bytes]:
    """Return endless requests of one kind, for `Load`."""
    random = Random()
    return iter(lambda: request_of(kind, random, range(players)), None)


@dataclass(slots=True)
class _Pool:
    """The client's connections to one port."""

    idle: deque[socket.socket]
    waiting: deque[_Call] = field(default_factory=deque)  # for an idle connection


@dataclass(slots=True)
class _Region:
    """The client's connections to one region."""

    players: range
    key: str
    writes: _Pool
    reads: _Pool  # the same one if a single port serves both
    valkey: socket.socket
    unranked: dict[bytes, float] = field(default_factory=dict)  # marker -> its acknowledgement
    polled: list[bytes] = field(default_factory=list)  # the markers of the open ZMSCORE
    reply: bytes = b""


@dataclass(slots=True)
class _Call:
    region: _Region
    pool: _Pool
    kind: str
    planned_s: float
    request: bytes
    marker: bytes = b""
    response: bytes = b""


class _Round:
    """Sends the requests of a `Mix` and collects their samples."""

    def __init__(self, mix: Mix, regions: list[_Region]) -> None:
        self._mix, self._regions, self._random = mix, regions, Random()
        self._calls: dict[socket.socket, _Call] = {}
        self._polls: dict[socket.socket, _Region] = {}
        self._marker_s = 0.0
        self.first_error = ""
        kinds = [*mix.shares, *[AFTER] * mix.reads_back]
        self._slow = dict.fromkeys(kinds, 0)
        kinds += [AGE] * (mix.has_writes and mix.has_markers)
        self.samples: dict[str, list[Sample]] = {kind: [] for kind in kinds}

    def run(self, began_s: float) -> None:
        """Send until the time is up, then wait for all responses and markers."""
        mix = self._mix
        kinds, weights = [*mix.shares], [*accumulate(mix.shares.values())]
        planned_s = poll_s = began_s
        end_s = began_s + mix.seconds
        while planned_s < end_s or self._calls or any(each.unranked for each in self._regions):
            now_s = time.monotonic()
            while planned_s <= now_s and planned_s < end_s:
                self._arrive(planned_s, *self._random.choices(kinds, cum_weights=weights))
                planned_s += self._random.expovariate(mix.results_per_s * weights[-1])
            if poll_s <= now_s:
                poll_s = now_s + POLL_S
                self._poll()
                is_lost = mix.gives_up and (self.first_error or mix.is_lost(self._slow))
                is_over = self._abandon_backlog(now_s) or is_lost
                if is_over or (mix.stop_file and mix.stop_file.exists()):
                    end_s = min(end_s, now_s)
                if now_s > end_s + DRAIN_S_MAX:
                    raise LoadError(f"responses or ranks are missing after {DRAIN_S_MAX:.0f} s")
            wake_s = min(planned_s, poll_s) if planned_s < end_s else poll_s
            timeout_s = max(0.0, wake_s - time.monotonic())
            for connection in select([*self._calls, *self._polls], (), (), timeout_s)[0]:
                if not (data := connection.recv(65_536)):
                    raise LoadError("the server closed a connection")
                if connection in self._calls:
                    self._receive(connection, data)
                else:
                    self._receive_scores(self._polls[connection], data)

    def _arrive(self, planned_s: float, kind: str) -> None:
        mix, random, marker = self._mix, self._random, b""
        weights = [each.per_s for each in mix.calls] or None
        (home,) = random.choices(range(len(self._regions)), weights)
        region = self._regions[home]
        if kind == WRITE and mix.has_markers and planned_s >= self._marker_s:
            self._marker_s = planned_s + MARKER_S
            marker = _marker(random)
        if kind == WRITE and mix.calls:
            request = mix.calls[home].request(random, region.players, marker)
        else:
            request = request_of(kind, random, region.players, marker, mix.rank_query)
        pool = region.writes if kind == WRITE else region.reads
        pool.waiting.append(_Call(region, pool, kind, planned_s, request, marker))
        self._send(pool)

    def _send(self, pool: _Pool) -> None:
        if pool.waiting and pool.idle:
            connection, call = pool.idle.popleft(), pool.waiting.popleft()
            self._calls[connection] = call
            connection.sendall(call.request)

    def _receive(self, connection: socket.socket, data: bytes) -> None:
        call = self._calls[connection]
        call.response += data
        if not http_complete(True, call.response):
            return
        now_s, succeeded = time.monotonic(), call.response.startswith(b"HTTP/1.1 200")
        if call.kind == WRITE and succeeded:
            body = call.response.partition(b"\r\n\r\n")[2]
            succeeded = is_counted(body) if self._mix.calls else b'"refused"' not in body
        latency_s = now_s - call.planned_s if succeeded else inf
        is_estimate = call.kind == RANK and b'"exact":false' in call.response
        self.samples[call.kind].append(Sample(call.planned_s, latency_s, is_estimate))
        self._slow[call.kind] += latency_s * 1_000 > P99_LIMITS_MS[call.kind]
        if not (succeeded or self.first_error):
            body = call.response.partition(b"\r\n\r\n")[2]
            self.first_error = f"{call.kind}: {body.decode(errors='replace').strip()}"
        if call.marker and succeeded:
            for region in self._regions:
                region.unranked[call.marker] = now_s
        del self._calls[connection]
        call.pool.idle.append(connection)
        self._send(call.pool)
        if call.kind == WRITE and succeeded and self._mix.reads_back:
            request = read_back(call.request, call.response, self._mix.rank_query)
            reads = call.region.reads
            reads.waiting.append(_Call(call.region, reads, AFTER, now_s, request))
            self._send(reads)

    def _poll(self) -> None:
        for region in self._regions:
            if region.unranked and not region.polled:
                region.polled = [*region.unranked]
                region.valkey.sendall(
                    requests.resp(b"ZMSCORE", region.key.encode(), *region.polled)
                )
                self._polls[region.valkey] = region

    def _receive_scores(self, region: _Region, data: bytes) -> None:
        region.reply += data
        # After the array's header, each element is "$-1", or "$LENGTH" and a line with the score.
        lengths = [line for line in region.reply.split(b"\r\n") if line.startswith(b"$")]
        lines = 1 + 2 * len(lengths) - lengths.count(b"$-1")
        if len(lengths) < len(region.polled) or region.reply.count(b"\r\n") < lines:
            return
        now_s = time.monotonic()
        for marker, length in zip(region.polled, lengths, strict=True):
            if length != b"$-1":
                acknowledged_s = region.unranked.pop(marker)
                self.samples[AGE].append(Sample(acknowledged_s, now_s - acknowledged_s))
        region.polled, region.reply = [], b""
        del self._polls[region.valkey]

    def _abandon_backlog(self, now_s: float) -> bool:
        """Fail the unsent requests of overloaded ports; returns whether there were any."""
        overloaded = [
            pool
            for region in self._regions
            for pool in (region.writes, region.reads)
            if pool.waiting and now_s - pool.waiting[0].planned_s > BACKLOG_S_MAX
        ]
        for pool in overloaded:
            for call in pool.waiting:
                self.samples[call.kind].append(Sample(call.planned_s, inf))
            pool.waiting.clear()
        return bool(overloaded)


def play(mix: Mix) -> Played:
    """Run one round. It blocks, so call it through `Clients.run`.

    Raises:
        LoadError: a server closed a connection, hung, or responded with an error other than 503.
    """
    with ExitStack() as stack:

        def connect(port: int) -> socket.socket:
            connection = stack.enter_context(socket.create_connection(("127.0.0.1", port)))
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            return connection

        ports = {port for target in mix.targets for port in (target.write_port, target.read_port)}
        count = CONNECTIONS if mix.has_reads else 2 * CONNECTIONS
        pools = {port: _Pool(deque(connect(port) for _ in range(count))) for port in ports}
        regions = [
            _Region(
                range(home, mix.players, len(mix.targets)),
                target.key,
                pools[target.write_port],
                pools[target.read_port],
                connect(target.valkey_port),
            )
            for home, target in enumerate(mix.targets)
        ]
        gc.disable()  # a collection would be charged to the server
        stack.callback(gc.enable)
        round_, began_s, cpu_s = _Round(mix, regions), time.monotonic(), time.process_time()
        round_.run(began_s)
        return Played(round_.samples, began_s, time.process_time() - cpu_s, round_.first_error)
