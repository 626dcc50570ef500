"""The hand-over of work to the client's loop: results, Ctrl-C, timeouts and stops."""

import asyncio
import gc
import signal
import threading
import weakref
from concurrent.futures import CancelledError, ThreadPoolExecutor
from contextlib import suppress
from contextvars import ContextVar

import pytest
from tallyring import TallyringError
from tallyring._host.background import Background

trace = ContextVar("trace", default="none")


@pytest.fixture
def background():
    loop = Background(TallyringError)
    yield loop
    loop.join()


def test_interrupted_call_leaves_no_unawaited_coroutine(background, monkeypatch, recwarn):
    def interrupt(*_):
        raise KeyboardInterrupt

    monkeypatch.setattr(Background, "_open_loop", interrupt)
    with pytest.raises(KeyboardInterrupt):
        background.wait(lambda: asyncio.sleep(0))
    gc.collect()
    assert [str(each.message) for each in recwarn if each.category is RuntimeWarning] == []


def test_call_runs_in_a_copy_of_the_callers_context(background):
    async def replace_trace():
        return trace.set("inner").old_value

    token = trace.set("outer")
    assert (background.wait(replace_trace), trace.get()) == ("outer", "outer")
    trace.reset(token)
    assert background.wait(lambda: asyncio.to_thread(trace.get)) == "none"


@pytest.mark.parametrize("error", [KeyboardInterrupt, TimeoutError])
def test_ctrl_c_or_a_timeout_cancels_the_call(background, error):
    cancelled, caller = threading.Event(), threading.get_ident()

    async def hang():
        try:
            if error is KeyboardInterrupt:
                await asyncio.sleep(0.05)  # for the caller to block
                signal.pthread_kill(caller, signal.SIGUSR1)
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            cancelled.set()
            raise

    previous = signal.signal(signal.SIGUSR1, signal.default_int_handler)
    try:
        with pytest.raises(error):
            background.wait(hang, 0.2 if error is TimeoutError else None)
    finally:
        signal.signal(signal.SIGUSR1, previous)
    assert cancelled.wait(10)
    assert background.wait(lambda: asyncio.sleep(0, "next")) == "next"


@pytest.mark.parametrize("has_begun", [True, False])
def test_stop_releases_a_blocked_caller(background, has_begun, monkeypatch):
    begun, loop_blocked, scheduled, stopped = (threading.Event() for _ in range(4))

    async def hang():
        begun.set()
        await asyncio.Event().wait()

    async def block_loop():
        loop_blocked.set()
        stopped.wait(10)

    def submit(coroutine):
        job = Background.submit(background, coroutine)
        scheduled.set()
        return job

    if not has_begun:
        background.submit(block_loop())
        assert loop_blocked.wait(10)
    monkeypatch.setattr(background, "submit", submit)
    with ThreadPoolExecutor() as threads:
        call = threads.submit(background.wait, hang, 10)
        assert (begun if has_begun else scheduled).wait(10)
        background.stop()
        stopped.set()
        assert isinstance(call.exception(), CancelledError)
    assert begun.is_set() == has_begun
    with pytest.raises(TallyringError, match="closed"):
        background.wait(hang)


def test_failed_call_leaves_no_reference_cycle(background):
    class Argument:
        async def fail(self):
            raise LookupError

    argument = Argument()
    reference = weakref.ref(argument)
    gc.disable()
    try:
        with suppress(LookupError):
            background.wait(argument.fail)
        background.wait(lambda: asyncio.sleep(0))  # the loop has finished with the first call
        del argument
        assert reference() is None
    finally:
        gc.enable()
