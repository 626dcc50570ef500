"""Keeps accepted entries on the local disk until they are uploaded.

    run                             the current `Run`; absent while entries are being missed
    sequence                        the number of the newest segment, even if it was deleted
    SEQUENCE.K-of-N.RANDOM.spool1   a segment: per commit, a line "CRC-32 JSON" of a `Record`

The suffix is the format's version. A segment never changes once it is sealed.

The journal cannot serve as the spool: it omits entries that changed nothing, and keeping it while
the store is unreachable would delay flushes and erasures.
"""

from __future__ import annotations

import os
import secrets
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from threading import Lock
from typing import Any
from zlib import crc32

import msgspec
import structlog

from agent.archive.coverage import Run
from agent.config import Config
from agent.store.disk_reserve import missing_bytes
from agent.store.lock import sync_file, sync_folder, write_all

log = structlog.get_logger("tallyring.archive")

SEGMENT_BYTES = 4 * 2**20  # the upload holds one segment's results in memory
SUFFIX = ".spool1"


class Accepted(msgspec.Struct, array_like=True):
    """The entries that one request added to one board.

    entries: `Entry` objects when written, and dictionaries when read.
    counted_ms: by position in `entries`, when a retried entry was first counted.
    """

    board: str
    token: str | None
    entries: Sequence[Any]
    counted_ms: dict[int, int]


class Record(msgspec.Struct, array_like=True):
    """The entries of one commit."""

    run: Run
    accepted_ms: int
    requests: Sequence[Accepted]


class Sealed(msgspec.Struct, frozen=True):
    """The paths of the segments with every spooled entry from before `at_ms`, oldest first."""

    segments: list[str]
    last_sequence: int
    run: Run | None
    at_ms: int


class Spool:
    """One shard's spool. Its methods block, and may be called from any thread.

    Attributes:
        run: None while entries are being missed.
        problem: why entries are being missed; empty while they are not.
        size_bytes: of all segments.
    """

    def __init__(self, config: Config, local_shards: int, now_ms: Callable[[], int]) -> None:
        self._config, self._local_shards, self._now_ms = config, local_shards, now_ms
        data_dir = config.agent.data_dir
        # Outside the shard's folder, so that the shard with this number finds it after a split.
        root = data_dir if config.ring.shards == 1 else data_dir.parent
        self._folder = root / "archive" / str(config.served[0])
        self._lock = Lock()
        self.run: Run | None = None
        self._file: int | None = None
        self._file_bytes = self.size_bytes = 0
        self._sequence = max(map(sequence_of, self._segments()), default=0)
        with suppress(OSError, ValueError):
            self._sequence = max(self._sequence, int((self._folder / "sequence").read_text()))
        self.problem = ""
        if config.archive.enabled:
            with suppress(OSError, ValueError):
                self.run = msgspec.json.decode((self._folder / "run").read_bytes(), type=Run)
        else:
            self._end_run()
        self.resume()

    def append(self, requests: Sequence[Accepted]) -> None:
        """Make entries durable, or else end the run."""
        with self._lock:
            if self.run is None:
                return
            try:
                text = msgspec.json.encode(Record(self.run, self._now_ms(), requests))
                self._write(b"%08x %b\n" % (crc32(text), text))
            except OSError as error:
                self._fail(error)

    def seal(self) -> Sealed:
        """Close the open segment, so that all of them can be uploaded."""
        with self._lock:
            self._close_segment()
            last, run, now_ms = self._sequence, self.run, self._now_ms()
        segments = [str(path) for path in self._segments() if sequence_of(path) <= last]
        return Sealed(segments, last, run, now_ms)

    def resume(self) -> None:
        """Account for deleted segments, and begin a run if there is none."""
        with self._lock:
            try:
                self.size_bytes = sum(path.stat().st_size for path in self._segments())
                if self.run is None and self._config.archive.enabled:
                    self._begin_run()
            except OSError as error:
                self._fail(error)

    def _write(self, line: bytes) -> None:
        if self.size_bytes >= (limit := self._config.archive.spool_bytes_max):
            raise OSError(f"the spool has reached archive.spool_bytes_max ({limit:,} bytes)")
        file = self._open_segment() if self._file is None else self._file
        self._file_bytes += len(line)
        self.size_bytes += len(line)
        write_all(file, line)
        sync_file(file, data_only=True)
        if self._file_bytes >= SEGMENT_BYTES:
            self._close_segment()

    def _require_room(self) -> None:
        free_min_bytes = self._config.agent.disk_free_min_bytes
        if missing_bytes(self._folder, free_min_bytes, self._local_shards, 2 * SEGMENT_BYTES):
            raise OSError("the spool would use the data disk's reserve")

    def _segments(self) -> list[Path]:
        return sorted(self._folder.glob(f"{'[0-9]' * 10}.*{SUFFIX}"))

    def _open_segment(self) -> int:
        self._require_room()
        shard = f"{self._config.served[0]}-of-{self._config.ring.shards}"
        name = f"{self._sequence + 1:010}.{shard}.{secrets.token_hex(8)}{SUFFIX}"
        self._file = os.open(self._folder / name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        self._sequence += 1
        # Not synced: a stale number only reports a gap where there is none.
        (self._folder / "sequence").write_text(str(self._sequence))
        sync_folder(self._folder)
        return self._file

    def _close_segment(self) -> None:
        if self._file is not None:
            with suppress(OSError):
                os.close(self._file)
        self._file, self._file_bytes = None, 0

    def _begin_run(self) -> None:
        self._folder.mkdir(parents=True, exist_ok=True)
        self._require_room()
        run = Run(self._now_ms(), secrets.token_hex(4))
        with (self._folder / "run").open("wb", buffering=0) as file:
            write_all(file.fileno(), msgspec.json.encode(run))
            sync_file(file.fileno())
        for folder in (self._folder, *self._folder.parents[:2]):
            sync_folder(folder)
        self.run, self.problem = run, ""

    def _fail(self, error: OSError) -> None:
        if not self.problem:
            log.error("archive_interrupted", error=str(error))
        self.problem = str(error)
        self._end_run()

    def _end_run(self) -> None:
        """Deleting a file records the gap even on a full disk."""
        self.run = None
        self._close_segment()
        with suppress(OSError):
            (self._folder / "run").unlink()
            sync_folder(self._folder)


def sequence_of(segment: Path) -> int:
    """A segment's number. The first is 1."""
    return int(segment.name.partition(".")[0])


def read_segment(path: Path) -> Iterator[Record | None]:
    """A segment's records, with None for a corrupt one."""
    *lines, unfinished = path.read_bytes().split(b"\n")
    yield from map(_record, lines)
    # An interrupted append was not acknowledged, but a line with a corrupt line break was.
    if record := _record(unfinished[:-1]):
        yield record


def _record(line: bytes) -> Record | None:
    checksum, _, text = line.partition(b" ")
    is_intact = text and checksum == b"%08x" % crc32(text)
    return msgspec.json.decode(text, type=Record) if is_intact else None
