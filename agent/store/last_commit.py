"""Notes a process's last commit outside its database, to tell a crash from a restored copy.

A copy of a running agent's database looks like the result of a crash, and can have the same inode.
Peers know of the later commits only if they have received them, but a backup may have them too.

The note is in the lock file. It is not synced, because it is used only while the machine keeps
running. It includes the time of its own writing, which the change time of a copy does not match.
"""

from __future__ import annotations

import os
import struct
import time
from contextlib import suppress
from pathlib import Path

from agent.store.identity import LastProcess
from agent.store.lock import LOCK

_NOTE = struct.Struct(">QQQ")  # the process's nonce, the lsn, and the time in ns since 1970
WRITE_DELAY_NS_MAX = 1_000_000_000


class LastCommitNote:
    """The note of the process that has this nonce.

    Raises:
        OSError: the lock file cannot be opened.
    """

    def __init__(self, folder: Path, nonce: int) -> None:
        self._file = os.open(folder / LOCK, os.O_WRONLY | os.O_CREAT, 0o600)
        self._nonce = nonce

    def write(self, lsn: int) -> None:
        """Call after a commit is stored, and before anything else sees it. It cannot fail."""
        try:
            os.pwrite(self._file, _NOTE.pack(self._nonce, lsn, time.time_ns()), 0)
        except OSError:
            with suppress(OSError):
                os.ftruncate(self._file, 0)  # an outdated note could match a copy

    def close(self) -> None:
        """Close the file. This does not release the lock, which has its own descriptor."""
        os.close(self._file)


def has_last_commit(folder: Path, life: LastProcess) -> bool:
    """Whether the note shows that a database has every commit of its last process."""
    try:
        nonce, lsn, written_ns = _NOTE.unpack((folder / LOCK).read_bytes())
        changed_ns = (folder / LOCK).stat().st_ctime_ns
    except (OSError, struct.error):
        return False
    is_original = abs(changed_ns - written_ns) <= WRITE_DELAY_NS_MAX
    return is_original and nonce == life.nonce and lsn <= life.lsn
