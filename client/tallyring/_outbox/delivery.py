"""Sends queued and tallied entries in the background, and reports those that are rejected."""

from __future__ import annotations

import asyncio
import inspect
import logging
import threading
import time
import weakref
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import CancelledError
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from pathlib import Path
from typing import Any, ParamSpec, TypeVar

from tallyring._host import process
from tallyring._host.background import Background
from tallyring._host.scheduling import current, is_blocking
from tallyring._outbox.marks import MarkingSender, Send
from tallyring._outbox.outbox import Inaccessible, Outbox
from tallyring.answers import Written
from tallyring.arguments import entry_error
from tallyring.entry import Clock, Entry, apply_clock
from tallyring.errors import (
    Refused,
    Rejection,
    TallyringError,
    Unavailable,
    Unreachable,
)
from tallyring.tally import Tally

BATCH = 1_000  # entries per request
TALLY_S = 1.0  # for how long tallies accumulate before they are queued
RETRY_S = 1.0  # before a temporary rejection is retried, and between checks of an idle file
POLL_S = 0.1  # between checks for other processes' progress while entries are queued
SCAN_S = 60.0  # between searches for abandoned outbox files
NEW_BOARD_MS = 60_000  # an entry this recent is retried if no region knows its board
EXIT_GRACE_S = 30.0  # added to `timeout_s` at exit; a slower `on_refused` is abandoned

P = ParamSpec("P")
T = TypeVar("T")
Name = tuple[str, str, str | None]  # an entry's board, member and actor
Row = tuple[int, Entry]  # an entry with its sequence number in the outbox
OnRefused = Callable[[Entry, TallyringError], Awaitable[None] | None]
OnLate = Callable[[Entry, Written], Awaitable[None] | None]

_log = logging.getLogger("tallyring")


