"""What stops an agent's processes and what does not. CI repeats this on the oldest Python."""

import os
import signal
import subprocess
import sys
from functools import partial

import psutil
import pytest

from cluster.local_ring.agent import free_port
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.local_ring_rig import (
    SETTINGS,
    SUM,
    add,
    all_uploaded,
    assert_no_traceback,
    define,
    show,
)
from tests.waiting import eventually, has_exited

STRAY_SIGNALS = (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)
PIECE_UPLOADER = "agent.backups.piece_upload"
LAYOUTS = pytest.mark.parametrize(("shards", "readers"), [(1, 0), (2, 1)])
# Opening a terminal makes it that of the new session, as a login does.
IN_TERMINAL = 'exec <"$0" >"$0" 2>&1; exec "$@"'


def one_region(shards=1, readers=0, **sections):
    settings = SETTINGS | sections | {"ring": SETTINGS["ring"] | {"shards": shards}}
    if readers:
        settings["agent"] = {"readers": readers, "readers_listen": f"127.0.0.1:{free_port()}"}
        settings["redis"] = {"details": True}
    return LocalRing(["eu"], settings=settings)


def continuous_backups(folder):
    return {"to": str(folder), "continuous": True, "upload_every": "1s"}


def start_in_terminal(agent, terminal, wrapper):
    command = ["sh", "-c", IN_TERMINAL, os.ttyname(terminal), *wrapper]
    command += [sys.executable, "-m", "agent", "--config", agent.config]
    inherited = signal.signal(signal.SIGHUP, signal.SIG_DFL)  # the tests may run under nohup
    try:
        return subprocess.Popen(command, cwd=agent.folder, start_new_session=True)
    finally:
        signal.signal(signal.SIGHUP, inherited)


def process_tree(pid):
    main = psutil.Process(pid)
    return [main, *main.children(recursive=True)]


def command_of(process):
    try:
        return process.cmdline()
    except psutil.Error:
        return []


def processes_named(agent, module):
    return [each for each in process_tree(agent.process.pid) if module in command_of(each)]


@LAYOUTS
async def test_every_process_survives_the_signals_of_log_rotation(
    session, tmp_path, shards, readers
):
    async with one_region(shards, readers, backup=continuous_backups(tmp_path)) as ring:
        agent = ring["eu"]
        await define(session, ring, SUM)
        await all_uploaded(session, agent)
        # A process that makes one copy or check exits by itself.
        before = [
            process
            for process in process_tree(agent.process.pid)
            if (words := command_of(process)) and "agent.backups.upload" not in words
        ]
        assert len(processes_named(agent, PIECE_UPLOADER)) == shards
        for total, number in enumerate(STRAY_SIGNALS, 1):
            for process in before:
                process.send_signal(number)
            await add(session, agent, "ann", 1)
            await show(session, ring, {"ann": total})
        assert [process for process in before if has_exited(process)] == []
        assert await ring.stop("eu") == 0
        assert_no_traceback(agent.log)


@LAYOUTS
@pytest.mark.parametrize("wrapper", [[], ["nohup"]])
async def test_an_agent_stops_cleanly_with_its_terminal(session, shards, readers, wrapper):
    async with one_region(shards, readers) as ring:
        agent = ring["eu"]
        await define(session, ring, SUM)
        await ring.stop("eu")
        window, terminal = os.openpty()
        with start_in_terminal(agent, terminal, wrapper) as process:
            try:
                await eventually(partial(agent.why_not_ready, session), equals="")
                process.send_signal(signal.SIGHUP)  # the terminal is still open
                await add(session, agent, "ann", 1)
                await show(session, ring, {"ann": 1})

                processes = process_tree(process.pid)
                os.close(terminal)
                os.close(window)
                if wrapper:
                    await add(session, agent, "ann", 1)
                    await show(session, ring, {"ann": 2})
                    process.terminate()
                await eventually(lambda: all(map(has_exited, processes)))
            finally:
                process.kill()
        assert process.returncode == 0
        assert any(agent.data_dir.rglob("ranks.rdb"))  # only a clean stop saves the ranks


async def test_a_stop_warns_of_the_writes_that_a_silent_store_lacks(session, tmp_path):
    async with one_region(backup=continuous_backups(tmp_path)) as ring:
        agent = ring["eu"]
        await define(session, ring, SUM)
        await all_uploaded(session, agent)
        (uploader,) = processes_named(agent, PIECE_UPLOADER)
        uploader.suspend()  # like a request that gets no response
        await add(session, agent, "ann", 1)
        assert await ring.stop("eu") == 0
        assert "last_backup_upload_failed" in agent.log.read_text()
        assert_no_traceback(agent.log)
