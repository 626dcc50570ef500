"""Sends queued and tallied entries in the background, and reports those that are rejected."""

from __future__ import annotations

import asyncio
import inspect
import logging
import threading
import time
import weakref
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator, Sequence
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial
from pathlib import Path
from typing import Any, ParamSpec, TypeVar

from tallyring._host import process
from tallyring._host.background import Background
from tallyring._http.transport import Guard
from tallyring._outbox.outbox import Inaccessible, Outbox
from tallyring.answers import Written
from tallyring.arguments import entry_error
from tallyring.entry import Clock, Entry, apply_clock
from tallyring.errors import (
    Refused,
    TallyringError,
    Unavailable,
    UnknownBoard,
    Unreachable,
)
from tallyring.tally import Tally

BATCH = 1_000
TALLY_S = 1.0
AGAIN_S = 1.0  # before a temporary rejection is retried, and between checks of an idle file
POLL_S = 0.1  # between checks for other processes' progress while entries are queued
SCAN_S = 60.0  # between searches for abandoned outbox files
BOARD_ARRIVES_MS = 60_000  # a new board may not have reached a region yet
EXIT_GRACE_S = 30.0  # beyond `timeout_s`, for `on_refused`, which must not prevent the exit

P = ParamSpec("P")
T = TypeVar("T")
Name = tuple[str, str, str | None]
Row = tuple[int, Entry]
OnRefused = Callable[[Entry, TallyringError], Awaitable[None] | None]
OnLate = Callable[[Entry, Written], Awaitable[None] | None]
Send = Callable[[Sequence[Entry], Guard], Coroutine[Any, Any, Sequence[Written | Refused]]]

_log = logging.getLogger("tallyring")


