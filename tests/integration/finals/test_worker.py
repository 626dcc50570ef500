"""A job's function in a process: its errors, its cancellation and its priority."""

import asyncio
import os
from functools import partial

import psutil
import pytest

from agent.errors import StoreError, Unavailable
from agent.finals import worker_priority
from agent.finals.worker import run_work
from agent.job import run_job
from tests.integration.store.test_flush_process import can_raise_priority
from tests.waiting import eventually


def run(function, **calls):
    return run_job(partial(run_work, function, calls, in_process=True))


def reject(_work):
    raise ValueError("corrupt")


def crash(_work):
    os._exit(3)


def spin(work):
    work.call("started", os.getpid())
    while True:
        pass


async def test_errors_reach_the_task():
    async def unavailable(_pid):
        raise Unavailable("busy", "no shard")

    with pytest.raises(ValueError, match="corrupt"):
        await run(reject)
    with pytest.raises(StoreError, match="exited with code 3"):
        await run(crash)
    with pytest.raises(Unavailable):
        await run(spin, started=unavailable)


@pytest.mark.skipif(not can_raise_priority(), reason="needs CAP_SYS_NICE or RLIMIT_NICE")
async def test_a_starved_process_leaves_the_idle_class_and_ends_with_its_task(monkeypatch):
    monkeypatch.setattr(worker_priority, "LOW_S", 1.0)
    pids = asyncio.Queue()
    task = asyncio.create_task(run(spin, started=pids.put))
    try:
        psutil.Process(pid := await pids.get()).suspend()
        for policy in (os.SCHED_IDLE, os.SCHED_OTHER, os.SCHED_IDLE):
            await eventually(partial(os.sched_getscheduler, pid), equals=policy, steady=True)
        assert os.getpriority(os.PRIO_PROCESS, pid) > os.getpriority(os.PRIO_PROCESS, 0)
    finally:
        task.cancel()
    await eventually(lambda: not psutil.pid_exists(pid))
