"""An event loop whose clock stands still while there is work, and then jumps to the next timer.

Work is a ready callback or socket, a job in a thread pool, a commit or a Redis command. Other
processes are not observed: a test that waits for one needs real time. So does Redis's own clock.
"""

from __future__ import annotations

import asyncio
import selectors
import sys
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import cache, wraps
from random import Random

from redis.asyncio import Redis

from agent.gossip.incidents import Incidents
from agent.ranks.client import RankClient
from agent.ranks.embedded import EmbeddedValkey
from agent.retention.cutoff import Cutoff
from agent.scheduling import batching, pace
from agent.scheduling.job import Job
from agent.store.brief_reader import BriefReader
from agent.store.commit_queue import CommitQueue
from tests import delays

REAL_CLOCK = time.monotonic
TICK_S = 1e-6  # per iteration of the loop, so that consecutive events have distinct times
QUIET_S = 0.5  # exceeds the longest delay plus the rigs' intervals
IDLE_WITHIN_S = 100


class VirtualLoop(asyncio.SelectorEventLoop):
    def __init__(self):
        self.now_s = time.monotonic()
        self.commit_queues = []
        self.observers = []  # called before each iteration
        self.process_waits = 0  # while there are any, the clock runs at its real speed
        self._jobs = 0
        self._jobs_lock = threading.Lock()
        super().__init__(_Selector(self))

    def time(self):
        return self.now_s

    def add_jobs(self, count):
        """Change the number of jobs that hold the clock. Any thread may call this."""
        with self._jobs_lock:
            self._jobs += count
        if count < 0:
            with suppress(RuntimeError):  # a job can outlive the loop
                self.call_soon_threadsafe(lambda: None)

    @contextmanager
    def blocked(self):
        """Let the clock run while the calling thread waits for the loop."""
        self.add_jobs(-1)
        try:
            yield
        finally:
            self.add_jobs(1)

    def is_busy(self):
        commits = sum(
            queue._thread_is_busy and not queue._gathering and not queue._ended.done()
            for queue in self.commit_queues
        )
        return self._jobs + commits > 0


class _Selector(selectors.DefaultSelector):
    def __init__(self, loop):
        super().__init__()
        self._loop = loop

    def select(self, timeout=None):
        self._loop.now_s += TICK_S
        for observer in self._loop.observers:
            observer()
        # Read this before the sockets: a thread wakes the loop before it stops counting as busy.
        is_busy = self._loop.is_busy()
        events = super().select(0)
        if events or timeout == 0:
            return events
        if is_busy or timeout is None:
            return super().select(None)
        if self._loop.process_waits:
            began_s, events = REAL_CLOCK(), super().select(timeout)
            self._loop.now_s += min(timeout, REAL_CLOCK() - began_s)
            return events
        self._loop.now_s += timeout
        return []


class Gate(threading.Event):
    """An event that blocks one of an agent's threads without stopping the virtual clock."""

    def __init__(self):
        super().__init__()
        self._loop = asyncio.get_running_loop()

    def wait(self, timeout=None):
        if self.is_set():
            return True
        with self._loop.blocked():
            return super().wait(timeout)


@contextmanager
def sampling(read):
    """Collect `read()` before each iteration of the loop, to observe even the briefest state.

    Polling cannot do this: a timer does not fire while there is work, and `sleep(0)` keeps the
    clock from jumping.
    """
    observers, samples = asyncio.get_running_loop().observers, []
    observers.append(lambda: samples.append(read()))
    try:
        yield samples
    finally:
        observers.pop()


async def idle():
    """Run until no agent has changed a cell for two periods, the second one without delays.

    This covers replication, collection and certification, but not work behind a longer timer.
    """
    queues = asyncio.get_running_loop().commit_queues

    async def is_quiet():
        before = [queue.state.lsn for queue in queues]
        await asyncio.sleep(QUIET_S)
        return before == [queue.state.lsn for queue in queues]

    async with asyncio.timeout(IDLE_WITHIN_S):
        while True:
            if await is_quiet():
                with delays.suspended():
                    if await is_quiet():
                        return


