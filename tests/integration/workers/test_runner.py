"""The rules for every worker: results, errors, stalls, cancellation, priority and exits."""

import asyncio
import math
import os
import signal
import sqlite3
import subprocess
import sys
from contextlib import closing
from functools import partial
from itertools import count
from types import SimpleNamespace
from unittest.mock import Mock

import psutil
import pytest

from agent.errors import AccessDenied, StoreError, Unavailable
from agent.scheduling.job import Job
from agent.workers import priority, runner
from agent.workers.channel import Callback
from agent.workers.runner import CannotStart, Worker, recently_stalled, run_task
from tests.integration.store.test_failed_sync import ROOT
from tests.integration.store.test_flush_beside import can_raise_priority
from tests.integration.workers import tasks
from tests.waiting import eventually

LARGE = bytes(range(256)) * 20_000  # more than a socket buffers
linux_only = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")


@pytest.fixture
def worker():
    with closing(Worker("test", raises=(sqlite3.Error,))) as worker:
        yield worker


async def test_large_arguments_calls_and_results_share_one_process(worker):
    async def reverse(data):
        return data[::-1]

    pid = await worker.run_async(os.getpid)
    with Job() as job:
        function = partial(tasks.reverse_twice, Callback(job, reverse), LARGE)
        assert await worker.run_async(function) == (LARGE[::-1],) * 2
    assert worker.run(os.getpid) == pid != os.getpid()


def test_declared_error_is_raised_unchanged(worker, tmp_path):
    with pytest.raises(sqlite3.OperationalError) as caught:
        worker.run(partial(sqlite3.connect, tmp_path))
    assert caught.value.sqlite_errorcode == sqlite3.SQLITE_CANTOPEN


@pytest.mark.parametrize(
    ("function", "text"),
    [
        (partial(tasks.fail, AccessDenied("forbidden")), "^forbidden$"),
        (partial(tasks.fail, ConnectionError("reset")), "^reset$"),
        (partial(tasks.fail, ValueError("a bug")), "exited with code 1$"),
        (tasks.crash, "exited with code 3$"),
    ],
)
def test_other_failures_are_store_errors_and_replace_the_process(worker, function, text, capfd):
    pid = worker.run(os.getpid)
    with pytest.raises(StoreError, match=text):
        worker.run(function)
    assert not psutil.pid_exists(pid)
    assert ("ValueError: a bug" in capfd.readouterr().err) == ("code 1" in text)
    assert worker.run(os.getpid) != pid


@pytest.mark.parametrize("error", [Unavailable("busy", "no shard"), BrokenPipeError(), EOFError()])
async def test_error_of_a_callback_is_raised_unchanged(error):
    async def fail(_pid):
        raise error

    with Job() as job, pytest.raises(type(error)):
        await run_task("test", partial(tasks.spin, Callback(job, fail)))


def test_process_that_died_between_functions_is_replaced(worker):
    os.kill(pid := worker.run(os.getpid), signal.SIGKILL)
    worker.process.wait()
    assert worker.run(os.getpid) != pid


def test_failed_start_leaks_nothing(worker, monkeypatch):
    monkeypatch.setattr(sys, "executable", "/nonexistent")
    with pytest.raises(CannotStart):
        worker.run(os.getpid)
    assert (worker.process, worker._socket.fileno()) == (None, -1)


@pytest.mark.parametrize(
    "function", [tasks.freeze, tasks.freeze_within_a_message, signal.pause, "before its task"]
)
def test_stall_ends_in_an_error_and_an_alarm_that_expires(worker, function, monkeypatch):
    pid = worker.run(os.getpid)
    if function == "before its task":
        os.kill(pid, signal.SIGSTOP)
        function = partial(len, LARGE)
    with monkeypatch.context() as patch:
        patch.setattr(runner, "STALL_S", 0.5)
        with pytest.raises(StoreError, match="no progress"):
            worker.run(function)
    assert not psutil.pid_exists(pid)
    assert worker.run(partial(len, LARGE)) == len(LARGE)
    assert recently_stalled() == ["test"]
    later_s = runner.time.monotonic() + runner.ALARM_S
    monkeypatch.setattr(runner, "time", SimpleNamespace(monotonic=lambda: later_s))
    assert recently_stalled() == []


