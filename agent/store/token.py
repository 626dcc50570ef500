"""Identity token: records the last process in a small file that no backup contains.

It holds that process's log id, boot number and database inode. A database restored from a copy, or
a copied data directory, does not match it.
"""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path

import msgspec

from agent.store.lock import sync_file, sync_folder, write_all

FILE = "identity.token"
BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
STARTS_KEPT = 11  # this many starts within an hour raise an alarm


@dataclass(frozen=True, slots=True)
class Token:
    """The record of the last process. An identity is resumed only if the database matches it.

    log, boot: the log id and boot number of the last process.
    file: the database's inode, which differs in a copy. It omits the device, whose number may
        change on reboot.
    system: the kernel boot ID and the device, which match only until the machine reboots; empty if
        unknown.
    starts: the start times of the most recent processes, in ms since 1970.
    """

    log: int
    boot: int
    file: str
    system: str = ""
    starts: tuple[int, ...] = ()


def file_id(database: Path) -> str:
    """An id of a file that its copies do not have."""
    return f"{database.stat().st_ino:x}"


def system_id(database: Path) -> str:
    """The kernel boot ID and the file's device; empty if unknown."""
    try:
        return f"{BOOT_ID.read_text().strip()} {database.stat().st_dev:x}"
    except OSError:
        return ""


def read_token(folder: Path) -> Token | None:
    """The token of a data folder; None if it is missing or unreadable."""
    try:
        return msgspec.json.decode((folder / FILE).read_bytes(), type=Token)
    except (OSError, ValueError):
        return None


def write_token(folder: Path, token: Token) -> None:
    """Replace the token atomically and durably.

    Raises:
        OSError: it could not be written durably; the old token may remain.
    """
    path, temporary = folder / FILE, folder / f"{FILE}.new"
    handle = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    try:
        write_all(handle, msgspec.json.encode(token))
        sync_file(handle)
    finally:
        os.close(handle)
    temporary.replace(path)
    sync_folder(folder)
