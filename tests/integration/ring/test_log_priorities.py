"""Priorities in systemd's journal, for which a file that JOURNAL_STREAM names stands in."""

import json
import os
import subprocess
import sys

import pytest

from agent.child_process import import_environment

EVENTS = """
import logging, structlog, warnings
from agent.host.log import configure_logging
from agent.host.standard_error import mark_plain_text_as_errors

mark_plain_text_as_errors()
configure_logging("debug")
log = structlog.get_logger()
for method in ("debug", "info", "warning", "error", "exception", "critical"):
    getattr(log, method)(method, peer="us")
logging.getLogger("asyncio").error("two\\nlines", exc_info=ValueError("cause"))
warnings.warn("deprecated")
"""
WORKER = """
import logging, functools, socket, subprocess, sys
from agent.child_process import child_command
from agent.workers.channel import Channel

ours, theirs = socket.socketpair()
command = child_command("agent.workers.child", "test", str(theirs.fileno()))
worker = subprocess.Popen(command, stdin=subprocess.PIPE, pass_fds=[theirs.fileno()])
channel = Channel(ours)
channel.send((functools.partial(logging.getLogger("botocore").warning, "slow"), ()))
channel.receive()
channel.send((functools.partial(int, "a bug"), ()))
worker.wait()
"""


def log_of(tmp_path, *arguments, is_journal=True):
    """Run Python, and return the lines of its standard error."""
    path = tmp_path / "log"
    with path.open("w") as log:
        stream = (path if is_journal else tmp_path).stat()
        variables = {"JOURNAL_STREAM": f"{stream.st_dev}:{stream.st_ino}", **import_environment()}
        command = [sys.executable, *arguments]
        subprocess.run(command, stderr=log, env=os.environ | variables, cwd=tmp_path, check=False)
    return path.read_text().splitlines()


def test_journal_gets_a_priority_and_then_json_that_begins_with_the_event(tmp_path):
    lines = log_of(tmp_path, "-c", EVENTS)
    assert [line[:3] for line in lines] == [f"<{number}>" for number in (7, 6, 4, 3, 3, 2, 3, 4)]
    events = [json.loads(line[3:]) for line in lines]
    assert list(events[0]) == ["event", "peer", "level", "timestamp"]
    library = events[-2]
    assert (library["event"], library["logger"]) == ("library_message", "asyncio")
    assert (library["message"], library["exception"]) == ("two\nlines", "ValueError: cause")


def test_redirected_log_is_pure_json_although_the_variable_is_inherited(tmp_path):
    lines = log_of(tmp_path, "-c", EVENTS, is_journal=False)
    assert len([json.loads(line) for line in lines]) == 8


@pytest.mark.parametrize("program", ["agent", "cluster.cli agent", "cluster.cli reader"])
def test_failed_start_is_an_error(tmp_path, program):
    (tmp_path / "agent.toml").write_text("[agent]\nreader = 2\n")
    lines = log_of(tmp_path, "-m", *program.split(), "--config", "agent.toml")
    assert lines[0].startswith(("<3>tallyring: ", "<3>error: "))
    assert all(line.startswith("<3>") for line in lines)


def test_worker_logs_library_warnings_and_its_traceback(tmp_path):
    warning, *traceback = log_of(tmp_path, "-c", WORKER)
    assert warning.startswith('<4>{"event": "library_message"')
    assert traceback[-1].startswith("<3>ValueError")
    assert all(line.startswith("<3>") for line in traceback)
