"""Immutable hash tables in which a change copies one bucket, not the table."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Generic, Never, TypeVar
from zlib import crc32

Bucket = TypeVar("Bucket")
Item = TypeVar("Item")


class Buckets(Generic[Bucket]):
    """An immutable array of 65,536 buckets in 256 rows. Versions share unchanged rows."""

    __slots__ = ("_empty_row", "_rows")

    def __init__(self, empty: Bucket) -> None:
        self._empty_row = [empty] * 256
        self._rows = [self._empty_row] * 256

    def __getitem__(self, index: int) -> Bucket:
        return self._rows[index >> 8][index & 255]

    def __iter__(self) -> Iterator[tuple[int, Bucket]]:
        """The index and content of each bucket that is not empty."""
        for high, row in enumerate(self._rows):
            if row is not self._empty_row:
                yield from ((high << 8 | low, each) for low, each in enumerate(row) if each)

    def replaced(self, index: int, bucket: Bucket) -> Buckets[Bucket]:
        """The array with one other bucket."""
        row = self._rows[index >> 8].copy()
        row[index & 255] = bucket
        new: Buckets[Bucket] = object.__new__(Buckets)
        new._empty_row, new._rows = self._empty_row, self._rows.copy()
        new._rows[index >> 8] = row if bucket or any(row) else self._empty_row
        return new


class BucketMap(Generic[Item]):
    """An immutable map from bytes, whose order is the same in every process."""

    __slots__ = ("_buckets", "size")

    def __init__(self, buckets: Buckets[Mapping[bytes, Item]] | None = None, size: int = 0) -> None:
        self._buckets: Buckets[Mapping[bytes, Item]] = Buckets({}) if buckets is None else buckets
        self.size = size

    def get(self, key: bytes) -> Item | None:
        """The item of a key, or None."""
        return self._buckets[crc32(key) & 0xFFFF].get(key) if self.size else None

    def items(self) -> Iterator[tuple[bytes, Item]]:
        """All keys and items."""
        for _, bucket in self._buckets:
            yield from bucket.items()

    def replaced(self, key: bytes, item: Item | None) -> BucketMap[Item]:
        """The map with another item for a key; None removes it."""
        index = crc32(key) & 0xFFFF
        old = self._buckets[index]
        new = dict(old)
        if item is not None:
            new[key] = item
        elif new.pop(key, None) is None:
            return self
        buckets = self._buckets.replaced(index, new or _NOTHING)
        return BucketMap(buckets, self.size + len(new) - len(old))


_NOTHING: Mapping[bytes, Never] = {}
