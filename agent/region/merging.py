"""Merges concurrent small writes, so that they share one call and one operation per shard.

A request has one *part* in each shard of its members. Parts with equal options are sent as one
write, whose outcome is divided among them. A rejected write has stored nothing, so its parts are
sent again apart from those at fault. A part is only ever rejected when it was sent alone, which
gives each request the atomicity and the errors that it would have without merging.

When the parts are sent follows the rule in agent/scheduling/batching.py. While requests arrive one
at a time and no gap is due, there is nothing to merge, and each makes its own call without a task.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import TypeAlias

import msgspec

from agent.boards.rules.counting import BoardEntries, size_of
from agent.entry import Entry
from agent.errors import Refused, copy_of
from agent.limits import write_gap_max_s
from agent.region.counting import Counted, EntryAnswer, WriteOptions
from agent.scheduling import batching
from agent.store.commit_queue import SMALL_COST_MAX

Outcome: TypeAlias = Counted | BaseException
Count: TypeAlias = Callable[[int, Sequence[BoardEntries], WriteOptions, int], Awaitable[Counted]]
"""Counts entries in a shard; the last argument is the number of requests that they came from."""
CountInShard: TypeAlias = Callable[[Sequence[BoardEntries], WriteOptions, int], Awaitable[Counted]]


class _Request(msgspec.Struct):
    """The outcomes of a request so far, by shard."""

    shards: int
    done: asyncio.Future[None]
    outcomes: dict[int, Outcome] = {}


class _Part(msgspec.Struct):
    request: _Request
    shard: int
    by_board: Sequence[BoardEntries]

    def end(self, outcome: Outcome) -> None:
        request = self.request
        request.outcomes[self.shard] = outcome
        if len(request.outcomes) == request.shards and not request.done.done():
            request.done.set_result(None)


class _MergedWrite:
    """The entries of several parts. Their indexes count through all parts in order."""

    def __init__(self, parts: Sequence[_Part]) -> None:
        boards: dict[str, tuple[list[Entry], list[int]]] = {}
        self.origins: list[tuple[int, int]] = []  # per entry, its part and its index in the request
        self._ends: list[int] = []
        for number, part in enumerate(parts):
            for own in part.by_board:
                entries, indexes = boards.setdefault(own.board, ([], []))
                entries += own.entries
                for index in own.indexes:
                    indexes.append(len(self.origins))
                    self.origins.append((number, index))
            self._ends.append(len(self.origins))
        self.by_board = [BoardEntries(board, *lists) for board, lists in boards.items()]

    def divide(self, counted: Counted) -> list[Counted]:
        """Return each part's share of the outcome."""
        answers, refused, position, fresh = counted
        if len(self.by_board) > 1:
            indexes = [index for own in self.by_board for index in own.indexes]
            by_index: dict[int, EntryAnswer | None] = dict(zip(indexes, answers, strict=True))
            answers = [by_index[index] for index in range(len(indexes))]
        spans = zip((0, *self._ends), self._ends, strict=False)
        shares = [Counted(answers[start:end], (), position, fresh) for start, end in spans]
        for error in refused:
            number, index = self.origins[error.index]
            errors = *shares[number].refused, replace(error, index=index)
            shares[number] = shares[number]._replace(refused=errors)
        return shares


class WriteMerger:
    """Gathers the small writes that one process receives, separately for each shard."""

    def __init__(self, count: Count, shards: int) -> None:
        gap_max_s = write_gap_max_s(shards)
        self._senders = [_ShardSender(partial(count, shard), gap_max_s) for shard in range(shards)]
        self._in_flight = 0
        self._last_overlapped = True  # whether the last request arrived during another one

    async def write(
        self, parts: Mapping[int, Sequence[BoardEntries]], options: WriteOptions
    ) -> list[Outcome]:
        """Return the outcomes of a request's parts, in order. It waits for no other shard."""
        # The first request of a burst also finds none in flight, so the last one counts too.
        is_alone = not (self._in_flight or self._last_overlapped)
        self._last_overlapped = self._in_flight > 0
        self._in_flight += 1
        try:
            if is_alone and len(parts) == 1:
                ((shard, by_board),) = parts.items()
                if not self._senders[shard].gap.left_s():
                    return [await self._senders[shard].send_alone(by_board, options)]
            request = _Request(len(parts), asyncio.get_running_loop().create_future())
            for shard, by_board in parts.items():
                self._senders[shard].add(_Part(request, shard, by_board), options)
            await request.done
            return [request.outcomes.pop(shard) for shard in parts]
        finally:
            self._in_flight -= 1