class Delivery:
    """Sends entries on the client's own loop, oldest first. Any thread or loop may call it.

    An entry leaves the outbox when a region has accepted it, or when `on_refused` has returned.
    If the disk is full it stays there, and this process keeps its claim so that nobody resends it.
    """

    def __init__(
        self,
        background: Background,
        send: Send,
        *,
        path: Path | None = None,
        on_refused: OnRefused | None = None,
        on_late: OnLate | None = None,
        clock: Clock | None = None,
        timeout_s: float = 10.0,
    ) -> None:
        self._background, self._send, self._path = background, send, path
        self._on_refused, self._clock, self._timeout_s = on_refused, clock, timeout_s
        self._on_late = on_late
        self._last_warning = ""
        self.tally = Tally(self._on_first_tally)
        self.is_closed = False
        self._after_fork()
        process.reset_after_fork(self)

    def _after_fork(self) -> None:
        """Start with empty state in a child process. The parent sends the entries in its memory."""
        self._lock = process.new_lock()
        self._outbox: Outbox
        self._is_started = self._is_finished = self._has_timed_out = False
        self._application_loop: asyncio.AbstractEventLoop | None = None
        self._main_loop: asyncio.AbstractEventLoop | None = None
        self._loop_end: object = None
        self._done: set[int] = set()  # numbers of entries that are to be removed
        self._sending: asyncio.Task[None] | None = None
        self._filled, self._progressed = asyncio.Event(), asyncio.Event()
        self._queueing, self._ending = asyncio.Lock(), asyncio.Lock()

    def start(self) -> None:
        """Open the outbox on first use in this process, and note the caller's event loop."""
        if not self._is_started:
            with self._lock:
                if not self._is_started:
                    self._outbox = Outbox(self._path)
                    self._background.submit(_watch(weakref.ref(self), self._path is not None))
                    self._is_started = True
            process.finish_at_exit(self)
        loop = process.running_loop()
        self._application_loop = loop or self._application_loop
        # Loops in other threads may last for one request, which must not wait for a flush.
        if (
            loop not in (None, self._main_loop)
            and not self._background.is_current
            and _is_main_thread()
        ):
            self._main_loop = loop
            self._loop_end = process.at_loop_end(partial(_settle, weakref.ref(self)))

    def open(self) -> None:
        """Like `start`, but raise also if the file is inaccessible."""
        self.start()
        self._outbox.open()

    async def would_overtake(self, entries: Iterable[Entry]) -> bool:
        """Whether an entry has the board, member and actor of one that is queued."""
        with_actors = [entry for entry in entries if entry.actor is not None]
        if not with_actors:
            return False
        done = {*self._done}
        return await self._on_disk(
            any, (self._outbox.numbers(len(done) + 1, entry) - done for entry in with_actors)
        )

    async def put(self, entries: Sequence[Entry]) -> None:
        """Queue entries. They are stored and sent even if the caller is cancelled.

        Raises:
            OutboxFull, TallyringError: none of them was queued.
        """
        self.start()
        for entry in entries:
            apply_clock(entry, self._clock)

        def store() -> None:
            if self.is_closed:
                raise TallyringError("this client is closed")
            self._outbox.put(entries)
            self._background.submit(self._wake())

        await self._on_disk(store)
        process.finish_if_exiting()

    async def flush(self) -> None:
        """Wait until everything that was tallied or queued so far is sent."""
        if self._is_started:
            await self._background.run(self._flush())

    async def close(self) -> None:
        """Flush for at most `timeout_s`, close the outbox, and report what it does not keep."""
        if self._is_started and self._background.is_running:
            await asyncio.shield(asyncio.wrap_future(self._background.submit(self._close())))
        self.is_closed = True
        self.tally.take(closing=True)

    def finish(self) -> None:
        """Like `close`, but for the end of the process: it blocks, and later writes still work."""
        if self._is_started and self._background.is_running:
            self.release_current_loop()
            timeout_s = min(self._timeout_s + EXIT_GRACE_S, threading.TIMEOUT_MAX)
            self._background.wait(self._finish, timeout_s)

    def release_current_loop(self) -> None:
        """Stop running callbacks on the caller's event loop, which it is about to block."""
        if self._application_loop is process.running_loop():
            self._application_loop = None

    async def _on_disk(self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        return await asyncio.wrap_future(self._background.disk.submit(function, *args, **kwargs))

    def _on_first_tally(self) -> None:
        self.start()
        self._background.submit(self._queue_tallies_soon())
        process.finish_if_exiting()

    # The remaining methods run on the background loop.

    async def _flush(self) -> None:
        await asyncio.shield(self._queue_tallies())
        last = await self._on_disk(self._outbox.last_number)
        while not self.is_closed and await self._first_unsent() <= last:
            self._progressed.clear()
            await self._wake()
            await self._progressed.wait()

    async def _first_unsent(self) -> float:
        done = {*self._done}
        numbers = await self._on_disk(self._outbox.numbers, len(done) + 1)
        return min(numbers - done, default=float("inf"))

    async def _try_flush(self) -> None:
        """Flush for at most `timeout_s`. After a timeout, do not wait again until a send works."""
        try:
            async with asyncio.timeout(0 if self._has_timed_out else self._timeout_s):
                await self._flush()
        except TimeoutError:
            self._has_timed_out = True
        except TallyringError as error:
            _log.warning("cannot flush: %s", error)

    async def _close(self) -> None:
        async with self._ending:
            if not self.is_closed:
                self._has_timed_out = False
                await self._try_flush()
                self.is_closed = True  # also to `on_refused`, which may still be called
                await self._give_up()
                await self._on_disk(self._outbox.close)

    async def _finish(self) -> None:
        self._is_finished = True
        async with self._ending:
            if not self.is_closed:
                await self._try_flush()
                await self._give_up()

    async def _end_loop(self) -> None:
        """Flush, and call `on_refused` while the resources of the application's loop exist."""
        async with self._ending:
            if not self.is_closed:
                await self._try_flush()
                if self._has_timed_out and self._on_refused and not self._path:
                    await self._give_up("event loop ended")
                    self._has_timed_out = False  # the next loop's entries get their own attempt

    async def _give_up(self, reason: str = "client closed") -> None:
        """Stop sending, and report the entries that exist only in memory."""
        with suppress(TallyringError):
            await self._queue_tallies()
        while self._sending is not None and not self._sending.done():
            self._sending.cancel()  # again if a callback swallows the cancellation
            await asyncio.wait([self._sending], timeout=AGAIN_S)
        # Take them in one step, before another thread's write can restart the sending.
        rows = [] if self._path else await self._on_disk(self._outbox.take)
        unsent = [entry for number, entry in rows if number not in self._done]
        await self._remove_done()
        self._progressed.set()
        for entry in unsent + self.tally.take(closing=self.is_closed):
            await self._hand_back(entry, Unreachable(f"{reason} before the entry was sent"))

    async def _queue_tallies_soon(self) -> None:
        await asyncio.sleep(TALLY_S)
        with suppress(TallyringError):
            await self._queue_tallies()

    async def _queue_tallies(self) -> None:
        """Move the tallies into the outbox. If that fails they stay in memory, and are retried."""
        async with self._queueing:
            if not (entries := self.tally.take()):
                return
            for entry in entries:
                apply_clock(entry, self._clock)
            try:
                await self._on_disk(self._outbox.put, entries)
            except Exception as error:
                _log.warning("cannot queue tallies; keeping them in memory: %s", error)
                self.tally.restore(entries)
                self._background.submit(self._queue_tallies_soon())
                raise
        await self._wake()

    async def _wake(self) -> None:
        self._filled.set()
        if not self.is_closed and (self._sending is None or self._sending.done()):
            self._sending = asyncio.create_task(self._empty_outbox())

    async def _empty_outbox(self) -> None:
        while self._filled.is_set():
            self._filled.clear()
            try:
                pause_s = await self._send_if_claimed()
            except Inaccessible as error:
                self._warn_once(f"writes cannot be queued: {error}")
                pause_s = None  # `_watch` tries again
            except Exception as error:  # noqa: BLE001 -- delivery must continue after any error
                _log.warning("delivery failed; entries stay queued: %r", error)
                pause_s = AGAIN_S
            self._progressed.set()
            if pause_s is not None:
                await asyncio.sleep(pause_s)
                self._filled.set()

    async def _send_if_claimed(self) -> float | None:
        """Send unless another process does. Returns the pause before another pass, if needed."""
        if not await self._on_disk(self._outbox.last_number):
            return None
        try:
            if not await self._on_disk(self._outbox.claim):
                return POLL_S
            await self._remove_done()
            again, retry_at = set[Name](), time.monotonic() + AGAIN_S
            number = await self._send_after(0, again)
            while (again or self._done) and time.monotonic() < retry_at:
                # New entries do not wait for those that were rejected temporarily.
                with suppress(TimeoutError):
                    async with asyncio.timeout(POLL_S):
                        await self._filled.wait()
                self._filled.clear()
                number = await self._send_after(number, again)
            return 0 if again or self._done else None
        finally:
            if not self._done:
                self._background.disk.submit(self._outbox.release)

    async def _send_after(self, number: int, again: set[Name]) -> int:
        """Send the entries after a sequence number once, and return the last number."""
        while rows := await self._on_disk(self._outbox.after, number, BATCH):
            number = rows[-1][0]
            valid = []
            for place, entry in (row for row in rows if row[0] not in self._done):
                if (error := entry_error(entry)) is None:
                    valid.append((place, entry))
                elif await self._hand_back(entry, error):  # an older client stored it
                    self._done.add(place)
                else:
                    again.add(("", "", None))  # its own name may not be hashable
            if len(valid) < len(rows):
                await self._remove_done()
            for part in _parts(valid):
                await self._send_part(part, again)
            self._progressed.set()
            if len(rows) < BATCH:
                break
        return number

    async def _send_part(self, part: Sequence[Row], again: set[Name]) -> None:
        """Send entries in one request, and add the names of those that are to be sent again.

        An actor's like or unlike waits while its previous one is unsent. Otherwise the previous one
        would arrive last, and win.
        """
        ready = [row for row in part if row[1].actor is None or _name(row[1]) not in again]
        if not ready:
            return
        sending = self._send([entry for _, entry in ready], self._require_claim)
        # This task has the trace and the baggage of whichever caller happened to start it.
        answers = await asyncio.create_task(sending, context=Context())
        outcomes = [(*row, answer) for row, answer in zip(ready, answers, strict=True)]
        done = {place for place, _, answer in outcomes if isinstance(answer, Written)}
        for _, entry, answer in outcomes:
            if isinstance(answer, Written) and answer.late:
                _log.warning("entry arrived too late for %s: %s", ", ".join(answer.late), entry)
        try:
            for place, entry, answer in outcomes:
                if isinstance(answer, Written):
                    if answer.late and self._on_late:
                        await self._call("on_late", self._on_late, entry, answer)
                elif await self._is_refused(entry, answer):
                    done.add(place)
                else:
                    again.add(_name(entry))
        finally:  # accepted entries are done even if `close` interrupts a callback
            self._done |= done
            self._has_timed_out &= not done
        await self._remove_done()

    async def _require_claim(self) -> None:
        """The next sender may have delivered these entries, and later ones that they would undo."""
        if not await self._on_disk(self._outbox.renew):
            raise TallyringError("this process stalled, and another took over the outbox")

    async def _remove_done(self) -> None:
        """Remove finished entries from the outbox. If that fails, they are remembered as done."""
        if not (done := {*self._done}):
            return
        try:
            await self._on_disk(self._outbox.remove, list(done))
        except TallyringError as error:
            _log.warning(
                "cannot remove %s sent entries from the outbox: %s", len(self._done), error
            )
        else:
            self._done -= done

    async def _is_refused(self, entry: Entry, error: Refused) -> bool:
        """Pass a permanent rejection to `on_refused`. Returns whether the entry is finished."""
        assert isinstance(entry.at, int)
        arrives = entry.at > (self._clock or time.time)() * 1000 - BOARD_ARRIVES_MS
        if isinstance(error, Unavailable):
            return False
        if isinstance(error, UnknownBoard) and arrives:
            self._warn_once(f"retrying for one minute in case the board is new: {error}")
            return False
        return await self._hand_back(entry, error)

    def _warn_once(self, message: str) -> None:
        if message != self._last_warning:
            self._last_warning = message
            _log.warning("%s", message)

    async def _hand_back(self, entry: Entry, error: TallyringError) -> bool:
        if self._on_refused is None:
            _log.error("entry dropped: %s: %s", error, entry)
            return True
        return await self._call("on_refused", self._on_refused, entry, error)

    async def _call(
        self, name: str, callback: Callable[[Entry, T], object], entry: Entry, outcome: T
    ) -> bool:
        """Run one of the application's callbacks, and return whether it succeeded."""
        try:
            if inspect.iscoroutinefunction(callback):
                await _run_on(self._application_loop, callback(entry, outcome))
            else:
                call = partial(copy_context().run, callback, entry, outcome)
                await asyncio.get_running_loop().run_in_executor(self._background.callbacks, call)
        except Exception:  # noqa: BLE001 -- the application's code may raise anything
            _log.exception("%s failed for %s", name, entry)
            return False
        return True


async def _watch(reference: weakref.ref[Delivery], is_shared: bool) -> None:
    """Send what other processes leave in the file, without keeping an unused client alive."""
    scan_at = time.monotonic()
    while is_shared and (delivery := reference()) and not delivery.is_closed:
        delivery._background.disk.submit(delivery._outbox.renew)
        if time.monotonic() >= scan_at:
            scan_at = time.monotonic() + SCAN_S
            delivery._background.disk.submit(delivery._outbox.report_abandoned)
        if not delivery._is_finished:
            await delivery._wake()
        del delivery
        await asyncio.sleep(AGAIN_S)


async def _settle(reference: weakref.ref[Delivery]) -> None:
    """Flush without closing, because the program may use the client in another loop."""
    if (delivery := reference()) and delivery._is_started and not delivery.is_closed:
        delivery._application_loop = asyncio.get_running_loop()
        await asyncio.shield(asyncio.wrap_future(delivery._background.submit(delivery._end_loop())))


async def _run_on(loop: asyncio.AbstractEventLoop | None, call: Coroutine[Any, Any, T]) -> T:
    """Run a callback on the application's loop, whose resources it may use, while that runs."""
    if loop is None or not loop.is_running():
        return await call
    future = asyncio.wrap_future(asyncio.run_coroutine_threadsafe(call, loop))
    try:
        while not future.done() and loop.is_running():
            await asyncio.wait([future], timeout=POLL_S)
    finally:
        future.cancel()
    if future.cancelled():
        raise TallyringError("its event loop stopped")
    return future.result()


def _is_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()


def _name(entry: Entry) -> Name:
    return entry.board, entry.member, entry.actor


def _parts(rows: Iterable[Row]) -> Iterator[list[Row]]:
    """Split rows between an actor's like and unlike, since one request could reject only one."""
    part, words = list[Row](), dict[Name, bool | None]()
    for row in rows:
        _, entry = row
        if words.setdefault(_name(entry), entry.present) != entry.present:
            yield part
            part, words = [], {_name(entry): entry.present}
        part.append(row)
    if part:
        yield part
