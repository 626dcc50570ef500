"""A client's own threads, which outlive the application's event loops and exit handlers."""

from __future__ import annotations

import asyncio
import sys
import threading
import time
import weakref
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Sequence
from concurrent.futures import CancelledError, Future, ThreadPoolExecutor
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext, suppress
from functools import partial
from threading import TIMEOUT_MAX, Thread
from typing import Any, Generic, TypeVar

from tallyring._host import process

T = TypeVar("T")
PAUSE_S = 10.0  # the longest that a fork waits for a busy loop, and then for name resolution
THREADS_MAX = 8  # for name resolution, and for `on_refused`


class Background:
    """An event loop on a daemon thread. It starts on first use, and again in a forked child.

    Its threads exit on `stop`, or when nothing refers to it and it has no work.

    Args:
        error_type: raised for a call after `stop`, or a blocking call on the loop itself.
        owner: what the messages of those errors call its user.

    disk: runs blocking calls in order.
    callbacks: runs the application's functions, which a fork does not wait for.
    """

    def __init__(self, error_type: type[Exception], owner: str = "client") -> None:
        self._error_type, self._owner = error_type, owner
        self._is_stopped = False
        self._after_fork()
        process.reset_after_fork(self)
        process.pause_for_fork(self)

    def _after_fork(self) -> None:
        self._lock = process.unpatched("_thread", "RLock")()  # a signal handler may call `close`
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: Thread | None = None
        self.disk, self.callbacks = DaemonExecutor(1), DaemonExecutor(THREADS_MAX)
        self._resolver = DaemonExecutor(THREADS_MAX)

    @contextmanager
    def _paused(self) -> Iterator[None]:
        """Hold the loop between two callbacks, and wait for the names that it is resolving.

        A child would otherwise inherit a held lock, such as that of an import or of `getaddrinfo`.
        """
        arrived, gate = process.new_lock(), process.new_lock()

        def pause() -> None:
            arrived.release()
            gate.acquire()

        arrived.acquire()
        with gate:
            if self._loop is not None and self.is_running and not self.is_current:
                with suppress(RuntimeError):  # it has just closed
                    self._loop.call_soon_threadsafe(pause)
                    arrived.acquire(timeout=PAUSE_S)
                self._resolver.wait_until_idle(PAUSE_S)
            yield

    @property
    def is_current(self) -> bool:
        """Whether the caller runs on this loop."""
        return self._loop is not None and self._loop is process.running_loop()

    @property
    def is_running(self) -> bool:
        """Whether it was started in this process, and not stopped."""
        return self._loop is not None and not self._is_stopped

    def submit(self, coroutine: Coroutine[Any, Any, T]) -> Future[T]:
        """Start a coroutine from any thread."""
        process.notice_fork()
        with self._lock:
            try:
                loop = self._open_loop()
            except self._error_type:
                coroutine.close()
                raise
            return asyncio.run_coroutine_threadsafe(coroutine, loop)

    async def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Await a coroutine from any event loop."""
        return await asyncio.wrap_future(self.submit(coroutine))

    def wait(self, function: Callable[[], Awaitable[T]], timeout_s: float | None = None) -> T:
        """Call an async function on the loop, in the caller's context, and block until it returns.

        Raises:
            TimeoutError: `timeout_s` elapsed. Like Ctrl-C, that cancels the call.
            concurrent.futures.CancelledError: another thread stopped the loop.
        """
        process.notice_fork()
        if self.is_current:
            text = f"a blocking call is not possible on the {self._owner}'s own loop"
            raise self._error_type(text)
        call = _BlockingCall(function)
        try:
            with self._lock:
                loop = self._open_loop()
                loop.call_soon_threadsafe(call.start, loop)
            with _waiting_for_thread():
                call.wait(timeout_s)
        except BaseException:  # including Ctrl-C
            if self._loop is not None:
                with suppress(RuntimeError):  # it has closed
                    self._loop.call_soon_threadsafe(call.cancel)
            raise
        return call.result()

    def stop(self) -> Future[None] | None:
        """Cancel what still runs. The result, if any, completes when the loop is closed."""
        with self._lock:
            self._is_stopped = True
        if self._loop is None:
            return None
        if self._finalizer.detach():  # calling it has no effect in exit handlers
            self._loop.call_soon_threadsafe(self._loop.stop)
        return self._closed

    def join(self) -> None:
        """Stop, and block until the thread has exited.

        Under gevent it polls. A thread that exits can take the wake-up of a patched lock with it,
        so waiting for the future of `stop` might never end.
        """
        if self.stop() and _is_patched():
            while self._until_closed.locked():
                time.sleep(0.001)
        if self._thread is not None:
            self._thread.join()

    def _open_loop(self) -> asyncio.AbstractEventLoop:
        """The caller holds the lock until it has scheduled its work, which so precedes a stop."""
        if self._is_stopped:
            raise self._error_type(f"this {self._owner} is closed")
        return self._loop or self._start()

    def _start(self) -> asyncio.AbstractEventLoop:
        self._closed, created = Future[None](), process.unpatched("queue", "SimpleQueue")()
        self._closed.set_running_or_notify_cancel()
        until_closed = self._until_closed = process.new_lock()
        until_closed.acquire()
        self._closed.add_done_callback(lambda _: until_closed.release())
        executors = self._resolver, self.disk, self.callbacks
        self._thread = _start_thread(partial(_serve, created.put, executors, self._closed))
        loop: asyncio.AbstractEventLoop | OSError = created.get()
        if isinstance(loop, OSError):
            raise loop
        self._finalizer = weakref.finalize(self, loop.call_soon_threadsafe, loop.stop)
        self._finalizer.atexit = False
        self._loop = loop
        return loop


class _BlockingCall(Generic[T]):
    """A task whose caller waits on a plain lock. `start` and `cancel` run on the loop.

    `run_coroutine_threadsafe` would add a second future, a condition variable and a turn of the
    loop to every call. The coroutine is created on the loop, so Ctrl-C cannot leave it unawaited.
    """

    def __init__(self, function: Callable[[], Awaitable[T]]) -> None:
        self._function = function
        self._task: asyncio.Task[None] | None = None
        self._result: T
        self._error: BaseException | None = None
        self._unfinished = threading.Lock()  # gevent replaces it with one that yields
        self._unfinished.acquire()

    def start(self, loop: asyncio.AbstractEventLoop) -> None:
        self._task = loop.create_task(self._run())
        self._task.add_done_callback(self._cancelled_before_run)

    def cancel(self) -> None:
        if self._task is not None:
            self._task.cancel()

    def wait(self, timeout_s: float | None) -> None:
        if not self._unfinished.acquire(timeout=-1 if timeout_s is None else timeout_s):
            raise TimeoutError

    def result(self) -> T:
        if self._error is None:
            return self._result
        try:
            raise self._error
        finally:
            self._error = None  # its traceback refers to this object, and to the client

    async def _run(self) -> None:
        assert self._task is not None
        self._task.remove_done_callback(self._cancelled_before_run)
        try:
            self._result = await self._function()
        except asyncio.CancelledError:
            self._error = CancelledError()
        except BaseException as error:  # noqa: BLE001 -- the caller gets it
            self._error = error
        self._unfinished.release()

    def _cancelled_before_run(self, _task: object) -> None:
        self._error = CancelledError()
        self._unfinished.release()


def _serve(
    created: Callable[[object], None], executors: Sequence[DaemonExecutor], closed: Future[None]
) -> None:
    """Run a loop until it is stopped. `asyncio.Runner` would start a thread to close it.

    The first executor is the loop's default. All are shut down at the end.
    """
    try:
        loop = asyncio.new_event_loop()  # gevent binds its sockets to the thread that creates them
    except OSError as error:
        created(error)
        return
    created(loop)
    loop.set_default_executor(executors[0])
    # asyncio allocates 256 KiB for every read. Until glibc has freed a larger block, it maps and
    # unmaps each of them, which costs about 6% of a call.
    bytes(2**19)
    try:
        with closing(loop):
            loop.run_forever()
            _cancel_tasks(loop)
            loop.run_until_complete(loop.shutdown_asyncgens())
            _cancel_tasks(loop)  # collecting a dropped client starts one, from another thread
    finally:
        for executor in executors:
            executor.shutdown()
        closed.set_result(None)


def _cancel_tasks(loop: asyncio.AbstractEventLoop) -> None:
    while tasks := asyncio.all_tasks(loop):
        for task in tasks:
            task.cancel()
        loop.run_until_complete(asyncio.wait(tasks))


def _start_thread(target: Callable[[], None]) -> Thread | None:
    """Under gevent, a Thread is a greenlet, and the application would see its running loop."""
    if _is_patched():
        process.unpatched("_thread", "start_new_thread")(target, ())
        return None
    thread = Thread(target=target, name="tallyring", daemon=True)
    thread.start()
    return thread


def _waiting_for_thread() -> AbstractContextManager[object]:
    """Without a timer, gevent takes a wait for another thread for a deadlock."""
    if not _is_patched():
        return nullcontext()
    timer: AbstractContextManager[object] = sys.modules["gevent"].Timeout(TIMEOUT_MAX)
    return timer


def _is_patched() -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return bool(monkey and monkey.is_module_patched("threading"))


class DaemonExecutor(ThreadPoolExecutor):
    """Unlike its base class, which asyncio requires, it works at exit and under gevent."""

    def __init__(self, threads_max: int) -> None:
        self._calls = process.unpatched("queue", "SimpleQueue")()
        self._lock = process.new_lock()
        self._threads_max, self._thread_count, self._call_count = threads_max, 0, 0

    def submit(self, function: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        """Queue a call, which cannot be cancelled."""
        future = Future[T]()
        future.set_running_or_notify_cancel()

        def call() -> None:
            try:
                future.set_result(function(*args, **kwargs))
            except BaseException as error:  # noqa: BLE001 -- the future's reader gets it
                future.set_exception(error)
            with self._lock:
                self._call_count -= 1

        with self._lock:
            self._call_count += 1
            if self._thread_count < min(self._call_count, self._threads_max):
                with suppress(RuntimeError):  # Python 3.12 starts no threads at exit
                    _start_thread(self._work)
                    self._thread_count += 1
            if self._thread_count:
                self._calls.put(call)
                return future
        call()
        return future

    def wait_until_idle(self, timeout_s: float) -> None:
        """Block until no call is queued or running, without yielding to other greenlets."""
        sleep, deadline_s = process.unpatched("time", "sleep"), time.monotonic() + timeout_s
        while self._call_count and time.monotonic() < deadline_s:
            sleep(0.001)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:  # noqa: ARG002
        """Let the threads exit after the queued calls. Later calls run in their caller."""
        with self._lock:
            for _ in range(self._thread_count):
                self._calls.put(None)
            self._threads_max = self._thread_count = 0

    def _work(self) -> None:
        while call := self._calls.get():
            call()
            del call  # an idle thread must not keep its client alive
