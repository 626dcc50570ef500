"""Notes a process's last commit outside its disk, to tell a crash from a rollback.

A snapshot of a running agent's disk looks like the result of a crash. Peers know of the later
commits only if they have received them, but a backup may have them too.

The note is in shared memory, which no snapshot of a disk restores. It lasts until the machine
reboots. Without a note, an agent takes a new incarnation after a crash, which is always safe.
"""

from __future__ import annotations

import os
import zlib
from contextlib import suppress
from pathlib import Path

from agent.store.identity import LastProcess

NOTES = Path("/dev/shm")  # noqa: S108 -- a note has a random name, and is created exclusively
LSN_BYTES = 8
_CREATE = os.O_WRONLY | os.O_CREAT | os.O_EXCL


class LastCommitNote:
    """The note of the process that has this nonce. It replaces the data folder's earlier notes."""

    def __init__(self, folder: Path, nonce: int) -> None:
        self._file: int | None = None
        remove_notes(folder)
        with suppress(OSError):
            self._file = os.open(_path_of(folder, nonce), _CREATE, 0o600)

    def write(self, lsn: int) -> None:
        """Call after a commit is stored, and before anything else sees it. It cannot fail."""
        if self._file is None:
            return
        try:
            os.pwrite(self._file, lsn.to_bytes(LSN_BYTES), 0)
        except OSError:
            with suppress(OSError):
                os.ftruncate(self._file, 0)  # an outdated note could match a snapshot

    def close(self) -> None:
        """Close the file, and leave the note for the next process."""
        if self._file is not None:
            os.close(self._file)
            self._file = None


def has_last_commit(folder: Path, life: LastProcess) -> bool:
    """Whether the note shows that a database has every commit of its last process."""
    try:
        note = _path_of(folder, life.nonce).read_bytes()
    except OSError:
        return False
    return len(note) == LSN_BYTES and int.from_bytes(note) <= life.lsn


def remove_notes(folder: Path) -> None:
    """Remove the notes of all processes that used a data folder."""
    for path in NOTES.glob(f"{_prefix_of(folder)}*"):
        with suppress(OSError):
            path.unlink()


def _path_of(folder: Path, nonce: int) -> Path:
    return NOTES / f"{_prefix_of(folder)}{nonce:x}"


def _prefix_of(folder: Path) -> str:
    return f"tallyring-{zlib.crc32(bytes(folder.resolve())):x}-"
