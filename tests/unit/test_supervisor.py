"""The supervisor's loop: it reaps processes that it did not start, and misses no signal."""

import subprocess
import sys

SCRIPT = """
import os, time
from agent.processes import Child, Processes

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
from agent.processes import Child, Processes

processes = Processes()
processes.start(Child("idle", signal.pause))
threading.Timer(0.2, signal.raise_signal, [signal.SIGTERM]).start()
raise SystemExit(processes.watch())
"""


def test_sigterm_stops_the_children_even_if_it_interrupts_no_system_call():
    subprocess.run([sys.executable, "-c", SIGNALED], check=True, timeout=60)
