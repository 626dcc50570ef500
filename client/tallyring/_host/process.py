"""Follows what the host does to its process: forks, exits and the ends of event loops."""

from __future__ import annotations

import asyncio
import atexit
import logging
import multiprocessing.util
import os
import sys
import threading
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AbstractContextManager, ExitStack, suppress
from functools import cache
from importlib import import_module
from typing import Any, Literal, Protocol
from weakref import WeakSet, ref


class _Forkable(Protocol):
    def _after_fork(self) -> None: ...


class _Pausable(Protocol):
    def _paused(self) -> AbstractContextManager[None]: ...


class _Finishing(Protocol):
    def finish(self) -> None: ...


_forkables, _unfinished = WeakSet[_Forkable](), WeakSet[_Finishing]()
_inherited: list[object] = []  # finalizing these in a child would affect its parent's sockets
_pid = os.getpid()
_is_exiting = False


def greenlet_library() -> Literal["gevent", "eventlet"] | None:
    """The library that has patched sockets or threads, so that waits must yield to it."""
    monkey = sys.modules.get("gevent.monkey")
    if monkey and any(map(monkey.is_module_patched, ("socket", "threading"))):
        return "gevent"
    patcher = sys.modules.get("eventlet.patcher")
    if patcher and any(map(patcher.is_monkey_patched, ("socket", "thread"))):
        return "eventlet"
    return None


def unpatched(module: str, name: str) -> Any:
    """An attribute of the standard library, as it was before gevent or eventlet replaced it."""
    library = greenlet_library()
    if library == "gevent":
        return sys.modules["gevent.monkey"].get_original(module, name)
    if library == "eventlet":
        return getattr(sys.modules["eventlet.patcher"].original(module), name)
    return getattr(sys.modules.get(module) or import_module(module), name)


def new_lock() -> threading.Lock:
    """A lock between operating system threads. Its holder must not yield to another greenlet."""
    lock: threading.Lock = unpatched("_thread", "allocate_lock")()
    return lock


def new_reentrant_lock() -> threading.RLock:
    """Like `new_lock`, for code that a signal's handler or a finalizer may enter again."""
    lock: threading.RLock = unpatched("_thread", "RLock")()
    return lock


_pausables: list[ref[_Pausable]] = []  # paused in reverse order
_fork_lock, _pauses = new_lock(), ExitStack()


def running_loop() -> asyncio.AbstractEventLoop | None:
    """The calling thread's event loop, if it runs one."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def at_loop_end(callback: Callable[[], Awaitable[None]]) -> AsyncGenerator[None]:
    """Await `callback` once `asyncio.run` has ended all tasks, or on the result's `aclose`.

    The caller must keep the result. `asyncio.run` closes suspended generators after its tasks.
    """

    async def suspended() -> AsyncGenerator[None]:
        try:
            yield
        finally:
            await callback()

    generator = suspended()
    with suppress(StopIteration):
        generator.asend(None).send(None)
    return generator


def reset_after_fork(owner: _Forkable) -> None:
    """Call `owner._after_fork` in each child process, before the child uses it."""
    _forkables.add(owner)


def notice_fork() -> None:
    """Reset inherited state. Calls check too, because a server in C may skip Python's hooks."""
    global _pid, _fork_lock
    if _pid != os.getpid():
        _pid, _fork_lock = os.getpid(), new_lock()
        _inherited.append(_pauses.pop_all())
        _unfinished.clear()
        for owner in [*_forkables]:
            _inherited.append({**vars(owner)})
            owner._after_fork()


def pause_for_fork(owner: _Pausable) -> None:
    """Keep `owner._paused` entered during each fork, so that the child inherits no held lock."""
    _pausables.append(ref(owner, _pausables.remove))


def _before_fork() -> None:
    _fork_lock.acquire()
    _pauses.callback(_fork_lock.release)
    for reference in _pausables[::-1]:
        if owner := reference():
            _pauses.enter_context(owner._paused())


def _after_fork_in_parent() -> None:
    _pauses.pop_all().close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_before_fork, after_in_parent=_after_fork_in_parent, after_in_child=notice_fork
    )


def run_in_worker(callback: Callable[[], None]) -> None:
    """Call now, or after the fork in uWSGI's master, whose children hang if it has threads."""
    uwsgi: Any = sys.modules.get("uwsgi")
    if not hasattr(uwsgi, "worker_id") or uwsgi.worker_id() or uwsgi.mule_id():
        callback()
        return
    earlier_hook = getattr(uwsgi, "post_fork_hook", lambda: None)

    def hook() -> None:
        earlier_hook()
        callback()

    uwsgi.post_fork_hook = hook


def finish_at_exit(owner: _Finishing) -> None:
    """Call `owner.finish` when this process exits, after its non-daemon threads."""
    _unfinished.add(owner)
    if multiprocessing.parent_process() is not None:
        _watch_worker(_pid)


def finish_if_exiting() -> None:
    """Call this after buffering a write: an exit handler may run later than this module's."""
    if _is_exiting and threading.current_thread() is threading.main_thread():
        _finish_all()


@atexit.register
def _exit() -> None:
    global _is_exiting  # noqa: PLW0603 -- the state of the process
    _is_exiting = True
    _finish_all()


def _finish_all() -> None:
    notice_fork()
    for owner in [*_unfinished]:
        try:
            owner.finish()
        except Exception:
            logging.getLogger("tallyring").exception("cannot flush at exit; entries may be lost")


@cache
def _watch_worker(_pid: int) -> None:
    """A forked multiprocessing worker skips `atexit`. It runs finalizers, then joins threads."""

    def finish_after_threads() -> None:
        while others := _application_threads():
            others[0].join()
        _finish_all()

    def target_returned() -> None:
        if _application_threads():
            threading.Thread(
                target=finish_after_threads, name="tallyring-exit", daemon=False
            ).start()
        else:
            _finish_all()

    if multiprocessing.util.is_exiting():
        target_returned()
    else:
        multiprocessing.util.Finalize(None, target_returned, exitpriority=0)


def _application_threads() -> list[threading.Thread]:
    return [
        thread
        for thread in threading.enumerate()
        if thread.is_alive() and not thread.daemon
        if thread is not threading.main_thread() and thread.name != "tallyring-exit"
    ]
