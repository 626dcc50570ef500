"""Sends the rows of a workload to their regions' agents, in batches.

    rows --> one batch per region (ENTRIES_MAX) --> bounded queue --> IN_FLIGHT senders --> agent

Each entry is added to the checker's expectation before it is sent. A batch is retried after a
definite 503. Any other error ends the replay, because the correct scores would be unknown.

If the workload has a pace, each agent's manual clock is moved to the newest time of a batch
before the batch is sent.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

import aiohttp
import msgspec

from agent.errors import first_error
from cluster.demo.busy import patient_request
from cluster.demo.expected import Entry, Expectation
from cluster.demo.workload import Row, Workload
from cluster.local_ring.board_spec import BoardSpec


class ClockError(Exception):
    """An agent rejected a clock change. The message includes its response."""


class Clocks:
    """Moves the agents' manual clocks, each only forward.

    Args:
        urls: by region, its agent's URL.
    """

    def __init__(self, session: aiohttp.ClientSession, urls: Mapping[str, str]) -> None:
        self._session = session
        self._urls = dict(urls)
        self._shown = dict.fromkeys(urls, -1)
        self._locks = {region: asyncio.Lock() for region in urls}

    async def move(self, region: str, now_ms: int) -> None:
        """Move a region's clock to at least `now_ms`.

        Raises:
            ClockError: the agent refused.
        """
        async with self._locks[region]:
            if now_ms <= self._shown[region]:
                return
            url = f"{self._urls[region]}/v1/clock"
            async with patient_request(
                self._session, "POST", url, json={"now": now_ms}
            ) as response:
                if response.status != 200:
                    raise ClockError(f"{url}: {response.status} {await response.text()}")
                await response.read()
            self._shown[region] = now_ms

    async def move_all(self, now_ms: int) -> None:
        """Move every clock to at least `now_ms`.

        Raises:
            ClockError: an agent refused.
        """
        await asyncio.gather(*(self.move(region, now_ms) for region in self._urls))


ENTRIES_MAX = 4_000  # per request: balances throughput against steady progress
IN_FLIGHT = 3  # concurrent requests per agent: one is parsed while another is committed
QUEUED_MAX = 2  # batches per region that wait for a sender; a full queue blocks the input
REQUEST_S = 60.0
COUNTERS = "counters"  # the built-in board behind /v1/counters


class ReplayError(Exception):
    """An agent rejected a request. The message includes the error code and detail."""


@dataclass(slots=True)
class Progress:
    """The progress of a replay; rows and entries count once they are acknowledged.

    keys: distinct entries with a key. resent: retries of those entries.
    duplicates: retries reported as duplicates, because the region already had the key.
    late: entries that arrived too late for one of their windows.
    at_ms: the time of the newest row that was read.
    """

    rows_total: int
    rows: int = 0
    entries: int = 0
    requests: int = 0
    keys: int = 0
    resent: int = 0
    duplicates: int = 0
    late: int = 0
    at_ms: int | None = None
    rows_by_region: Counter[str] = field(default_factory=Counter)
    started: float = field(default_factory=time.monotonic)
    ended: float | None = None

    @property
    def seconds(self) -> float:
        """The elapsed time, or the total duration once the replay has ended."""
        return (self.ended or time.monotonic()) - self.started

    @property
    def entries_per_s(self) -> float:
        """Acknowledged entries per second, over all regions."""
        return self.entries / max(self.seconds, 1e-9)


class _Counted(msgspec.Struct):
    """The fields of an entry's result that the replay reads."""

    duplicate: bool = False
    late: list[str] = []


class _Answer(msgspec.Struct):
    """The fields of a batch response that the replay reads."""

    entries: list[_Counted]


_answer = msgspec.json.Decoder(_Answer)


@dataclass(slots=True)
class _Batch:
    """The entries that wait to be sent to one region; `newest_ms` is their latest time."""

    rows: int = 0
    newest_ms: int = -1
    entries: list[dict[str, Any]] = field(default_factory=list)
    counters: Counter[str] = field(default_factory=Counter)

    def add(self, entry: Entry, number_field: str) -> None:
        """Add an entry; `number_field` is `add`, `score` or `actor`."""
        document: dict[str, Any] = {
            "board": entry.board,
            "member": entry.member,
            number_field: entry.number if entry.actor is None else entry.actor,
            "at": entry.at_ms,
        }
        if entry.data is not None:
            document["data"] = entry.data
        if entry.key is not None:
            document["key"] = entry.key
        if entry.groups is not None:
            document["groups"] = entry.groups
        self.newest_ms = max(self.newest_ms, entry.at_ms)
        self.entries.append(document)

    def body(self) -> tuple[bytes, int]:
        """Return the JSON request body and the number of entries that it represents.

        Counters are members of a built-in board, so they share the request.
        """
        counters = [
            {"board": COUNTERS, "member": name, "add": by} for name, by in self.counters.items()
        ]
        document = {"entries": [*self.entries, *counters]}
        return msgspec.json.encode(document), len(self.entries) + self.counters.total()