@linux_only
def test_slow_worker_is_not_stalled(worker, monkeypatch, tmp_path):
    worker.run(os.getpid)
    monkeypatch.setattr(runner, "STALL_S", 2)
    polls, file = count(), tmp_path / "file"

    def check():
        if next(polls) * runner.POLL_S > 2 * runner.STALL_S:
            file.touch()

    worker.run(partial(tasks.wait_for, file), check)
    assert (file.read_text(), recently_stalled()) == ("finished", [])


def test_cpu_time_is_read_from_ps_on_other_systems(monkeypatch):
    monkeypatch.setattr(priority, "sys", SimpleNamespace(platform="darwin"))
    monkeypatch.setattr(subprocess, "check_output", Mock(return_value=b"  61:02.25\n"))
    assert priority.cpu_time_s(os.getpid()) == 3_662.25


async def test_cancelled_task_ends_after_its_process(worker):
    with Job() as job:
        pids = asyncio.Queue()
        task = asyncio.create_task(worker.run_async(partial(tasks.spin, Callback(job, pids.put))))
        pid = await pids.get()
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
    assert not psutil.pid_exists(pid)
    assert await worker.run_async(os.getpid) != pid


@pytest.mark.skipif(not can_raise_priority(), reason="needs CAP_SYS_NICE or RLIMIT_NICE")
async def test_starved_process_leaves_the_idle_class_for_a_while(worker, monkeypatch):
    monkeypatch.setattr(priority, "LOW_S", 1.0)
    worker.nice = 3
    pid = worker.run(os.getpid)
    with Job() as job:
        task = asyncio.create_task(job.run(lambda _: worker.run(signal.pause, job.check, math.inf)))
        for policy in (os.SCHED_IDLE, os.SCHED_OTHER, os.SCHED_IDLE):
            await eventually(partial(os.sched_getscheduler, pid), equals=policy, steady=True)
        assert os.getpriority(os.PRIO_PROCESS, pid) == min(19, os.nice(0) + 3)
        task.cancel()
    await eventually(lambda: not psutil.pid_exists(pid))


AGENT = """
import ctypes, os, sys
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
import psutil
from agent.errors import StoreError
from agent.workers.runner import Worker
from tests.integration.workers import tasks
"""


@pytest.mark.parametrize("outlives", [False, True])
def test_worker_exits_silently_with_a_killed_agent_or_after_its_function(tmp_path, outlives):
    run = f"Worker('w', outlives_agent={outlives}).run(partial(tasks.wait_for, Path(sys.argv[1])))"
    command = sys.executable, "-c", AGENT + run, (file := tmp_path / "file")
    with subprocess.Popen(command, cwd=ROOT, stderr=subprocess.PIPE) as agent:
        assert agent.stderr.readline() == b"waiting\n"
        agent.kill()
        agent.wait()
        if outlives:
            file.touch()
        assert agent.stderr.read() == b""  # ends when the worker exits
    assert not outlives or file.read_text() == "finished"


@linux_only
@pytest.mark.parametrize("then", ["os.getpid", "tasks.crash"])
def test_agent_as_process_1_keeps_no_fork_of_a_worker(then):
    program = f"""{AGENT}
assert ctypes.CDLL(None).prctl(36, 1, 0, 0, 0) == 0  # inherit orphans, as process 1 does
with closing(Worker("w")) as worker, suppress(StoreError):
    worker.run(partial(tasks.fork, {then}))
    assert len(psutil.Process().children(recursive=True)) == 2
print(psutil.Process().children())
"""
    assert subprocess.check_output([sys.executable, "-c", program], cwd=ROOT) == b"[]\n"
