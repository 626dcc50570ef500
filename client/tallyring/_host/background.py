"""A client's own threads, which outlive the application's event loops and exit handlers."""

from __future__ import annotations

import asyncio
import time
import weakref
from collections.abc import Callable, Coroutine, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from functools import partial
from threading import Thread
from typing import Any, TypeVar

from tallyring._host import process
from tallyring._host.scheduling import context_for_loop, current, run_blocking
from tallyring._host.timer import Expired, Timer

T = TypeVar("T")
PAUSE_S = 10.0  # the longest that a fork waits for a busy loop, and then for name resolution
CALLBACK_THREADS_MAX = 8
RESOLVER_THREADS_MAX = 32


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
        self._lock = process.new_reentrant_lock()  # a signal handler may call `close`
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: Thread | None = None
        self.disk, self.callbacks = DaemonExecutor(1), DaemonExecutor(CALLBACK_THREADS_MAX)
        self._resolver = DaemonExecutor(RESOLVER_THREADS_MAX, keeps_threads=False)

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
        """Start a coroutine from any thread, in a copy of the caller's context."""
        process.notice_fork()
        with self._lock:
            try:
                loop = self._open_loop()
            except BaseException:
                coroutine.close()
                raise
            return context_for_loop().run(asyncio.run_coroutine_threadsafe, coroutine, loop)

    def in_thread(self, function: Callable[[], T]) -> Future[T]:
        """Start a DNS lookup on a thread that exits after it. This does not start the loop."""
        return self._resolver.submit(function)

    async def run(self, coroutine: Coroutine[Any, Any, T], timeout_s: float | None = None) -> T:
        """Await a coroutine from any scheduler. It is cancelled with its caller.

        Raises:
            TimeoutError: `timeout_s` elapsed, which also cancels it.
            concurrent.futures.CancelledError: another thread stopped the loop.
        """
        job = self.submit(coroutine)
        try:
            return await current().result_of(job, None if timeout_s is None else Timer(timeout_s))
        except BaseException as error:  # including Ctrl-C
            with suppress(RuntimeError):  # the loop has closed
                job.cancel()
            if isinstance(error, Expired):
                raise TimeoutError from None
            raise
        finally:
            del job  # its error's traceback would otherwise refer back to it

    def wait(
        self, function: Callable[[], Coroutine[Any, Any, T]], timeout_s: float | None = None
    ) -> T:
        """Call an async function on the loop, and block until it returns. See `run` for errors."""
        self.require_other_thread()
        return run_blocking(self.run(function(), timeout_s))

    def require_other_thread(self) -> None:
        """Raise on the loop itself, which a blocking call might wait for."""
        if self.is_current:
            text = f"a blocking call is not possible on the {self._owner}'s own loop"
            raise self._error_type(text)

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
        """Stop, and block until the thread has exited."""
        if closed := self.stop():
            run_blocking(_result_of(closed))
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
        executors = self._resolver, self.disk, self.callbacks
        self._thread = _start_thread(partial(_serve, created.put, executors, self._closed))
        loop: asyncio.AbstractEventLoop | OSError = created.get()
        if isinstance(loop, OSError):
            raise loop
        self._finalizer = weakref.finalize(self, loop.call_soon_threadsafe, loop.stop)
        self._finalizer.atexit = False
        self._loop = loop
        return loop


async def _result_of(job: Future[T]) -> T:
    return await current().result_of(job)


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
    """A patched Thread is a greenlet, and the application would see its running loop."""
    if process.greenlet_library():
        process.unpatched("_thread", "start_new_thread")(target, ())
        return None
    thread = Thread(target=target, name="tallyring", daemon=True)
    thread.start()
    return thread


class DaemonExecutor(ThreadPoolExecutor):
    """Unlike its base class, which asyncio requires, it works at exit and with greenlets.

    Args:
        keeps_threads: idle threads wait for `shutdown`, instead of exiting at once.
    """

    def __init__(self, threads_max: int, *, keeps_threads: bool = True) -> None:
        self._keeps_threads = keeps_threads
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
            with self._lock:
                if not self._keeps_threads and self._call_count < self._thread_count:
                    self._thread_count -= 1
                    return
