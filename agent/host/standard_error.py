"""Writes the log to standard error, with priorities if that is systemd's journal.

The journal reads a line's priority from a prefix such as `<4>`, and removes the prefix. Files and
containers get no prefix. Workers import this module, so it uses only the standard library.
"""

from __future__ import annotations

import json
import logging
import os
import sys
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from io import FileIO, TextIOWrapper
from typing import TYPE_CHECKING, Any, TextIO

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

PREFIXES = {"critical": "<2>", "error": "<3>", "warning": "<4>", "info": "<6>", "debug": "<7>"}


class _StandardError(FileIO):
    """Standard error. A line that cannot be written is dropped, because the disk may be full."""

    def __init__(self) -> None:
        super().__init__(sys.stderr.fileno(), "wb", closefd=False)

    def write(self, data: ReadableBuffer, /) -> int:
        """Write a line."""
        with suppress(OSError):
            super().write(data)
        return len(memoryview(data))


class _ErrorText(_StandardError):
    """Standard error, with the priority `err` before each line."""

    _is_at_line_start = True

    def write(self, data: ReadableBuffer, /) -> int:
        """Write any number of lines, of which the last may be incomplete."""
        for line in bytes(data).splitlines(keepends=True):
            super().write(PREFIXES["error"].encode() + line if self._is_at_line_start else line)
            self._is_at_line_start = line.endswith(b"\n")
        return len(memoryview(data))


class EventLog:
    """Formats events as JSON lines, which callers write to `stream`."""

    def __init__(self) -> None:
        self._has_priorities = _is_journal()
        self.stream: TextIO = sys.stdout  # if standard error was closed
        if sys.stderr is not None:
            self.stream = TextIOWrapper(_StandardError(), "utf-8", write_through=True)

    def line(self, fields: Mapping[str, Any]) -> str:
        """Format an event. Its name comes first, because a pager cuts off the end of the line."""
        prefix = PREFIXES[fields["level"]] if self._has_priorities else ""
        return prefix + json.dumps({"event": fields["event"], **fields}, default=repr)

    def include_libraries(self) -> None:
        """Log the warnings and errors that `logging` and `warnings` would print as plain text."""
        handler = logging.StreamHandler(self.stream)
        handler.setLevel(logging.WARNING)
        handler.setFormatter(_LibraryFormatter(self))
        logging.lastResort = handler
        logging.getLogger("py.warnings").handlers = [handler]
        logging.captureWarnings(True)


class _LibraryFormatter(logging.Formatter):
    def __init__(self, log: EventLog) -> None:
        super().__init__()
        self._log = log

    def format(self, record: logging.LogRecord) -> str:
        """Format a record as the event `library_message`."""
        level = record.levelname.lower()
        created = datetime.fromtimestamp(record.created, UTC)
        fields = {
            "event": "library_message",
            "logger": record.name,
            "message": record.getMessage(),
            "level": level if level in PREFIXES else "error",
            "timestamp": created.strftime("%Y-%m-%dT%H:%M:%S.%fZ"),
        }
        if record.exc_info:
            fields["exception"] = self.formatException(record.exc_info)
        return self._log.line(fields)


def mark_plain_text_as_errors() -> None:
    """In the journal, give the priority `err` to fatal messages and tracebacks.

    The processes of a service write no other plain text. Call this before anything can fail.
    """
    if _is_journal():
        sys.stderr = TextIOWrapper(_ErrorText(), "utf-8", "backslashreplace", line_buffering=True)


def _is_journal() -> bool:
    """The variable alone is no evidence: a child with redirected output also inherits it."""
    stream = os.environ.get("JOURNAL_STREAM")
    if stream is None or sys.stderr is None:
        return False
    try:
        status = os.fstat(sys.stderr.fileno())
    except OSError:
        return False
    return stream == f"{status.st_dev}:{status.st_ino}"
