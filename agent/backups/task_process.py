"""Runs a task on the backup store in a child process, where it cannot block the agent.

The agent writes a task to the child's standard input, and reads one report per line; null is the
end, and a string an error. The child exits when its input is closed, so it never outlives
the agent.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import Callable
from contextlib import aclosing, suppress
from pathlib import Path
from queue import SimpleQueue
from threading import Thread
from typing import Any, TypeVar

import msgspec

from agent.backups.bucket import Bucket
from agent.child_process import (
    CODE_CHANGED,
    child_command,
    exit_reason,
    has_older_parent,
    import_environment,
)
from agent.errors import ConfigError, StoreError
from agent.store.lock import make_folder

ReportT = TypeVar("ReportT")


class TaskProcess:
    """Runs tasks one at a time in a module that calls `serve_task`, which it starts as needed."""

    def __init__(self, module: str) -> None:
        self._module = module
        self._process: Process | None = None

    async def run(
        self, task: object, report_type: type[ReportT], on_report: Callable[[ReportT], None]
    ) -> None:
        """Run a task. Raises StoreError or OSError."""
        if self._process is None or self._process.returncode is not None:
            await self.aclose()
            command, environment = child_command(self._module), import_environment()
            self._process = await asyncio.create_subprocess_exec(
                *command, stdin=PIPE, stdout=PIPE, env=os.environ | environment
            )
        process, is_done = self._process, False
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            if not process.stdin.is_closing():  # uvloop would raise RuntimeError
                process.stdin.write(msgspec.json.encode(task) + b"\n")
            async for line in process.stdout:
                report = msgspec.json.decode(line, type=report_type | str | None)
                if is_done := report is None:
                    return
                if isinstance(report, str):
                    raise StoreError(report)
                on_report(report)
            code = await process.wait()
            raise StoreError(await asyncio.to_thread(exit_reason, self._module, code))
        finally:
            if not is_done:
                await self.aclose()

    async def aclose(self) -> None:
        """End the process, if there is one."""
        process, self._process = self._process, None
        if process is not None:
            assert process.stdin is not None
            with suppress(ProcessLookupError):
                process.kill()
            process.stdin.close()
            await process.wait()


async def run_task(
    module: str, task: object, report_type: type[ReportT], on_report: Callable[[ReportT], None]
) -> None:
    """Run one task in a process of its own. Raises StoreError or OSError."""
    async with aclosing(TaskProcess(module)) as process:
        await process.run(task, report_type, on_report)


def serve_task(
    task_type: Any, run: Callable[[Any, Callable[[object], None]], None], *, repeats: bool = False
) -> int:
    """In the child, call `run` with a task and a function for reports; returns the exit code."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    lines = SimpleQueue[bytes]()
    Thread(target=_read_until_agent_exits, args=(lines,), daemon=True).start()
    if has_older_parent():
        lines.get()  # its write must not find the pipe closed
        _report(CODE_CHANGED)
        return 1
    while True:
        try:
            run(msgspec.json.decode(lines.get(), type=task_type), _report)
        except (ConfigError, StoreError, OSError) as error:
            _report(str(error))
            return 1
        _report(None)
        if not repeats:
            return 0


def bucket_at(url: str) -> Bucket:
    """Open the store, creating it if it is a folder."""
    if Path(url).is_absolute():
        make_folder(Path(url))
    return Bucket(url)


def _read_until_agent_exits(lines: SimpleQueue[bytes]) -> None:
    # Not through `sys.stdin`, whose lock this thread would hold while the interpreter exits.
    for line in os.fdopen(os.dup(sys.stdin.fileno()), "rb"):
        if line.endswith(b"\n"):
            lines.put(line)
    os._exit(1)


def _report(report: object) -> None:
    try:
        sys.stdout.buffer.write(msgspec.json.encode(report) + b"\n")
        sys.stdout.buffer.flush()
    except ConnectionError:  # the agent has exited
        os._exit(1)
