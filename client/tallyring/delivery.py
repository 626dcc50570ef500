"""Delivery: sends what waits in the outbox and in the tallies, and hands back what is refused."""

from __future__ import annotations

import asyncio
import inspect
import logging
import sqlite3
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import ParamSpec, TypeVar

from tallyring.answers import Written
from tallyring.entry import Clock, Entry, apply_clock, entry_error
from tallyring.errors import (
    Refused,
    TallyringError,
    Unavailable,
    UnknownBoard,
    Unreachable,
)
from tallyring.exiting import ExitSafeExecutor
from tallyring.outbox import ENTRIES_MAX, Outbox
from tallyring.tally import Tally

BATCH = 1_000
TALLY_S = 1.0
AGAIN_S = 1.0  # after a refusal that passes
BOARD_ARRIVES_MS = 60_000  # a region may not have heard of a board yet

P = ParamSpec("P")
T = TypeVar("T")
Name = tuple[str, str, str | None]
Row = tuple[int, Entry]
OnRefused = Callable[[Entry, TallyringError], Awaitable[None] | None]
Send = Callable[[Sequence[Entry]], Awaitable[Sequence[Written | Refused]]]

_log = logging.getLogger("tallyring")


class Delivery:
    """Sends entries in the background, oldest first.

    An entry leaves the outbox when a region has counted it, or when `on_refused` has returned.
    Where its disk is full it stays there, and is not sent again by this process.
    """

    def __init__(
        self,
        path: Path | None,
        send: Send,
        on_refused: OnRefused | None,
        clock: Clock | None = None,
    ) -> None:
        self._clock = clock
        self._send = send
        self._on_refused = on_refused
        self._outbox = Outbox(path)
        self._thread = ExitSafeExecutor(ordered=True)
        self._in_memory = path is None
        self._waiting = len(self._outbox)  # entries that are not done
        self._done: set[int] = set()  # numbers of entries that are to be removed
        self._unknown_board = ""  # the last one that was logged
        self._passes = 0  # through the whole outbox, that were begun
        self._last_whole = 0  # the last of them that left nothing to be sent again
        self._filled, self._passed = asyncio.Event(), asyncio.Event()
        self._note_size()

    @property
    def is_empty(self) -> bool:
        """Whether nothing waits to be sent: what is written now can't overtake anything."""
        return not self._waiting

    async def put(self, entries: Sequence[Entry]) -> None:
        """Have entries sent. They are in the outbox when this returns.

        Raises:
            OutboxFull, TallyringError: none of them was taken.
        """
        loop = asyncio.get_running_loop()
        for entry in entries:
            apply_clock(entry, self._clock)

        def store() -> None:
            self._outbox.put(entries)
            loop.call_soon_threadsafe(self._note_stored, len(entries))  # also if the caller ended

        await self._in_thread(store)

    async def run(self, tally: Tally) -> None:
        """Send until it is cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._empty_outbox())
            group.create_task(self._send_tallies(tally))

    async def flush(self, tally: Tally) -> None:
        """Wait until everything is sent that was tallied or put so far."""
        await self.put_tallies(tally)
        before = self._passes
        while not self.is_empty and self._last_whole <= before:
            await self._passed.wait()

    async def put_tallies(self, tally: Tally) -> None:
        """Move the tallies into the outbox; they stay where they are while that is full."""
        entries = tally.take()
        try:
            await self.put(entries)
        except Exception:
            tally.restore(entries)
            raise

    async def close(self, tally: Tally) -> None:
        """Close the outbox, and hand back what waits in memory alone."""
        with suppress(TallyringError):
            await self.put_tallies(tally)
        await self._remove_done()
        for entry in await self._in_thread(self.release) + tally.take(closing=True):
            await self._hand_back(entry, Unreachable("client closed before the entry was sent"))
        self._thread.shutdown()

    def release(self) -> list[Entry]:
        """Close the outbox without an event loop. Returns the entries that it does not keep."""
        rows = self._outbox.after(0, ENTRIES_MAX) if self._in_memory else []
        self._outbox.close()
        return [entry for number, entry in rows if number not in self._done]

    async def _in_thread(self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Use the outbox in its own thread. What was begun is done, also if its caller ends."""
        call = partial(function, *args, **kwargs)
        return await asyncio.shield(asyncio.get_running_loop().run_in_executor(self._thread, call))

    def _note_stored(self, number: int) -> None:
        self._waiting += number
        self._note_size()

    def _note_size(self) -> None:
        if len(self._outbox):
            self._filled.set()
        else:
            self._filled.clear()

    async def _send_tallies(self, tally: Tally) -> None:
        while True:
            await asyncio.sleep(TALLY_S)
            if len(tally):
                try:
                    await self.put_tallies(tally)
                except Exception as error:  # noqa: BLE001 -- the client goes on, whatever it is
                    _log.warning("cannot queue tallies; keeping them in memory: %s", error)

    async def _empty_outbox(self) -> None:
        while True:
            await self._filled.wait()
            self._passes += 1
            try:
                if await self._send_all():
                    self._last_whole = self._passes
            except Exception as error:  # noqa: BLE001 -- the client goes on, whatever it is
                _log.warning("delivery failed; %s entries are queued: %r", len(self._outbox), error)
            self._passed.set()  # wakes those that wait now
            self._passed.clear()
            if self._last_whole < self._passes or self._done:
                await asyncio.sleep(AGAIN_S)

    async def _send_all(self) -> bool:
        """Send each entry once; False if some are to be sent again."""
        await self._remove_done()
        number, again, all_reported = 0, set[Name](), True
        while rows := await self._in_thread(self._outbox.after, number, BATCH):
            number = rows[-1][0]
            valid = []
            for place, entry in (row for row in rows if row[0] not in self._done):
                if (error := entry_error(entry)) is None:
                    valid.append((place, entry))
                elif await self._hand_back(entry, error):  # an older client stored it
                    self._done.add(place)
                    self._waiting -= 1
                else:
                    all_reported = False
            if len(valid) < len(rows):
                await self._remove_done()
            for part in _parts(valid):
                await self._send_part(part, again)
            if len(rows) < BATCH:
                break
        return all_reported and not again

    async def _send_part(self, part: Sequence[Row], again: set[Name]) -> None:
        """Send entries in one request, and add the names of those that are to be sent again.

        An actor's later word waits for the earlier one, which would else come last and stand.
        """
        ready = [row for row in part if row[1].actor is None or _name(row[1]) not in again]
        if not ready:
            return
        answers = await self._send([entry for _, entry in ready])
        for (place, entry), answer in zip(ready, answers, strict=True):
            if isinstance(answer, Written) or await self._is_refused(entry, answer):
                self._done.add(place)
                self._waiting -= 1
            else:
                again.add(_name(entry))
        await self._remove_done()

    async def _remove_done(self) -> None:
        """Remove what is done from the outbox; it stays noted where that fails."""
        if not self._done:
            return
        try:
            await self._in_thread(self._outbox.remove, list(self._done))
        except sqlite3.Error as error:
            _log.warning(
                "cannot remove %s sent entries from the outbox: %s", len(self._done), error
            )
        else:
            self._done.clear()
            self._note_size()

    async def _is_refused(self, entry: Entry, error: Refused) -> bool:
        """Whether an entry was refused for good, and its caller knows."""
        assert isinstance(entry.at, int)
        arrives = entry.at > (self._clock or time.time)() * 1000 - BOARD_ARRIVES_MS
        if isinstance(error, Unavailable):
            return False
        if isinstance(error, UnknownBoard) and arrives:
            if entry.board != self._unknown_board:
                self._unknown_board = entry.board
                _log.warning("retrying for one minute in case the board is new: %s", error)
            return False
        return await self._hand_back(entry, error)

    async def _hand_back(self, entry: Entry, error: TallyringError) -> bool:
        if self._on_refused is None:
            _log.error("entry dropped: %s: %s", error, entry)
            return True
        try:
            if inspect.iscoroutinefunction(self._on_refused):
                await self._on_refused(entry, error)
            else:
                await asyncio.to_thread(self._on_refused, entry, error)
        except Exception:  # noqa: BLE001 -- of the caller's own function, which is called again
            _log.exception("on_refused failed for %s", entry)
            return False
        return True


def _name(entry: Entry) -> Name:
    return entry.board, entry.member, entry.actor


def _parts(rows: Iterable[Row]) -> Iterator[list[Row]]:
    """Divide rows where an actor changes its word: a request may have the first refused alone."""
    part, words = list[Row](), dict[Name, bool | None]()
    for row in rows:
        _, entry = row
        if words.setdefault(_name(entry), entry.present) != entry.present:
            yield part
            part, words = [], {_name(entry): entry.present}
        part.append(row)
    if part:
        yield part
