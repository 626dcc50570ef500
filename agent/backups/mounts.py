"""Finds out whether a folder is on the file system that the machine's operator sees there.

An empty mount point looks like an empty store, and may be writable. Only the machine's
configuration tells them apart.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

FSTAB = Path("/etc/fstab")
MOUNTINFO = Path("/proc/self/mountinfo")
UNITS = Path("/etc/systemd/system")
_OCTAL_ESCAPE = re.compile(r"\\([0-7]{3})")  # fstab and mountinfo write a space as \040


class _Mount(NamedTuple):
    source: str
    target: str
    options: str


def missing_mount(folder: Path) -> Path | None:
    """The mount point at or above a folder that is declared, but not mounted.

    The folder need not exist. Mount points above a mounted one do not matter.

    Raises:
        OSError: a file system on the path is mounted, but has failed.
    """
    resolved = Path(os.path.realpath(folder))
    names = {*folder.parts, *resolved.parts}
    declared = {
        Path(os.path.realpath(mount.target)): mount
        for mount in (*_fstab_mounts(), *_unit_mounts())
        # Others are not resolved, because an unreachable NFS mount could block.
        if mount.target.startswith("/") and Path(mount.target).name in names
    }
    for path in (resolved, *resolved.parents):
        with suppress(FileNotFoundError, NotADirectoryError, PermissionError):
            path.lstat()  # `ismount` would take a dead mount for a missing one
        # Not MOUNTINFO: it lists every folder in a unit's ReadWritePaths.
        if os.path.ismount(path):
            return None
        if path in declared:
            return None if _is_bound(declared[path]) else path
    return None


def hidden_mount(folder: Path) -> Path | None:
    """The mount point at or above a folder whose newest file system this process cannot see.

    A unit's ReadWritePaths keeps a file system attached in the service's mount namespace. Linux
    then inserts a later mount at that place beneath it, so that an older mount covers a newer one.
    """
    resolved = Path(os.path.realpath(folder))
    covering: dict[str, Path] = {}  # the mount points of older mounts, by the ID of their parent
    for line in _lines(MOUNTINFO):  # oldest first
        mount_id, parent_id, _, _, target, *_ = _fields(line)
        point = Path(target)
        if point != point.parent and resolved.is_relative_to(point):
            if covering.get(mount_id) == point:
                return point
            covering[parent_id] = point
    return None


def _is_bound(mount: _Mount) -> bool:
    """Whether this is an active bind mount, which `ismount` misses within one file system."""
    if {"bind", "rbind"}.isdisjoint(mount.options.split(",")):
        return False
    try:
        return Path(mount.source).samefile(mount.target)
    except PermissionError:  # the source is hidden from this user, so there is no evidence
        return True
    except OSError:
        return False


def _fstab_mounts() -> Iterator[_Mount]:
    for line in _lines(FSTAB):
        match _fields(line):
            case [source, target, _, options, *_]:
                yield _Mount(source, target, options)
            case [source, target, _]:
                yield _Mount(source, target, "")


def _unit_mounts() -> Iterator[_Mount]:
    for unit in UNITS.glob("*.mount"):
        assignments = (line.partition("=") for line in _lines(unit))
        values = {name.strip(): value.strip() for name, _, value in assignments}
        yield _Mount(values.get("What", ""), values.get("Where", ""), values.get("Options", ""))


def _fields(line: str) -> list[str]:
    return [_OCTAL_ESCAPE.sub(lambda it: chr(int(it[1], 8)), each) for each in line.split()]


def _lines(file: Path) -> list[str]:
    """The lines that are not comments; none if the file is missing or unreadable."""
    try:
        text = os.fsdecode(file.read_bytes())
    except OSError:
        return []
    return [line for line in text.splitlines() if not line.lstrip().startswith("#")]
