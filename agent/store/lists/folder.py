"""The folder with an agent's lists of final standings, one file each (list_file.py).

    WINDOW.HASH.ROWS.list   WINDOW is a hash of the window's space, after `items-` on an item board
    *.part                  a list that is being written
    *.list-journal          agent/store/list_changes.py
    members.db              members.py

Only shard 0 has lists. Their folder is outside that of the shard, so a split leaves it alone. Files
appear and are replaced by renaming. An erasure changes a large list in place.
"""

from __future__ import annotations

import re
import secrets
import shutil
import sqlite3
import threading
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from hashlib import blake2b
from pathlib import Path
from weakref import WeakValueDictionary

from agent.boards.erasures import Erasures
from agent.boards.finals.rows import FinalRow, ListHeader, split_chunk
from agent.crdt.space import holds_items
from agent.errors import StoreError, words_of
from agent.store.list_changes import overwrite, roll_back
from agent.store.lists.connections import OpenLists
from agent.store.lists.list_file import (
    IsErased,
    ListReader,
    Paced,
    StoredList,
    chunk_count,
    write_list,
)
from agent.store.lists.members import ListedMembers
from agent.store.lock import sync_file, sync_folder
from agent.store.writeback import SLICE_BYTES, write_out

FOLDER = "finals"
UNFINISHED = "*.part"
MEMBERS = "members.db"
ROW_BYTES = 64  # a generous estimate, with the index
IN_PLACE_CHUNKS_MAX = 64  # they are held in memory, and readers wait for their commit
_ITEMS = "items-"
FILE_NAME = re.compile(r"((?:items-)?[0-9a-f]{16})\.([0-9a-f]{64})\.(\d+)\.list")
_FIRST_SHARD = re.compile(r"shard-0-of-\d+")


def lists_folder(database: Path) -> Path:
    """The folder of the lists that belong to a database."""
    folder = database.parent
    return (folder.parent if _FIRST_SHARD.fullmatch(folder.name) else folder) / FOLDER


def list_files(folder: Path) -> list[Path]:
    """The finished lists in a folder, which need not exist."""
    return sorted(path for path in folder.glob("*.list") if FILE_NAME.fullmatch(path.name))


def _tag(space: bytes) -> str:
    return (_ITEMS if holds_items(space) else "") + blake2b(space, digest_size=8).hexdigest()


def _members_in(name: str) -> int:
    return int(name.split(".")[2])


def _publish(part: Path, path: Path) -> None:
    with part.open("rb+") as file:
        if part.stat().st_size > SLICE_BYTES:
            write_out(file.fileno())  # one large sync would delay the journal's
        sync_file(file.fileno())
    roll_back(path)
    part.replace(path)
    sync_folder(path.parent)


def write_part(
    space: bytes,
    header: ListHeader,
    rows: Iterable[FinalRow],
    pace: Paced,
    part: Path,
    erased: Erasures,
) -> StoredList:
    """Write the file for `ListFolder.add_written`, in any process."""
    if len(erased := erased.in_space(space)):
        rows = (
            row.erased() if row.member is not None and erased.closed(row.member) else row
            for row in rows
        )
    uri = f"{part.absolute().as_uri()}?mode=rw"
    with closing(sqlite3.connect(uri, uri=True, isolation_level=None)) as db:
        return write_list(db, space, header, rows, pace)


@contextmanager
def read_list(path: Path) -> Iterator[ListReader]:
    """As `ListFolder.open`, in any process. Raises OSError or sqlite3.Error if the disk fails."""
    if not path.exists():
        raise ValueError("cannot read the final standings: their file is missing")
    (connections := OpenLists()).release(permanently=True)
    with connections.connection(str(path.absolute())) as db:
        yield ListReader(db, members=_members_in(path.name))


def is_intact(path: Path) -> bool:
    """Whether all chunks of a list can be read. Its index can be rebuilt from them."""
    with suppress(ValueError, sqlite3.Error), read_list(path) as reader:
        for number in range(chunk_count(_members_in(path.name))):
            split_chunk(reader.chunk(number))
        return True
    return False