class _ShardSender:
    """Sends the parts for one shard. Those that arrive during a call share the next one.

    They wait for that call only up to the widest gap, so that they can fail without its delay.
    """

    def __init__(self, count: CountInShard, gap_max_s: float) -> None:
        self._count = count
        self.gap = batching.Gap(gap_max_s)
        self._gathered: dict[WriteOptions, list[_Part]] = {}
        self._scheduled: asyncio.Handle | None = None  # the release of the gathered parts
        self._calls: set[asyncio.Task[None]] = set()

    def add(self, part: _Part, options: WriteOptions) -> None:
        self._gathered.setdefault(options, []).append(part)
        if self._scheduled is None:
            self._release_in(self.gap.max_s if self._calls else self.gap.left_s())

    async def send_alone(self, by_board: Sequence[BoardEntries], options: WriteOptions) -> Outcome:
        """Make a call at once, in the caller's task. It counts as a batch for the gap."""
        self.gap.begin()
        try:
            return await _outcome_of(self._count(by_board, options, 1))
        finally:
            self.gap.end()

    def _release_in(self, wait_s: float) -> None:
        loop = asyncio.get_running_loop()
        if wait_s:
            self._scheduled = loop.call_later(wait_s, self._release)
        else:
            self._scheduled = loop.call_soon(self._release)

    def _release(self) -> None:
        """Send what was gathered, in writes that stay in the commit queue's lane for small ones."""
        self.gap.begin()
        gathered, self._gathered, self._scheduled = self._gathered, {}, None
        for options, parts in gathered.items():
            first = total = 0
            for number, part in enumerate(parts):
                total += (size := size_of(part.by_board))
                if total > SMALL_COST_MAX:
                    self._start(parts[first:number], options)
                    first, total = number, size
            self._start(parts[first:], options)

    def _start(
        self, parts: Sequence[_Part], options: WriteOptions, *, is_retry: bool = False
    ) -> None:
        if parts:
            # It must outlive the background loops at shutdown, and its requests get any failure.
            call = asyncio.create_task(self._send(parts, options, is_retry=is_retry))  # noqa: TID251
            self._calls.add(call)
            call.add_done_callback(self._call_ended)

    def _call_ended(self, call: asyncio.Task[None]) -> None:
        self._calls.remove(call)
        self.gap.end()
        if self._scheduled is not None and not self._calls:
            self._scheduled.cancel()
            self._release_in(self.gap.left_s())

    async def _send(self, parts: Sequence[_Part], options: WriteOptions, *, is_retry: bool) -> None:
        if len(parts) == 1:
            parts[0].end(await _outcome_of(self._count(parts[0].by_board, options, 1)))
            return
        merged = _MergedWrite(parts)
        try:
            shares = merged.divide(await self._count(merged.by_board, options, len(parts)))
        except Refused as error:
            # Parts that the error does not name are merged once more, so a part has three attempts.
            named = {merged.origins[each.index][0] for each in error.errors}
            alone = range(len(parts)) if is_retry or not named else sorted(named)
            others = [part for number, part in enumerate(parts) if number not in alone]
            self._start(others, options, is_retry=True)
            for number in alone:
                self._start([parts[number]], options)
        except Exception as error:  # noqa: BLE001 -- it may be stored, so it is never sent again
            for part in parts:
                part.end(copy_of(error))
        else:
            for part, share in zip(parts, shares, strict=True):
                part.end(share)


async def _outcome_of(counting: Awaitable[Counted]) -> Outcome:
    try:
        return await counting
    except Exception as error:  # noqa: BLE001 -- the request raises it
        return error
