"""Journal: keeps commits that are not in the tables yet, in append-only files.

    segment = "TALLYJNL" | version: 1 byte | boot, nonce, first commit: 8 bytes each | records
    record  = length: 4 bytes | CRC-32 of the length | CRC-32 of the commit | commit

Each commit is one record, synced before the commit is acknowledged. A segment identifies its
process by boot number and nonce. The database records these too, so a segment is not replayed into
another database or a copy from an earlier process. Commits are numbered, so a replay skips those
already in the tables and detects gaps. flush.py writes the commits to the tables.
"""

from __future__ import annotations

import glob
import os
import struct
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from zlib import crc32

import msgspec

from agent.crdt.cell import Key, RowParts
from agent.crdt.own_counter import (
    NO_COUNTER_CHANGES,
    CounterChanges,
)
from agent.errors import StoreError
from agent.replica.exchange import NO_BOOT, Boot
from agent.store.lock import sync_file, sync_folder, write_all

MAGIC = b"TALLYJNL"
VERSION = 3  # older versions lack the last fields of `Changes`, and are read as they are
_HEADER = struct.Struct(">8sBqqq")
_RECORD = struct.Struct(">III")
UNUSED = "-unused-"
SUFFIX = "-commits-"  # SQLite's own files end with -journal, -wal and -shm


class Numbers(msgspec.Struct, array_like=True, gc=False):
    """The scalar fields of agent.replica.state.State that a commit can change.

    The field order must match the UPDATE statement in flush.py.
    """

    inc: int
    log: int
    seq: int
    lsn: int
    hlc: int
    retired_because: str
    caught_up: bool
    records: int
    cells: int


class Changes(msgspec.Struct, array_like=True):
    """The changes of one commit.

    number: the commit number. Commits are numbered consecutively.
    lsn: the lsn before that of the first row.
    rows: new values of cells.
    totals: (space, member, total or None). Totals that follow from a single counter slot are
        omitted, unless the commit deletes cells. Scores beyond 64 bits, which only faulty agents
        cause, are stored as decimal digits.
    deleted: the keys of deleted cells.
    late: the spaces of closed windows that changed.
    lifted: (member, scope) of each ban that ended.
    vv, seen, fences, cursors: their new or changed entries.
    forgotten: the log ids of deleted cursors.
    dropped: spaces that are deleted with all their cells and totals.
    counters: further changes, which follow the rows in the log.
    """

    number: int
    lsn: int
    numbers: Numbers
    rows: Sequence[RowParts] = ()
    totals: list[tuple[bytes, bytes, tuple[int | bytes, int, bool, int] | None]] = []
    deleted: list[Key] = []
    late: list[bytes] = []
    lifted: list[tuple[bytes, str]] = []
    vv: dict[int, int] = {}
    seen: dict[int, int] = {}
    fences: dict[int, tuple[int, int]] = {}
    cursors: dict[int, tuple[str, int]] = {}
    forgotten: list[int] = []
    dropped: list[bytes] = []
    counters: CounterChanges = NO_COUNTER_CHANGES


encode = msgspec.msgpack.Encoder().encode
decode = msgspec.msgpack.Decoder(Changes).decode


@dataclass(slots=True)
class Segment:
    """One file of the journal. It stays readable if another process unlinks it.

    boot: the process that wrote it.
    first: the number of its first commit.
    size: the bytes written so far.
    """

    path: Path
    file: int
    boot: Boot
    first: int
    size: int

    @property
    def is_empty(self) -> bool:
        """Whether it has no commit."""
        return self.size <= _HEADER.size

    def changes(self) -> Iterator[Changes]:
        """Yield the commits in order. A running agent may truncate a failed write meanwhile.

        Raises:
            StoreError: a completely written record is corrupt.
        """
        at, size = _HEADER.size, os.fstat(self.file).st_size
        while at + _RECORD.size <= size:
            if len(header := os.pread(self.file, _RECORD.size, at)) < _RECORD.size:
                return
            length, length_checksum, checksum = _RECORD.unpack(header)
            if length_checksum != _length_checksum(length):
                if any(os.pread(self.file, size - at, at)):
                    raise StoreError(f"{self.path}: the record at byte {at} is corrupt")
                return  # a machine crash can leave zeros in place of an unfinished write
            at += _RECORD.size
            data = os.pread(self.file, length, at)
            at += length
            if len(data) < length or crc32(data) != checksum:
                if len(data) == length and at < size:  # a later record shows it was durable
                    raise StoreError(f"{self.path}: the record before byte {at} is corrupt")
                return  # torn by a crash, so it was never acknowledged
            yield decode(data)

    def remove(self) -> None:
        """Delete the file."""
        self.path.unlink(missing_ok=True)
        os.close(self.file)

    def quarantine(self) -> None:
        """Rename the file, so that nothing reads it again."""
        self.path.replace(self.path.with_name(self.path.name.replace(SUFFIX, UNUSED)))
        os.close(self.file)


