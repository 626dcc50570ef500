"""Merges concurrent small writes, so that they share one call and one operation per shard.

A request has one *part* in each shard of its members. Parts with equal options are sent as one
write, whose outcome is divided among them. A rejected write has stored nothing, so its parts are
sent again apart from those at fault. A part is only ever rejected when it was sent alone, which
gives each request the atomicity and the errors that it would have without merging.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import replace
from typing import TypeAlias

import msgspec

from agent.boards.rules.base import BoardEntries
from agent.entry import Entry
from agent.errors import Refused, copy_of
from agent.region.counting import Counted, EntryAnswer, WriteOptions
from agent.region.gathering import Gathering
from agent.store.commit_queue import SMALL_COST_MAX

Outcome: TypeAlias = Counted | BaseException
Count: TypeAlias = Callable[[int, Sequence[BoardEntries], WriteOptions, int], Awaitable[Counted]]
"""Counts entries in a shard; the last argument is the number of requests that they came from."""


class _Request(msgspec.Struct):
    """The outcomes of a request so far, by shard."""

    shards: int
    done: asyncio.Future[None]
    outcomes: dict[int, Outcome] = {}


class _Part(msgspec.Struct):
    request: _Request
    by_board: Sequence[BoardEntries]

    def end(self, shard: int, outcome: Outcome) -> None:
        request = self.request
        request.outcomes[shard] = outcome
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
    """Gathers the small writes that one process receives."""

    def __init__(self, count: Count, gathering: Gathering) -> None:
        self._count, self._gathering = count, gathering
        self._gathered: dict[WriteOptions, dict[int, list[_Part]]] = {}
        self._in_flight = 0
        self._tasks: set[asyncio.Task[None]] = set()

    async def write(
        self, parts: Mapping[int, Sequence[BoardEntries]], options: WriteOptions
    ) -> list[Outcome]:
        """Return the outcomes of a request's parts, in order. It waits for no other shard."""
        loop = asyncio.get_running_loop()
        if not self._gathered:
            if wait_s := self._gathering.begin(loop.time(), self._in_flight + 1):
                loop.call_later(wait_s, self._release)
            else:
                loop.call_soon(self._release)
        self._gathering.arrived(loop.time())
        request = _Request(len(parts), loop.create_future())
        by_shard = self._gathered.setdefault(options, {})
        for shard, by_board in parts.items():
            by_shard.setdefault(shard, []).append(_Part(request, by_board))
        self._in_flight += 1
        try:
            await request.done
        finally:
            self._in_flight -= 1
        return [request.outcomes.pop(shard) for shard in parts]

    def _release(self) -> None:
        """Send what was gathered, in writes that stay in the commit queue's lane for small ones."""
        self._gathering.end()
        gathered, self._gathered = self._gathered, {}
        for options, by_shard in gathered.items():
            for shard, parts in by_shard.items():
                first = total = 0
                for number, part in enumerate(parts):
                    total += (size := size_of(part.by_board))
                    if total > SMALL_COST_MAX:
                        self._start(shard, parts[first:number], options)
                        first, total = number, size
                self._start(shard, parts[first:], options)

    def _start(
        self, shard: int, parts: Sequence[_Part], options: WriteOptions, *, is_retry: bool = False
    ) -> None:
        if parts:
            # It must outlive the background loops at shutdown, and its requests get any failure.
            sending = self._send(shard, parts, options, is_retry=is_retry)
            task = asyncio.create_task(sending)  # noqa: TID251
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _send(
        self, shard: int, parts: Sequence[_Part], options: WriteOptions, *, is_retry: bool
    ) -> None:
        if len(parts) == 1:
            try:
                parts[0].end(shard, await self._count(shard, parts[0].by_board, options, 1))
            except Exception as error:  # noqa: BLE001 -- the request raises it
                parts[0].end(shard, error)
            return
        merged = _MergedWrite(parts)
        try:
            shares = merged.divide(await self._count(shard, merged.by_board, options, len(parts)))
        except Refused as error:
            # Parts that the error does not name are merged once more, so a part has three attempts.
            named = {merged.origins[each.index][0] for each in error.errors}
            alone = range(len(parts)) if is_retry or not named else sorted(named)
            others = [part for number, part in enumerate(parts) if number not in alone]
            self._start(shard, others, options, is_retry=True)
            for number in alone:
                self._start(shard, [parts[number]], options)
        except Exception as error:  # noqa: BLE001 -- it may be stored, so it is never sent again
            for part in parts:
                part.end(shard, copy_of(error))
        else:
            for part, share in zip(parts, shares, strict=True):
                part.end(shard, share)


def size_of(by_board: Sequence[BoardEntries]) -> int:
    """The number of entries."""
    if len(by_board) == 1:
        return len(by_board[0].entries)
    return sum(len(own.entries) for own in by_board)
