"""Streams the lines of a text file, which may be gzipped."""

from __future__ import annotations

import codecs
import gzip
import re
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from agent.host.text_files import open_text
from cluster.tables.errors import InputError

ROW_CHARS_MAX = 2**20
LINE_CHARS_MAX = ROW_CHARS_MAX + len("\r\n")
_NOT_TEXT = re.compile("[\0\udc80-\udcff]")


class Lines:
    """Each iteration reads the file again, and yields lines over LINE_CHARS_MAX in parts.

    Reading sets `bytes_read`, and `has_bom` if the file starts with the BOM of UTF-8. `stack`
    closes the file after an iteration that stops early.
    """

    def __init__(self, path: Path, stack: ExitStack) -> None:
        self._path, self._stack = path, stack
        self.bytes_read = 0
        self.has_bom = False

    def __iter__(self) -> Iterator[str]:
        with self._stack.enter_context(self._path.open("rb")) as file:
            stream = gzip.GzipFile(fileobj=file) if file.peek(2)[:2] == b"\x1f\x8b" else file
            self.has_bom = stream.peek(3).startswith(codecs.BOM_UTF8)
            with open_text(stream, "surrogateescape", newline="") as text:
                number = 1
                for line in iter(partial(text.readline, LINE_CHARS_MAX), ""):
                    if invalid := _NOT_TEXT.search(line):
                        cause = f"character {invalid.end()} is not UTF-8 text"
                        raise InputError(f"{cause}; save it as UTF-8 or .xlsx", line=number)
                    is_split = len(line) == LINE_CHARS_MAX
                    if (is_split or number % 1_000 == 0) and file.seekable():
                        self.bytes_read = file.tell()
                    number += not is_split
                    yield line
