"""Decode text as editors and shells save it: UTF-8 or UTF-16, with a BOM, with any line ending."""

from __future__ import annotations

import io
import tomllib
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import webencodings

FILE_BYTES_MAX = 16 * 2**20


class TextFileError(ValueError):
    """A file is unreadable or is not text. The message never includes its content."""


class _Utf8Stream(io.RawIOBase):
    """Presents decoded chunks as a file, so that `io` can split them into bounded lines."""

    def __init__(self, chunks: Iterator[str]) -> None:
        self._chunks = chunks
        self._pending = b""

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        pending = self._pending or next(self._chunks, "").encode(errors="surrogatepass")
        size = min(len(buffer), len(pending))
        buffer[:size] = pending[:size]
        self._pending = pending[size:]
        return size


def open_text(
    file: io.BufferedIOBase, errors: str = "strict", newline: str | None = None
) -> io.TextIOWrapper:
    """Stream a file's text without its BOM. `errors` and `newline` are as for `open`."""
    blocks = iter(partial(file.read, io.DEFAULT_BUFFER_SIZE), b"")
    chunks, _ = webencodings.iter_decode(blocks, webencodings.UTF8, errors)
    stream = io.BufferedReader(_Utf8Stream(chunks))
    return io.TextIOWrapper(stream, "utf-8", "surrogatepass", newline)


def decode_text(content: bytes, source: str) -> str:
    """Return `content` without a BOM and with LF line endings; errors name `source`."""
    try:
        text: str = webencodings.decode(content, webencodings.UTF8, "strict")[0]
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise TextFileError(
            f"{source} is not valid {error.encoding.upper()} (line {line}); save it as UTF-8"
        ) from None
    if "\0" in text:  # binary data, UTF-32, or UTF-16 without a BOM
        raise TextFileError(f"{source} contains NUL bytes; save it as UTF-8 text")
    return text.replace("\r\n", "\n").replace("\r", "\n")


def read_limited(path: Path) -> bytes:
    """Read a whole file. Raises OSError, or TextFileError if it exceeds FILE_BYTES_MAX."""
    with path.open("rb") as file:
        content = file.read(FILE_BYTES_MAX + 1)
    if len(content) > FILE_BYTES_MAX:
        raise TextFileError(f"{path} exceeds the limit of {FILE_BYTES_MAX // 2**20} MiB")
    return content


def read_text(path: Path) -> str:
    """Read and decode a whole file. Every failure is a TextFileError that names the path."""
    try:
        return decode_text(read_limited(path), str(path))
    except OSError as error:
        raise TextFileError(f"cannot read {path}: {error.strerror}") from error


def parse_toml(text: str, source: str) -> dict[str, Any]:
    """Parse a TOML document. Every failure is a TextFileError that names `source`."""
    try:
        return tomllib.loads(text)
    except (ValueError, RecursionError) as error:
        raise TextFileError(f"{source} is not valid TOML: {error}") from None
