"""Immutable hash tables in which a change copies one bucket, not the table."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Generic, Never, TypeVar
from zlib import crc32

Bucket = TypeVar("Bucket")
Item = TypeVar("Item")


class Buckets(Generic[Bucket]):
    """An immutable array of 65,536 buckets in 256 rows. Versions share unchanged rows."""

    __slots__ = ("_empty_row", "_rows")

    def __init__(self, empty: Bucket, buckets: Iterable[tuple[int, Bucket]] = ()) -> None:
        self._empty_row = [empty] * 256
        self._rows = [self._empty_row] * 256
        for index, bucket in buckets:
            if self._rows[index >> 8] is self._empty_row:
                self._rows[index >> 8] = self._empty_row.copy()
            self._rows[index >> 8][index & 255] = bucket

    def __getitem__(self, index: int) -> Bucket:
        return self._rows[index >> 8][index & 255]

    def __iter__(self) -> Iterator[tuple[int, Bucket]]:
        """The index and content of each bucket that is not empty."""
        empty = self._empty_row[0]
        for start, row in self.rows():
            yield from (each for each in enumerate(row, start) if each[1] != empty)

    def rows(self) -> Iterator[tuple[int, Sequence[Bucket]]]:
        """The first index and the buckets of each row that is not empty."""
        rows = enumerate(self._rows)
        return ((high << 8, row) for high, row in rows if row is not self._empty_row)

    def changes_since(self, before: Buckets[Bucket]) -> Iterator[tuple[int, Bucket]]:
        """The index and content of each bucket that differs from another version's."""
        for high, (row, old) in enumerate(zip(self._rows, before._rows, strict=True)):
            if row is not old and row != old:
                yield from (
                    (high << 8 | low, new) for low, new in enumerate(row) if new != old[low]
                )

    def replaced(self, index: int, bucket: Bucket) -> Buckets[Bucket]:
        """The array with one other bucket."""
        row = self._rows[index >> 8].copy()
        row[index & 255] = bucket
        new: Buckets[Bucket] = object.__new__(Buckets)
        new._empty_row, new._rows = self._empty_row, self._rows.copy()
        new._rows[index >> 8] = self._empty_row if row == self._empty_row else row
        return new


def index_of(key: bytes) -> int:
    """The bucket of a key, which is the same in every process."""
    return crc32(key) & 0xFFFF


def indexes_at_most(buckets: Buckets[int], bound: int) -> Iterator[int]:
    """The indexes of the numbers up to a bound, which must be below the empty value."""
    for start, row in buckets.rows():
        if min(row) <= bound:
            yield from (index for index, number in enumerate(row, start) if number <= bound)


class BucketMap(Generic[Item]):
    """An immutable map from bytes, whose order is the same in every process."""

    __slots__ = ("_buckets", "size")

    def __init__(self, buckets: Buckets[Mapping[bytes, Item]] | None = None, size: int = 0) -> None:
        self._buckets: Buckets[Mapping[bytes, Item]] = buckets or Buckets(_NOTHING)
        self.size = size

    def get(self, key: bytes) -> Item | None:
        """The item of a key, or None."""
        return self._buckets[index_of(key)].get(key) if self.size else None

    def items(self) -> Iterator[tuple[bytes, Item]]:
        """All keys and items."""
        for _, bucket in self._buckets:
            yield from bucket.items()

    def changes_since(self, before: BucketMap[Item]) -> Iterator[tuple[bytes, Item]]:
        """The keys and items that another version lacks, or has with another item."""
        for _, bucket in self._buckets.changes_since(before._buckets):
            yield from (each for each in bucket.items() if before.get(each[0]) != each[1])

    def replaced(self, key: bytes, item: Item | None) -> BucketMap[Item]:
        """The map with another item for a key; None removes it."""
        index = index_of(key)
        old = self._buckets[index]
        new = dict(old)
        if item is not None:
            new[key] = item
        elif new.pop(key, None) is None:
            return self
        buckets = self._buckets.replaced(index, new or _NOTHING)
        return BucketMap(buckets, self.size + len(new) - len(old))


_NOTHING: Mapping[bytes, Never] = {}