def use_virtual_time(monkeypatch, seed):
    """Run the next test on a VirtualLoop, and make the agents' clocks follow it."""
    loop, seeds = VirtualLoop(), Random(seed)
    monkeypatch.setattr("asyncio.events.new_event_loop", lambda: loop)
    monkeypatch.setattr("agent.assembly.SystemRandom", lambda: Random(seeds.random()))
    _replace_clocks(monkeypatch, loop)
    _observe_threads(monkeypatch, loop)
    _observe_redis(monkeypatch, loop)
    return loop


@cache
def _modules_with_clock(_module_count):
    """`time` itself, and the modules that import the name, such as aiohttp's pool."""
    return [
        each for each in [*sys.modules.values()] if "monotonic" in getattr(each, "__dict__", ())
    ]


def _replace_clocks(monkeypatch, loop):
    epoch_ns = time.time_ns() - round(loop.time() * 1e9)
    for constructor in (Cutoff.__init__, Incidents.__init__):
        defaults = [loop.time if d is time.monotonic else d for d in constructor.__defaults__]
        monkeypatch.setattr(constructor, "__defaults__", tuple(defaults))
    for module in _modules_with_clock(len(sys.modules)):
        if module.monotonic is REAL_CLOCK:
            monkeypatch.setattr(module, "monotonic", loop.time)
    monkeypatch.setattr(time, "time_ns", lambda: epoch_ns + round(loop.time() * 1e9))
    monkeypatch.setattr(pace, "SCAN_REST_TIMES", 0)  # it would multiply each delay within a scan
    for name in ("requests", "reads"):  # later tests must not inherit samples from the future
        monkeypatch.setattr(pace, name, pace.RequestRate())
    # Work takes no virtual time, so CPU time is never short.
    monkeypatch.setattr(batching, "read_usage", lambda: batching.Usage(0.0, 0.0))
    monkeypatch.setattr(batching, "cpu", batching.CpuShortage())


def _observe_redis(monkeypatch, loop):
    def add_waits(count):
        loop.process_waits += count

    def observe(owner, name, add):
        method = getattr(owner, name)

        @wraps(method)
        async def observed(*arguments, **options):
            add(1)
            try:
                return await method(*arguments, **options)
            finally:
                add(-1)

        monkeypatch.setattr(owner, name, observed)

    observe(RankClient, "_send", loop.add_jobs)
    observe(Redis, "execute_command", loop.add_jobs)
    observe(EmbeddedValkey, "start", add_waits)
    observe(EmbeddedValkey, "stop", add_waits)


def _observe_threads(monkeypatch, loop):
    submit, start, wait = ThreadPoolExecutor.submit, CommitQueue.start, Job.wait

    def submit_counted(pool, function, /, *arguments, **options):
        result = Future()  # its callbacks run while the job still counts

        def run():
            if result.set_running_or_notify_cancel():
                try:
                    result.set_result(function(*arguments, **options))
                except BaseException as error:  # noqa: BLE001 -- raised by `result`
                    result.set_exception(error)

        loop.add_jobs(1)
        try:
            submit(pool, run).add_done_callback(lambda _: loop.add_jobs(-1))
        except RuntimeError:  # the pool was shut down
            loop.add_jobs(-1)
            raise
        return result

    def start_observed(queue):
        start(queue)
        loop.commit_queues.append(queue)

    def wait_blocked(job, call):
        async def call_blocked():
            with loop.blocked():
                return await call()

        return wait(job, call_blocked)

    monkeypatch.setattr(ThreadPoolExecutor, "submit", submit_counted)
    monkeypatch.setattr(CommitQueue, "start", start_observed)
    monkeypatch.setattr(Job, "wait", wait_blocked)
    monkeypatch.setattr(BriefReader, "is_available", False)  # it waits in real time
