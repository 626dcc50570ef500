"""Identity token: records the last process in a small file that no backup contains.

It says which log, in which boot, was written here last, and in which file. A database that was put
back from a copy, or a data folder that was copied, does not agree with it.
"""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path

import msgspec

from agent.store.lock import sync_file, sync_folder

FILE = "identity.token"
BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
STARTS_KEPT = 11  # as many as make an alarm when they are within an hour


@dataclass(frozen=True, slots=True)
class Token:
    """The record of the last process; an identity is kept only if the database agrees.

    log, boot: the log's id and the number of the process that wrote last.
    file: the inode of the database file: a copy has another. (Not the device: its number may change
        when a machine starts again.)
    system: the running system, and the device: the same only while the machine that the process ran
        on goes on; empty where that can't be known.
    starts: when the newest processes began, in ms since 1970.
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
    """The running system and the device of a file; empty where unknown."""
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
    """Replace the token, durably, all of it or nothing.

    Raises:
        OSError: it could not be written; the old one stands.
    """
    path, batch = folder / FILE, folder / f"{FILE}.new"
    handle = os.open(batch, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    try:
        os.write(handle, msgspec.json.encode(token))
        sync_file(handle)
    finally:
        os.close(handle)
    batch.replace(path)
    sync_folder(folder)
