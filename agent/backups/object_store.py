"""What a place for backups must provide."""

from __future__ import annotations

from collections.abc import Iterator
from typing import IO, NamedTuple, Protocol

BLOCK_BYTES = 2**20


class Stored(NamedTuple):
    """An object's size, and when it was written by the store's clock."""

    size_bytes: int
    written_ms: int


class ObjectStore(Protocol):
    """Objects by key. Every method raises OSError, whose text has no credentials."""

    def folders(self, prefix: str) -> list[str]:
        """The sorted names of the folders directly in a folder."""

    def objects(self, prefix: str) -> dict[str, Stored]:
        """The objects in and below a folder; none if it does not exist."""

    def read(self, key: str) -> Iterator[bytes]:
        """An object's content, in blocks."""

    def write(self, key: str, content: IO[bytes]) -> None:
        """Store the content of a seekable file durably and atomically."""

    def check_large_writes(self, key: str) -> None:
        """Fail if only small objects can be written. It may use the key for a temporary object."""

    def delete(self, key: str) -> None:
        """Delete an object if it exists."""