class Replay:
    """One replay of a workload on running agents.

    Args:
        urls: by region, its agent's URL.
        expectation: everything that is sent is counted in it.
        checkpoints: by row number, what to await before that row is read. Batches that were
            already queued are still sent meanwhile.
        clocks: the agents' manual clocks, used if the workload has a pace.
    """

    def __init__(
        self,
        workload: Workload,
        urls: Mapping[str, str],
        expectation: Expectation,
        checkpoints: Mapping[int, Callable[[], Awaitable[None]]] | None = None,
        clocks: Clocks | None = None,
    ) -> None:
        self._workload = workload
        self._urls = dict(urls)
        self._expectation = expectation
        self._checkpoints = dict(checkpoints or {})
        self._boards: Mapping[str, BoardSpec] = workload.boards
        self._batches: dict[str, _Batch] = {}
        self._again: dict[str, list[Entry]] = {}
        self._clocks = clocks if workload.pace is not None else None
        self.progress = Progress(workload.rows_total)

    async def run(self, session: aiohttp.ClientSession) -> Progress:
        """Send all rows; returns when the last entry is acknowledged.

        Raises:
            ReplayError: an agent rejected a batch.
            ClockError: an agent refused to move its clock.
            aiohttp.ClientError: an agent can't be reached.
            TimeoutError: an agent stays overloaded.
        """
        self.progress.started = time.monotonic()
        try:
            await self._send_all(session)
        except ExceptionGroup as group:
            raise first_error(group) from group
        self.progress.ended = time.monotonic()
        return self.progress

    async def _send_all(self, session: aiohttp.ClientSession) -> None:
        queues: dict[str, asyncio.Queue[_Batch | None]] = {
            region: asyncio.Queue(QUEUED_MAX) for region in self._urls
        }
        pace = self._workload.pace
        in_flight = IN_FLIGHT if pace is None else pace.in_flight
        async with asyncio.TaskGroup() as group:
            for region, queue in queues.items():
                for _ in range(in_flight):
                    group.create_task(self._sender(session, region, queue))
            await self._feed(queues)
            for queue in queues.values():
                for _ in range(in_flight):
                    await queue.put(None)

    async def _feed(self, queues: Mapping[str, asyncio.Queue[_Batch | None]]) -> None:
        self._batches = {region: _Batch() for region in queues}
        self._again = {region: [] for region in queues}
        pace = self._workload.pace
        step_ends_ms = None if pace is None else pace.starts_ms + pace.step_ms
        # Split small inputs too: a replay of a single request would demonstrate nothing.
        entries_max = min(ENTRIES_MAX, max(1, self._workload.rows_total // 8))
        for number, row in enumerate(self._workload.rows()):
            if number in self._checkpoints:
                await self._checkpoints[number]()
            self.progress.at_ms = at_ms = row.entries[0].at_ms
            if pace is not None and step_ends_ms is not None and at_ms >= step_ends_ms:
                step_ends_ms = at_ms + pace.step_ms
                for region in queues:
                    await self._hand_over(region, queues[region])
            self._take(row)
            for region in {row.region, *(retry.region for retry in row.retries)}:
                if len(self._batches[region].entries) >= entries_max:
                    await self._hand_over(region, queues[region])
        while any(batch.entries for batch in self._batches.values()):
            for region, queue in queues.items():
                await self._hand_over(region, queue)

    def _take(self, row: Row) -> None:
        """Add a row's entries to its region's batch, and its retries to those of other regions.

        A retry to the same region goes into the next batch, so that it is in a separate request.
        """
        batch = self._batches[row.region]
        batch.rows += 1
        for entry in row.entries:
            self._add(batch, entry)
            self.progress.keys += entry.key is not None
        for name in row.counters:
            self._expectation.counters[name] += 1
            batch.counters[name] += 1
        for region, entry in row.retries:
            self.progress.resent += 1
            if region == row.region:
                self._again[region].append(entry)
            else:
                self._add(self._batches[region], entry)

    def _add(self, batch: _Batch, entry: Entry) -> None:
        self._expectation.count(entry)
        batch.add(entry, self._boards[entry.board].number_field)

    async def _hand_over(self, region: str, queue: asyncio.Queue[_Batch | None]) -> None:
        """Queue a region's batch for sending, and start the next one with the retries."""
        batch, again = self._batches[region], self._again[region]
        self._batches[region], self._again[region] = _Batch(), []
        for entry in again:
            self._add(self._batches[region], entry)
        if batch.entries:
            await queue.put(batch)

    async def _sender(
        self, session: aiohttp.ClientSession, region: str, queue: asyncio.Queue[_Batch | None]
    ) -> None:
        while (batch := await queue.get()) is not None:
            if self._clocks is not None:
                await self._clocks.move(region, batch.newest_ms)
            body, entries = batch.body()
            answer = await self._post(session, f"{self._urls[region]}/v1/entries", body)
            self.progress.requests += 1
            self.progress.entries += entries
            for counted in answer.entries:
                self.progress.duplicates += counted.duplicate
                self.progress.late += bool(counted.late)
            self.progress.rows += batch.rows
            self.progress.rows_by_region[region] += batch.rows

    async def _post(self, session: aiohttp.ClientSession, url: str, body: bytes) -> _Answer:
        headers = {"Content-Type": "application/json"}
        async with patient_request(session, "POST", url, data=body, headers=headers) as response:
            return _answer.decode(await checked(response))


async def checked(response: aiohttp.ClientResponse) -> bytes:
    """Return the body of a successful response, or raise ReplayError."""
    if response.status < 300:
        return await response.read()
    try:
        problem = await response.json(content_type=None)
        text = f"{problem['code']}: {problem['detail']}"
    except (ValueError, KeyError, TypeError):
        text = (await response.text())[:300]
    raise ReplayError(f"{response.method} {response.url.path}: {response.status} {text}")
