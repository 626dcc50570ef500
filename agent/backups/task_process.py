"""Runs a task on the backup store in a child process, where it cannot block the agent.

The agent writes the task to the child's standard input, and reads one report per line; a string is
an error. The child exits when its input is closed, so it does not outlive the agent.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from asyncio.subprocess import PIPE
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from threading import Thread
from typing import Any, TypeVar

import msgspec

from agent.backups.bucket import Bucket
from agent.child_process import import_environment
from agent.errors import ConfigError, StoreError
from agent.store.lock import make_folder

ReportT = TypeVar("ReportT")


async def run_task(
    module: str, task: object, report_type: type[ReportT], on_report: Callable[[ReportT], None]
) -> None:
    """Run a module that calls `serve_task`. Raises StoreError or OSError."""
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", module, stdin=PIPE, stdout=PIPE, env=os.environ | import_environment()
    )
    assert process.stdin is not None
    assert process.stdout is not None
    error = ""
    try:
        process.stdin.write(msgspec.json.encode(task) + b"\n")
        async for line in process.stdout:
            report = msgspec.json.decode(line, type=report_type | str)
            if isinstance(report, str):
                error = report
            else:
                on_report(report)
        if code := await process.wait():
            raise StoreError(error or f"the process {module} exited with code {code}")
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        process.stdin.close()
        await process.wait()


def serve_task(task_type: Any, run: Callable[[Any, Callable[[object], None]], None]) -> int:
    """In the child, call `run` with the task and a function for reports; returns the exit code."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    task = msgspec.json.decode(sys.stdin.readline(), type=task_type)
    Thread(target=_exit_with_agent, daemon=True).start()
    try:
        run(task, _report)
    except (ConfigError, StoreError, OSError) as error:
        _report(str(error))
        return 1
    return 0


def bucket_at(url: str) -> Bucket:
    """Open the store, creating it if it is a folder."""
    if Path(url).is_absolute():
        make_folder(Path(url))
    return Bucket(url)


def _exit_with_agent() -> None:
    os.read(sys.stdin.fileno(), 1)
    os._exit(1)


def _report(report: object) -> None:
    sys.stdout.buffer.write(msgspec.json.encode(report) + b"\n")
    sys.stdout.buffer.flush()
