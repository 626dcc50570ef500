"""Decode text as editors and shells save it: UTF-8 or UTF-16, with a BOM, with any line ending."""

from __future__ import annotations

import codecs
import tomllib
from pathlib import Path
from typing import Any

FILE_BYTES_MAX = 16 * 2**20


class TextFileError(ValueError):
    """A file is unreadable or is not text. The message never includes its content."""


def encoding_of(head: bytes) -> str:
    """Return the codec for text that starts with `head` (four bytes suffice); it drops the BOM."""
    if head.startswith((codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE)):
        return "utf-32"
    if head.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return "utf-16"
    return "utf-8-sig"


def decode_text(content: bytes, source: str) -> str:
    """Return `content` without a BOM and with LF line endings; errors name `source`."""
    try:
        text = content.decode(encoding_of(content))
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise TextFileError(
            f"{source} is not valid {error.encoding.upper()} (line {line}); save it as UTF-8"
        ) from None
    if "\0" in text:  # binary data, or UTF-16 without a BOM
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