class RestoredLists:
    """Stages a backup's lists in the folder of a stopped agent."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._parts: list[Path] = []

    def path_for(self, name: str) -> Path:
        """Where to write the next list."""
        if not FILE_NAME.fullmatch(name):
            raise StoreError(f"the backup holds a file with the invalid name {name[:80]!r}")
        self._folder.mkdir(parents=True, exist_ok=True)
        self._parts.append(self._folder / f"{name}.part")
        return self._parts[-1]

    def publish(self) -> None:
        """Replace the files of the same names, and keep the others."""
        for path in self._folder.glob(f"{MEMBERS}*") if self._parts else ():
            path.unlink()  # it lacks the names that were erased before it covered a list
        for part in self._parts:
            _publish(part, part.with_suffix(""))

    def discard(self) -> None:
        """Delete what was not published."""
        for part in self._parts:
            part.unlink(missing_ok=True)


class ListFolder:
    """An agent's lists. Methods that take a `pace` can take long, and belong on a thread.

    They raise StoreError if the disk fails, and ValueError if a list is missing or corrupt.

    Args:
        missing_bytes: how much more disk space a file of a given size needs above the reserve.

    Attributes:
        on_added: called on any thread with the file name of a new list, before `of` returns it.
    """

    def __init__(self, folder: Path, missing_bytes: Callable[[int], int]) -> None:
        self.folder, self._missing_bytes = folder, missing_bytes
        self._prefix, self._connections = f"{folder.absolute()}/", OpenLists()
        self._locks = WeakValueDictionary[str, threading.Lock]()  # of the windows being changed
        self._locks_lock = threading.Lock()
        self._windows: dict[str, dict[bytes, int]] = {}
        self._members = ListedMembers(folder / MEMBERS)
        self.on_added: Callable[[str], None] = lambda _name: None
        for path in list_files(folder):
            self._register(path.name)

    def close(self) -> None:
        """Close all files."""
        self._connections.release(permanently=True)
        self._members.close()

    def _lock_of(self, name: str) -> threading.Lock:
        """The lock for changing the files of one window, by its tag or a file's name."""
        with self._locks_lock:
            return self._locks.setdefault(name.partition(".")[0], threading.Lock())

    def remove_unfinished(self) -> None:
        """Delete what an earlier process was writing. Call before this one writes a list."""
        for path in self.folder.glob(UNFINISHED):
            path.unlink(missing_ok=True)
        self._members.forget(self._members.covered - self.names())

    def of(self, space: bytes) -> dict[bytes, int]:
        """By hash, the number of rows in each of a window's lists."""
        return self._windows.get(_tag(space), {})

    def path(self, held: StoredList) -> Path:
        """The file of a list."""
        return self.folder / f"{_tag(held.space)}.{held.hash.hex()}.{held.members}.list"

    def size_bytes(self, space: bytes) -> int:
        """The size of a window's lists on disk."""
        total = 0
        for hash_, members in self.of(space).items():
            with suppress(FileNotFoundError):
                total += self.path(StoredList(space, hash_, members)).stat().st_size
        return total

    def count(self) -> int:
        """The number of lists."""
        return sum(map(len, self._windows.copy().values()))

    def names(self) -> set[str]:
        """The file names of all lists."""
        return {
            f"{tag}.{hash_.hex()}.{members}.list"
            for tag, lists in self._windows.copy().items()
            for hash_, members in lists.items()
        }

    @contextmanager
    def open(
        self, held: StoredList, is_erased: IsErased = lambda _name: False
    ) -> Iterator[ListReader]:
        """Read a list."""
        with self._open(self.path(held).name, held.members, is_erased) as reader:
            yield reader

    def chunk(self, held: StoredList, number: int) -> bytes | None:
        """One chunk of a list; None if it is missing or corrupt."""
        with suppress(ValueError), self.open(held) as reader:
            split_chunk(chunk := reader.chunk(number))
            return chunk
        return None

    @contextmanager
    def _open(
        self, name: str, members: int, is_erased: IsErased = lambda _name: False
    ) -> Iterator[ListReader]:
        try:
            with self._connections.connection(self._prefix + name) as db:
                yield ListReader(db, is_erased, members)
        except (OSError, sqlite3.Error) as error:
            if not (self.folder / name).exists():
                raise ValueError(f"cannot read the final standings: {error}") from error
            raise StoreError(f"{self.folder / name}: {error}") from error

    @contextmanager
    def _unfinished(self, size_bytes: int) -> Iterator[Path]:
        path = self.folder / f"{secrets.token_hex(8)}.part"
        try:
            self.folder.mkdir(parents=True, exist_ok=True)
            if missing := self._missing_bytes(size_bytes):
                raise StoreError(f"{self.folder}: needs {missing:,} more bytes of disk space")
            yield path
        except (OSError, sqlite3.Error) as error:
            raise StoreError(f"{self.folder}: cannot be written: {words_of(error)}") from error
        finally:
            path.unlink(missing_ok=True)
            self._connections.release()

    def add(
        self,
        space: bytes,
        header: ListHeader,
        rows: Iterable[FinalRow],
        erasures: Callable[[], Erasures],
        pace: Paced,
        *,
        members: int,
        expected: bytes | None = None,
    ) -> StoredList:
        """As `add_written`, for rows that this thread writes."""
        write = partial(write_part, space, header, rows, pace)
        return self.add_written(write, erasures, pace, members=members, expected=expected)

    def add_written(
        self,
        write: Callable[[Path, Erasures], StoredList],
        erasures: Callable[[], Erasures],
        pace: Paced,
        *,
        members: int,
        expected: bytes | None = None,
    ) -> StoredList:
        """Store a list durably, without the names that have been erased by the time it appears.

        Args:
            write: calls `write_part` with this file and these erasures.
            erasures: returns the current erasures.
            members: at least the number of rows, to check for disk space.
            expected: the hash that the rows must have.
        """
        with self._unfinished(members * ROW_BYTES) as part:
            part.touch(0o644)  # here, so that a killed agent's process cannot create it later
            held = write(part, erased := erasures())
            if expected is not None and (expected, members) != held[1:]:
                raise ValueError("the rows do not match the certificate")
            self._add_part(part, self.path(held).name, erased, erasures, pace)
        return held

    def add_file(
        self, source: Path, name: str, erasures: Callable[[], Erasures], pace: Paced
    ) -> None:
        """As `add`, for a list file from a backup. A list that is already stored is kept."""
        if name not in self.names():
            with self._unfinished(source.stat().st_size) as part:
                shutil.copyfile(source, part)
                self._add_part(part, name, Erasures(), erasures, pace)

    def _add_part(
        self, part: Path, name: str, erased: Erasures, erasures: Callable[[], Erasures], pace: Paced
    ) -> None:
        """Publish a finished file that has none of the names in `erased`."""
        self._cover(part.name, name, pace)
        # A purge that misses this list began before this lock, so `current` has its erasures.
        with self._lock_of(name):
            if len(current := erasures()) != len(erased) and not name.startswith(_ITEMS):
                names = [
                    each.name or b"" for each in current.unfinished() if not erased.has(each.id)
                ]
                are_all = len(erased) + len(names) == len(current) and current.keys == erased.keys
                self._erase(part.name, _members_in(name), current, names if are_all else None, pace)
            _publish(part, self.folder / name)
            self._register(name)

    def _register(self, name: str) -> None:
        tag, hash_, members, _ = name.split(".")
        if bytes.fromhex(hash_) not in self._windows.get(tag, ()):
            self.on_added(name)
        self._windows[tag] = {**self._windows.get(tag, {}), bytes.fromhex(hash_): int(members)}

    def keep_only(self, space: bytes, hashes: Collection[bytes]) -> None:
        """Delete a window's other lists."""
        with self._lock_of(tag := _tag(space)):
            for hash_, members in self.of(space).items():
                if hash_ not in hashes:
                    try:
                        roll_back(path := self.path(StoredList(space, hash_, members)))
                        path.unlink(missing_ok=True)
                    except OSError as error:
                        raise StoreError(f"{self.folder}: {words_of(error)}") from error
                    self._members.forget([path.name])
            self._connections.release()
            if kept := {hash_: rows for hash_, rows in self.of(space).items() if hash_ in hashes}:
                self._windows[tag] = kept
            else:
                self._windows.pop(tag, None)

    def cover_all(self, pace: Paced) -> None:
        """Add the names of the lists that the set of members lacks, such as restored ones."""
        for name in self.names() - self._members.covered:
            self._cover(name, name, pace)

    def _cover(self, source: str, name: str, pace: Paced) -> None:
        with suppress(ValueError, StoreError), self._open(source, _members_in(name)) as reader:
            self._members.cover(name, reader.index.name_hashes(), pace)

    def erasing(
        self, erased: Erasures, names: Collection[bytes] | None, pace: Paced
    ) -> Iterator[None]:
        """Remove erased names from all lists, one list per step. Without `names`, read all rows."""
        with self._locks_lock:
            locks = [*self._locks.values()]
        for lock in locks:  # wait for the lists that are being published
            with lock:
                pass
        files = {name for name in self.names() if not name.startswith(_ITEMS)}
        covered = self._members.covered
        uncovered = files - covered
        listed = None if names is None else self._members.among(names)
        if covered is not self._members.covered:  # the set has just failed
            listed = names if names is None else [*names]
        for name in sorted(uncovered if listed == [] else files):
            with self._lock_of(name), suppress(ValueError):  # the file was deleted
                self._erase(
                    name, _members_in(name), erased, names if name in uncovered else listed, pace
                )
            yield

    def _erase(
        self,
        name: str,
        members: int,
        erased: Erasures,
        names: Collection[bytes] | None,
        pace: Paced,
    ) -> None:
        """Change a list in place, or else copy it, which needs neither a lock nor intact pages."""
        path, changes = self.folder / name, None
        with self._open(name, members) as reader:
            chunks = reader.erased_chunks(erased.closed, names, pace)
            # With its journal, a change in place writes each chunk twice.
            is_cheaper = 0 < len(chunks) <= min(IN_PLACE_CHUNKS_MAX, chunk_count(members) // 3)
            if is_cheaper and not path.match(UNFINISHED):
                with suppress(ValueError):
                    changes = reader.changes_without(erased.closed, chunks, pace)
        if not chunks or (changes and overwrite(path, *changes)):
            return
        with self._open(name, members) as reader, self._unfinished(path.stat().st_size) as part:
            with closing(sqlite3.connect(part, isolation_level=None)) as db:
                reader.copy_without(db, erased.closed, chunks, pace)
            _publish(part, path)
