"""The supervisor's loop: it reaps processes that it did not start, and misses no signal."""

import os
import secrets
import socket
import subprocess
import sys

import pytest

from agent.host.systemd import awaits_start, report_started

SCRIPT = """
import os, time
from agent.host.processes import Child, Processes

orphan = os.fork()
if not orphan:
    os._exit(1)

def leave_once_orphan_is_reaped():
    try:
        while True:
            os.kill(orphan, 0)
            time.sleep(0.01)
    except ProcessLookupError:
        return True

processes = Processes(os.open(os.devnull, os.O_RDONLY))
processes.start(Child("shard 0", leave_once_orphan_is_reaped))
raise SystemExit(processes.watch())
"""


def test_unknown_child_is_reaped_and_ignored():
    result = subprocess.run([sys.executable, "-c", SCRIPT], capture_output=True, check=False)
    assert result.returncode == 0, result.stderr
    assert b"process_ended" in result.stdout
    assert b"process_died" not in result.stdout


# A signal to another thread does not interrupt the main thread's system call. Nor does one that
# arrives just before that call begins, or before it restarts after SIGCONT.
SIGNALED = """
import signal, threading
from agent.host.processes import Child, Processes

processes = Processes()
processes.start(Child("idle", signal.pause))
threading.Timer(0.2, signal.raise_signal, [signal.SIGTERM]).start()
raise SystemExit(processes.watch())
"""


def test_sigterm_stops_the_children_even_if_it_interrupts_no_system_call():
    subprocess.run([sys.executable, "-c", SIGNALED], check=True, timeout=60)


STARTING = """
import os, signal, sys
from agent.host.processes import Child, Processes

def start():
    processes.report_started()
    signal.pause()

def start_on_request():
    if os.read(0, 1) != b"y":
        raise RuntimeError("cannot start")
    start()

processes = Processes()
processes.start(Child("shard 0", start))
processes.start(Child("shard 1", start_on_request))
raise SystemExit(processes.watch())
"""


@pytest.mark.skipif(sys.platform != "linux", reason="abstract sockets")
@pytest.mark.parametrize("can_start", [True, False])
def test_systemd_learns_of_a_start_only_if_every_child_has_started(can_start):
    name = secrets.token_hex(8)
    options = {"stdin": subprocess.PIPE, "env": os.environ | {"NOTIFY_SOCKET": f"@{name}"}}
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(f"\0{name}")
        with subprocess.Popen([sys.executable, "-c", STARTING], **options) as supervisor:
            os.write(supervisor.stdin.fileno(), b"y" if can_start else b"n")
            if can_start:
                assert systemd.recv(100) == b"READY=1"
                supervisor.terminate()
        assert supervisor.returncode == (0 if can_start else 2)
        with pytest.raises(BlockingIOError):
            systemd.recv(100, socket.MSG_DONTWAIT)


def test_an_inherited_socket_that_is_unreachable_does_not_end_the_service(tmp_path, monkeypatch):
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "missing"))
    report_started()
    assert not awaits_start()
