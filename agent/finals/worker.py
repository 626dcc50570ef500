"""Runs a job's function in a child process, where it need not rest for the agent's requests.

The function gets a `Work` and cannot tell where it runs. The agent pickles it to the child's
standard input. The child then sends one message at a time: a call, to which the agent responds, or
the outcome. It exits when its input is closed, so it never outlives the agent.
"""

from __future__ import annotations

import os
import pickle
import select
import signal
import sqlite3
import subprocess
import sys
from collections.abc import Callable, Coroutine, Mapping
from contextlib import closing, suppress
from functools import partial
from queue import SimpleQueue
from threading import Thread
from typing import IO, Any, NamedTuple, TypeAlias, TypeVar

from agent.child_process import (
    CODE_CHANGED,
    child_command,
    exit_reason,
    has_older_parent,
    import_environment,
)
from agent.errors import StoreError
from agent.finals.worker_priority import WorkerPriority
from agent.job import Job

Result = TypeVar("Result")

POLL_S = 0.1  # how soon a cancelled job ends its process
_RETURN, _RAISE = "return", "raise"

Calls: TypeAlias = Mapping[str, Callable[..., Coroutine[Any, Any, Any]]]
"""By name, the coroutine functions that the work may call in the agent."""


class Work(NamedTuple):
    """What a function may use: `rest()` after each step, and `call(name, *arguments)`."""

    rest: Callable[[], None]
    call: Callable[..., Any]


def work_of(job: Job, calls: Calls) -> Work:
    """For a function that runs on the job's own thread."""
    return Work(
        job.begin().rest, lambda name, *arguments: job.wait(partial(calls[name], *arguments))
    )


def run_work(
    function: Callable[[Work], Result], calls: Calls, job: Job, *, in_process: bool
) -> Result:
    """Run a function on the job's thread, or in a process while that thread serves its calls.

    Raises:
        ValueError, OSError, sqlite3.Error: from the function. Its calls can raise anything.
        StoreError: the process cannot start, or has crashed.
    """
    work = work_of(job, calls)
    if not in_process:
        return function(work)
    try:
        process = subprocess.Popen(  # noqa: S603 -- this module
            child_command(__name__),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env=os.environ | import_environment(),
        )
    except OSError as error:
        raise StoreError(f"cannot start the process {__name__}: {error}") from error
    with suppress(BrokenPipeError, EOFError, pickle.UnpicklingError), process:
        try:
            result: Result = _converse(process, function, work)
            return result
        finally:
            process.kill()
    raise StoreError(exit_reason(__name__, process.wait()))


def _converse(process: subprocess.Popen[bytes], message: object, work: Work) -> Any:
    assert process.stdin is not None
    assert process.stdout is not None
    responses = select.poll()
    responses.register(process.stdout)
    with closing(WorkerPriority(process.pid)) as priority:
        while True:
            _send(process.stdin, message)
            priority.update()
            while not responses.poll(POLL_S * 1_000):
                work.rest()
                priority.update()
            name, *arguments = pickle.load(process.stdout)  # noqa: S301 -- from this program
            if name == _RETURN:
                return arguments[0]
            if name == _RAISE:
                raise arguments[0]
            message = work.call(name, *arguments)


def _send(pipe: IO[bytes], message: object) -> None:
    pickle.dump(message, pipe, pickle.HIGHEST_PROTOCOL)
    pipe.flush()


def _receive_until_agent_exits(messages: SimpleQueue[Any]) -> None:
    # Not through `sys.stdin`, whose lock this thread would hold while the interpreter exits.
    pipe = os.fdopen(os.dup(sys.stdin.fileno()), "rb")
    try:
        while True:
            messages.put(pickle.load(pipe))  # noqa: S301 -- from the agent
    finally:
        os._exit(1)


def _serve() -> None:
    for number in (signal.SIGINT, signal.SIGPIPE):
        signal.signal(number, signal.SIG_DFL)
    messages = SimpleQueue[Any]()
    Thread(target=_receive_until_agent_exits, args=(messages,), daemon=True).start()

    def call(*message: object) -> Any:
        _send(sys.stdout.buffer, message)
        return messages.get()

    try:
        call(_RETURN, messages.get()(Work(lambda: None, call)))
    except (ValueError, OSError, sqlite3.Error) as error:
        call(_RAISE, error)


if __name__ == "__main__":
    if has_older_parent():
        sys.exit(f"cannot run agent.finals.worker: {CODE_CHANGED}")
    _serve()