@dataclass(slots=True)
class Journal:
    """The journal that a process writes in its database's directory."""

    database: Path
    boot: Boot
    segment: Segment = field(init=False)
    is_uncertain: bool = False  # true if it is unknown whether the last commit was stored

    def begin(self, number: int) -> None:
        """Begin the segment whose first commit will have this number.

        Raises:
            OSError: it can't be written; the previous segment stays in use.
        """
        name = f"{self.database.name}{SUFFIX}{self.boot.number:016x}-{number:016x}"
        path = self.database.with_name(name)
        file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC, 0o600)
        try:
            write_all(file, _HEADER.pack(MAGIC, VERSION, *self.boot, number))
            sync_file(file)
            sync_folder(path.parent)
        except OSError:
            os.close(file)
            path.unlink(missing_ok=True)
            raise
        self.segment = Segment(path, file, self.boot, number, _HEADER.size)

    def append(self, changes: Changes) -> bytes:
        """Make a commit durable, and return its encoding.

        Raises:
            OverflowError: it holds a number beyond 64 bits.
            OSError: it was not stored.
            StoreError: it is unknown whether it was stored: this process must exit.
        """
        data, segment = encode(changes), self.segment
        record = _RECORD.pack(len(data), _length_checksum(len(data)), crc32(data)) + data
        try:
            written = 0
            while written < len(record):
                written += os.pwrite(segment.file, record[written:], segment.size + written)
            sync_file(segment.file, data_only=True)
        except OSError as error:
            try:
                os.ftruncate(segment.file, segment.size)
                sync_file(segment.file, data_only=True)
            except OSError:
                self.is_uncertain = True
                reason = f"{segment.path}: {error.strerror}: check the disk for faults"
                raise StoreError(reason) from error
            raise
        segment.size += len(record)
        return data


def _length_checksum(length: int) -> int:
    return crc32(length.to_bytes(4))


def segments(database: Path) -> list[Segment]:
    """Open a database's segments for reading, in order.

    Raises:
        StoreError: one can't be read, or is of a newer version.
    """
    while True:
        journal: list[Segment] = []
        with ExitStack() as on_failure:
            try:
                for path in sorted(database.parent.glob(f"{glob.escape(database.name)}{SUFFIX}*")):
                    journal.append(opened(path))
                    on_failure.callback(os.close, journal[-1].file)
            # A flush just removed it; list again to include its successor.
            except FileNotFoundError:
                continue
            on_failure.pop_all()
            return journal


def remove_unused(database: Path) -> None:
    """Delete quarantined segments, which may contain names that have since been erased."""
    for path in database.parent.glob(f"{glob.escape(database.name)}{UNUSED}*"):
        path.unlink(missing_ok=True)


def opened(path: Path) -> Segment:
    """Open a segment for reading.

    Raises:
        FileNotFoundError
        StoreError: it can't be read, or is of a newer version.
    """
    try:
        file = os.open(path, os.O_RDONLY)
    except FileNotFoundError:
        raise
    except OSError as error:
        raise StoreError(f"{path}: cannot be read: {error.strerror}") from error
    try:
        header = os.pread(file, _HEADER.size, 0)
    except OSError:  # treated as a corrupt header, which identifies no process
        header = b""
    if len(header) < _HEADER.size or not header.startswith(MAGIC):
        header = _HEADER.pack(MAGIC, VERSION, *NO_BOOT, 0)
    _, version, boot, nonce, first = _HEADER.unpack(header)
    if version > VERSION:
        os.close(file)
        raise StoreError(f"{path}: was written by a newer version of the agent")
    return Segment(path, file, Boot(boot, nonce), first, os.fstat(file).st_size)
