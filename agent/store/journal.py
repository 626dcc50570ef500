"""Journal: keeps commits that are not in the tables yet, in append-only files.

    segment = "TALLYJNL" | version: 1 byte | boot, nonce, first commit: 8 bytes each | records
    record  = length: 4 bytes | CRC-32 of the length | CRC-32 of the commit | commit

Each commit is one record, durable before it is answered (rule Y). A segment belongs to one process,
by its boot number and nonce, which the database names as well: beside another database, or beside
an older copy of it, it is not replayed. Commits are numbered, so one that is in the tables already
is passed over, and a gap is noticed. flush.py brings the commits into the tables.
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
from agent.store.lock import sync_file, sync_folder

MAGIC = b"TALLYJNL"
VERSION = 3  # older versions lack the last fields of `Changes`, and are read as they are
_HEADER = struct.Struct(">8sBqqq")
_RECORD = struct.Struct(">III")
UNUSED = "-unused-"
SUFFIX = "-commits-"  # SQLite's own files end with -journal, -wal and -shm


class Numbers(msgspec.Struct, array_like=True, gc=False):
    """The numbers of a state that change with its cells: see agent.replica.state.State.

    They are in the order in which flush.py writes them.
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
    """What one commit changes.

    number: of the commit; each has one above the one before.
    lsn: of the row before the first.
    rows: new values of cells.
    totals: (space, member, its total); None for a member without one. Those that follow from one
        cell are left out, unless others were deleted. Sums beyond 64 bits, which only faulty agents
        bring about, are digits.
    deleted: cells that cease to exist.
    late: spaces of closed windows that changed. lifted: (member, board) of bans that ended.
    vv, seen, fences, cursors: what is new in them; forgotten: cursors that are not kept.
    dropped: spaces that cease to exist, with all their cells and totals.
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
    """One file of the journal, which stays open even if it is removed.

    boot: whose it is. first: the number of its first commit. size: up to where it was written.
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
        """Its commits, in order. A running agent may truncate a failed write meanwhile.

        Raises:
            StoreError: a record is damaged that was written whole.
        """
        at, size = _HEADER.size, os.fstat(self.file).st_size
        while at + _RECORD.size <= size:
            if len(header := os.pread(self.file, _RECORD.size, at)) < _RECORD.size:
                return
            length, of_length, checksum = _RECORD.unpack(header)
            if of_length != _of_length(length):
                if any(os.pread(self.file, size - at, at)):
                    raise StoreError(f"{self.path}: the record at byte {at} is corrupt")
                return  # a machine that stopped may leave zeros where it was to write
            at += _RECORD.size
            data = os.pread(self.file, length, at)
            at += length
            if len(data) < length or crc32(data) != checksum:
                if len(data) == length and at < size:  # a later record shows it was durable
                    raise StoreError(f"{self.path}: the record before byte {at} is corrupt")
                return  # cut off by a crash: nobody has an answer to it
            yield decode(data)

    def remove(self) -> None:
        """Delete the file."""
        self.path.unlink(missing_ok=True)
        os.close(self.file)

    def set_aside(self) -> None:
        """Rename the file, so that nothing reads it again."""
        self.path.replace(self.path.with_name(self.path.name.replace(SUFFIX, UNUSED)))
        os.close(self.file)


@dataclass(slots=True)
class Journal:
    """The journal that a process writes beside its database."""

    database: Path
    boot: Boot
    segment: Segment = field(init=False)
    is_uncertain: bool = False  # whether the last commit may be stored or not

    def begin(self, number: int) -> None:
        """Begin the segment whose first commit will have this number.

        Raises:
            OSError: it can't be written; the one before goes on.
        """
        name = f"{self.database.name}{SUFFIX}{self.boot.number:016x}-{number:016x}"
        path = self.database.with_name(name)
        file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC, 0o600)
        try:
            os.write(file, _HEADER.pack(MAGIC, VERSION, *self.boot, number))
            sync_file(file)
            sync_folder(path.parent)
        except OSError:
            os.close(file)
            path.unlink(missing_ok=True)
            raise
        self.segment = Segment(path, file, self.boot, number, _HEADER.size)

    def append(self, changes: Changes) -> None:
        """Make a commit durable.

        Raises:
            OverflowError: it holds a number beyond 64 bits.
            OSError: it was not stored.
            StoreError: it is unknown whether it was stored: this process must end.
        """
        data, segment = encode(changes), self.segment
        record = _RECORD.pack(len(data), _of_length(len(data)), crc32(data)) + data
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


def _of_length(length: int) -> int:
    return crc32(length.to_bytes(4))


def segments(database: Path) -> list[Segment]:
    """The segments beside a database, in order, opened to be read.

    Raises:
        StoreError: one can't be read, or is of a newer version.
    """
    while True:
        found: list[Segment] = []
        with ExitStack() as on_failure:
            try:
                for path in sorted(database.parent.glob(f"{glob.escape(database.name)}{SUFFIX}*")):
                    found.append(opened(path))
                    on_failure.callback(os.close, found[-1].file)
            except FileNotFoundError:  # it was flushed in this moment, and the next one is new
                continue
            on_failure.pop_all()
            return found


def remove_unused(database: Path) -> None:
    """Remove the segments that were set aside: they may have names that were erased since."""
    for path in database.parent.glob(f"{glob.escape(database.name)}{UNUSED}*"):
        path.unlink(missing_ok=True)


def opened(path: Path) -> Segment:
    """A segment, opened to be read.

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
    except OSError:  # treated as a damaged header: it names no process
        header = b""
    if len(header) < _HEADER.size or not header.startswith(MAGIC):
        header = _HEADER.pack(MAGIC, VERSION, *NO_BOOT, 0)
    _, version, boot, nonce, first = _HEADER.unpack(header)
    if version > VERSION:
        os.close(file)
        raise StoreError(f"{path}: was written by a newer version of the agent")
    return Segment(path, file, Boot(boot, nonce), first, os.fstat(file).st_size)