class Delivery:
    """Sends entries on the client's own loop, oldest first. Any thread or loop may call it.

    An entry leaves the outbox when a region has accepted it, or when `on_refused` has returned.
    Without that callback, a rejected entry is kept apart, so that it does not block the others.

    Of the processes that share an outbox file, only the one with the *claim* sends. If a full disk
    prevents the removal of a sent entry, this process keeps the claim so that no other resends it.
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
        self._sender: MarkingSender
        self._is_started = self._is_exiting = self._flush_timed_out = False
        self._application_loop: asyncio.AbstractEventLoop | None = None
        self._main_loop: asyncio.AbstractEventLoop | None = None
        self._loop_hook: object = None
        self._completed: set[int] = set()  # numbers of entries that only await their removal
        self._sending: asyncio.Task[None] | None = None
        self._has_work, self._progressed = asyncio.Event(), asyncio.Event()
        self._tally_lock, self._shutdown_lock = asyncio.Lock(), asyncio.Lock()

    def start(self) -> None:
        """Open the outbox on first use in this process, and note the caller's event loop."""
        if not self._is_started:
            with self._lock:
                if not self._is_started:
                    self._outbox = Outbox(self._path)
                    self._sender = MarkingSender(self._outbox, self._background, self._send)
                    self._background.submit(_watch(weakref.ref(self), self._path is not None))
                    self._is_started = True
            process.finish_at_exit(self)
        if is_blocking():
            self.release_current_loop()
            return
        loop = process.running_loop()
        self._application_loop = loop or self._application_loop
        # Flush when the main thread's loop ends. A loop in another thread may exist for only one
        # web request, which must not wait for a flush.
        if (
            loop not in (None, self._main_loop)
            and not self._background.is_current
            and threading.current_thread() is threading.main_thread()
        ):
            self._main_loop = loop
            self._loop_hook = process.at_loop_end(partial(_flush_at_loop_end, weakref.ref(self)))

    def open(self) -> None:
        """Like `start`, but raise also if the file is inaccessible."""
        self.start()
        self._outbox.open()

    async def would_overtake(self, entries: Iterable[Entry]) -> bool:
        """Whether an entry has the board, member and actor of one that is queued."""
        with_actors = [entry for entry in entries if entry.actor is not None]
        if not with_actors:
            return False
        completed = {*self._completed}
        limit = len(completed) + 1  # enough to find one entry that is not completed
        unsent = (self._outbox.numbers(limit, entry) - completed for entry in with_actors)
        return await self._on_disk(any, unsent)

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

    async def flush(self, timeout_s: float | None = None) -> None:
        """Wait until everything that was tallied or queued so far is sent."""
        if self._is_started:
            await self._background.run(self._flush(), timeout_s)

    async def rejected(self, *, discard: bool) -> list[Rejection]:
        """The entries that were rejected without `on_refused`. `discard` also removes them."""
        if not self._is_started or self.is_closed:
            return []
        return await self._on_disk(self._outbox.rejected, discard=discard)

    async def close(self) -> None:
        """Flush for at most `timeout_s`, report unsent entries that no file stores, and close."""
        if self._is_started and self._background.is_running:
            with suppress(CancelledError):  # another caller has closed the client meanwhile
                await current().result_of(self._background.submit(self._close()))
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
        return await current().result_of(self._background.disk.submit(function, *args, **kwargs))

    def _on_first_tally(self) -> None:
        self.start()
        self._background.submit(self._queue_tallies_soon())
        process.finish_if_exiting()

    # The remaining methods run on the background loop.

    async def _flush(self) -> None:
        await asyncio.shield(self._queue_tallies())
        last_number = await self._on_disk(self._outbox.last_number)
        while not self.is_closed and await self._first_unsent() <= last_number:
            self._progressed.clear()
            await self._wake()
            await self._progressed.wait()

    async def _first_unsent(self) -> float:
        completed = {*self._completed}
        numbers = await self._on_disk(self._outbox.numbers, len(completed) + 1)
        return min(numbers - completed, default=float("inf"))

    async def _try_flush(self) -> None:
        """Flush for at most `timeout_s`. After a timeout, skip the wait until a send succeeds."""
        try:
            async with asyncio.timeout(0 if self._flush_timed_out else self._timeout_s):
                await self._flush()
        except TimeoutError:
            self._flush_timed_out = True
        except TallyringError as error:
            _log.warning("cannot flush: %s", error)

    async def _close(self) -> None:
        async with self._shutdown_lock:
            if not self.is_closed:
                self._flush_timed_out = False
                await self._try_flush()
                self.is_closed = True  # first, so that `on_refused` cannot queue more entries
                await self._stop_sending()
                await self._on_disk(self._outbox.close)

    async def _finish(self) -> None:
        self._is_exiting = True
        async with self._shutdown_lock:
            if not self.is_closed:
                await self._try_flush()
                await self._stop_sending()

    async def _end_loop(self) -> None:
        """Flush, and call `on_refused` while the resources of the application's loop exist."""
        async with self._shutdown_lock:
            if not self.is_closed:
                await self._try_flush()
                if self._flush_timed_out and self._on_refused and not self._path:
                    await self._stop_sending("event loop ended")
                    self._flush_timed_out = False  # the next loop's entries get their own attempt

    async def _stop_sending(self, reason: str = "client closed") -> None:
        """Stop sending, and pass the entries that exist only in memory to `on_refused`."""
        with suppress(TallyringError):
            await self._queue_tallies()
        while self._sending is not None and not self._sending.done():
            self._sending.cancel()  # repeated, because a callback may swallow the cancellation
            await asyncio.wait([self._sending], timeout=RETRY_S)
        # Remove the entries in one step, before another thread's write can restart the sending.
        rows = [] if self._path else await self._on_disk(self._outbox.take)
        unsent = [entry for number, entry in rows if number not in self._completed]
        await self._remove_completed()
        self._progressed.set()
        for entry in unsent + self.tally.take(closing=self.is_closed):
            error = Unreachable(f"{reason} before the entry was sent")
            if self._on_refused is None:
                _log.error("entry dropped: %s: %s", error, entry)
            else:
                await self._run_callback("on_refused", self._on_refused, entry, error)

    async def _queue_tallies_soon(self) -> None:
        await asyncio.sleep(TALLY_S)
        with suppress(TallyringError):
            await self._queue_tallies()

    async def _queue_tallies(self) -> None:
        """Move the tallies into the outbox. If that fails they stay in memory, and are retried."""
        async with self._tally_lock:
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
        self._has_work.set()
        if not self.is_closed and (self._sending is None or self._sending.done()):
            self._sending = asyncio.create_task(self._drain_outbox())

    async def _drain_outbox(self) -> None:
        while self._has_work.is_set():
            self._has_work.clear()
            try:
                pause_s = await self._send_if_claimed()
            except Inaccessible as error:
                self._warn_once(f"writes cannot be queued: {error}")
                pause_s = None  # `_watch` tries again
            except Exception as error:  # noqa: BLE001 -- delivery must continue after any error
                _log.warning("delivery failed; entries stay queued: %r", error)
                pause_s = RETRY_S
            self._progressed.set()
            if pause_s is not None:
                await asyncio.sleep(pause_s)
                self._has_work.set()

    async def _send_if_claimed(self) -> float | None:
        """Make one pass over the outbox. Returns the pause before the next, or None if done."""
        if not await self._on_disk(self._outbox.last_number):
            return None
        try:
            if not await self._on_disk(self._outbox.claim):
                return POLL_S  # another process is sending
            await self._remove_completed()
            to_retry = set[Name]()
            retry_at = time.monotonic() + RETRY_S
            number = await self._send_after(0, to_retry)
            while (to_retry or self._completed) and time.monotonic() < retry_at:
                # Until the retry is due, send new entries, which must not wait for it.
                with suppress(TimeoutError):
                    async with asyncio.timeout(POLL_S):
                        await self._has_work.wait()
                self._has_work.clear()
                number = await self._send_after(number, to_retry)
            return 0 if to_retry or self._completed else None
        finally:
            if not self._completed:
                self._background.disk.submit(self._outbox.release)

    async def _send_after(self, last_number: int, to_retry: set[Name]) -> int:
        """Try each entry after a sequence number once, and return the last number that was read."""
        while rows := await self._on_disk(self._outbox.after, last_number, BATCH):
            last_number, _ = rows[-1]
            valid = []
            for number, entry in rows:
                if number in self._completed:
                    continue
                error = entry_error(entry)  # older clients stored entries without validating them
                if error is None:
                    valid.append((number, entry))
                elif not await self._reject({number: Rejection(entry, error)}):
                    to_retry.add(("", "", None))  # a placeholder: its fields may not be hashable
            if len(valid) < len(rows):
                await self._remove_completed()
            for batch in _batches(valid):
                await self._send_batch(batch, to_retry)
            self._progressed.set()
            if len(rows) < BATCH:
                break
        return last_number

    async def _send_batch(
        self, batch: Sequence[Row], to_retry: set[Name], *, without_keys: bool = False
    ) -> None:
        """Send entries, and add the names of those that need a retry to `to_retry`.

        An actor's like or unlike waits while its previous one is unsent. Otherwise the previous one
        would arrive last, and win.
        """
        ready = {
            number: entry
            for number, entry in batch
            if entry.actor is None or _name(entry) not in to_retry
        }
        if not ready:
            return
        results, expired = await self._sender.send(ready, without_keys=without_keys)
        accepted, late, rejections = set[int](), list[tuple[Entry, Written]](), {}
        for number, result in results.items():
            entry = ready[number]
            if isinstance(result, Written):
                accepted.add(number)
                if result.late:
                    _log.warning("entry arrived too late for %s: %s", ", ".join(result.late), entry)
                    late.append((entry, result))
            elif self._is_temporary(entry, result):
                to_retry.add(_name(entry))
            else:
                rejections[number] = Rejection(entry, result)
        try:
            if self._on_late is not None:
                for entry, written in late:
                    await self._run_callback("on_late", self._on_late, entry, written)
            reported = await self._reject(rejections)
        finally:  # accepted entries are completed even if `close` interrupts a callback
            self._completed |= accepted
        if accepted or reported:
            self._flush_timed_out = False
        to_retry.update(_name(ready[number]) for number in rejections.keys() - reported)
        await self._remove_completed()
        if expired:
            rows = [(number, ready[number]) for number in expired]
            await self._send_batch(rows, to_retry, without_keys=True)

    async def _remove_completed(self) -> None:
        """Remove completed entries from the outbox. If that fails, later passes skip them."""
        if not (completed := {*self._completed}):
            return
        try:
            await self._on_disk(self._outbox.remove, list(completed))
        except TallyringError as error:
            _log.warning(
                "cannot remove %s sent entries from the outbox: %s", len(self._completed), error
            )
        else:
            self._completed -= completed

    def _is_temporary(self, entry: Entry, error: Refused) -> bool:
        if error.code != "unknown_board":
            return isinstance(error, Unavailable)
        assert isinstance(entry.at, int)
        is_recent = entry.at > (self._clock or time.time)() * 1000 - NEW_BOARD_MS
        if is_recent or isinstance(error, Unavailable):
            self._warn_once(f"retrying in case the board is new: {error}")
            return True
        return False

    def _warn_once(self, message: str) -> None:
        if message != self._last_warning:
            self._last_warning = message
            _log.warning("%s", message)

    async def _reject(self, rejections: Mapping[int, Rejection]) -> set[int]:
        """Pass entries to `on_refused`, or keep them. Returns the numbers that need no retry."""
        if self._on_refused is None:
            if rejections:
                errors = {number: error for number, (_, error) in rejections.items()}
                await self._on_disk(self._outbox.reject, errors)
            for entry, error in rejections.values():
                _log.error("queued entry rejected: %s: %s", error, entry)
            return {*rejections}
        reported = set[int]()
        for number, (entry, error) in rejections.items():
            if await self._run_callback("on_refused", self._on_refused, entry, error):
                self._completed.add(number)
                reported.add(number)
        return reported

    async def _run_callback(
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
    """Send what other processes leave in the file. The weak reference lets a client be freed."""
    scan_at = time.monotonic()
    while is_shared and (delivery := reference()) and not delivery.is_closed:
        delivery._background.disk.submit(delivery._outbox.renew)
        if time.monotonic() >= scan_at:
            scan_at = time.monotonic() + SCAN_S
            delivery._background.disk.submit(delivery._outbox.report_abandoned)
        if not delivery._is_exiting:
            await delivery._wake()
        del delivery
        await asyncio.sleep(RETRY_S)


async def _flush_at_loop_end(reference: weakref.ref[Delivery]) -> None:
    """Flush without closing, because the program may use the client in another loop."""
    if (delivery := reference()) and delivery._is_started and not delivery.is_closed:
        delivery._application_loop = asyncio.get_running_loop()
        await current().result_of(delivery._background.submit(delivery._end_loop()))


async def _run_on(loop: asyncio.AbstractEventLoop | None, call: Coroutine[Any, Any, T]) -> T:
    """Run a callback on the application's loop if possible, because it may use its resources."""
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


def _name(entry: Entry) -> Name:
    return entry.board, entry.member, entry.actor


def _batches(rows: Iterable[Row]) -> Iterator[list[Row]]:
    """Split rows so that an actor's like and unlike of one member are in different requests.

    An agent could otherwise reject the first and accept the second, which the retry would undo.
    """
    batch: list[Row] = []
    presence_by_name: dict[Name, bool | None] = {}
    for number, entry in rows:
        if presence_by_name.get(_name(entry), entry.present) != entry.present:
            yield batch
            batch = []
            presence_by_name.clear()
        presence_by_name[_name(entry)] = entry.present
        batch.append((number, entry))
    if batch:
        yield batch
