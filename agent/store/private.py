"""File permissions: keep the data folder private, and find readable secrets."""

from __future__ import annotations

import stat
from collections.abc import Iterable
from pathlib import Path

import structlog

UMASK = 0o077
"""For agents and commands: only their user can read what they write."""

_OTHERS = stat.S_IROTH | stat.S_IWOTH
_log = structlog.get_logger(__name__)


def make_private(folder: Path) -> None:
    """Remove group and other permissions from a data directory and its files."""
    for path in (folder, *folder.iterdir(), *folder.glob("valkey/*")):
        try:
            mode = path.lstat().st_mode
            # A folder with the sticky bit, such as /tmp, is meant to be shared.
            if not stat.S_ISLNK(mode) and not mode & stat.S_ISVTX and mode & UMASK:
                path.chmod(stat.S_IMODE(mode) & ~UMASK)
        except FileNotFoundError:  # SQLite's own files come and go
            pass
        except OSError as error:
            _log.warning("file_stays_readable", path=str(path), error=error.strerror)


def exposed(paths: Iterable[Path | None]) -> list[Path]:
    """The files among these that every user of this machine can read or change."""
    return [path for path in paths if path is not None and _is_exposed(path)]


def _is_exposed(path: Path) -> bool:
    """Whether other users can read or write a file, given its mode and those of its parents."""
    try:
        file = path.resolve()
        return bool(file.stat().st_mode & _OTHERS) and all(
            folder.stat().st_mode & stat.S_IXOTH for folder in file.parents
        )
    except OSError:
        return False
