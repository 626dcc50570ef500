"""What processes do that run parts of an agent: end with their parent, log little."""

from __future__ import annotations

import logging
import multiprocessing
import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from threading import RLock, Thread

import structlog

from agent.child_process import import_environment

_environment_lock = RLock()


@contextmanager
def safe_imports() -> Iterator[None]:
    """Keep the processes that `multiprocessing` starts inside from importing the working folder.

    It has no option for their environment, so this process's own is changed temporarily.
    """
    with _environment_lock:
        variables = import_environment()
        before = {name: os.environ[name] for name in variables if name in os.environ}
        os.environ.update(variables)
        try:
            yield
        finally:
            for name in variables.keys() - before.keys():
                del os.environ[name]
            os.environ.update(before)


def end_with_parent() -> None:
    """Have this process get SIGTERM when its parent has ended, also if that one was killed."""
    Thread(target=_wait_and_end, daemon=True).start()


def _wait_and_end() -> None:
    parent = multiprocessing.parent_process()
    assert parent is not None
    parent.join()
    os.kill(os.getpid(), signal.SIGTERM)


def log_warnings_only() -> None:
    """Leave out what an agent's parts log of their work: standard output is for results."""
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.WARNING))
